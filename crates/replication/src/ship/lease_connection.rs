//! The leader's end of the connection to the holder of a read lease.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use futures_util::future::{BoxFuture, pending};
use tidemark_net::AuthorizedPeer;
use tidemark_protocol::Term;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Shipper;
use super::error::ShipError;
use crate::leases::LeaseHolder;
use crate::stream::begins_message;
use crate::stream::lease::{HolderMessage, LeaseMessage, SILENCE_MAX, Update};

/// The pause before the leader checks again whether it may grant a lease.
const RECHECK_AFTER: Duration = Duration::from_millis(100);
/// A holder is late if its next request has not come so long after a reply. It pauses for 0.5 s, and may be 1.25 s away.
const LATE_AFTER: Duration = Duration::from_secs(2);

/// Serves one holder until the connection or the term ends, and keeps it until its lease is over.
pub(super) async fn serve(
    shipper: Arc<Shipper>,
    term: Term,
    mut admitted: AuthorizedPeer,
    mut socket: WebSocket,
) {
    let hello = receive(&mut socket, Instant::now() + SILENCE_MAX).await;
    let Ok(HolderMessage::Hello {
        node,
        region,
        heeds_refusals,
    }) = hello
    else {
        return;
    };
    let holder = shipper.leases.add(node, region);
    let mut serving = shipper.source.term();
    let error = tokio::select! {
        biased;
        () = shipper.stop.cancelled() => ShipError::SteppedDown,
        _ = serving.wait_for(|serving| *serving != Some(term)) => ShipError::SteppedDown,
        () = admitted.revoked() => ShipError::Expelled,
        Err(error) = exchange(&shipper, term, (&holder, heeds_refusals), socket) => error,
    };
    if !matches!(error, ShipError::SteppedDown) {
        shipper.leases.note_lapse(&holder);
    }
    tracing::debug!(replica = %node, %error, "the connection of a read lease has ended");
    // Release the shipper, which keeps the files of a stopping voter open.
    let leases = Arc::clone(&shipper.leases);
    drop(shipper);
    leases.remove(&holder).await;
}

async fn exchange(
    shipper: &Shipper,
    term: Term,
    (holder, heeds_refusals): (&LeaseHolder, bool),
    mut socket: WebSocket,
) -> Result<!, ShipError> {
    let mut renewal: BoxFuture<'_, ()> = Box::pin(pending());
    let mut until = Instant::now() + SILENCE_MAX;
    // The time by which the next request is due, unless one is under way or the holder is late.
    let (mut due, mut steady_since) = (None, Instant::now());
    loop {
        let mut is_refused = false;
        let is_reply = tokio::select! {
            () = &mut renewal => {
                renewal = Box::pin(pending());
                holder.grant();
                true
            }
            () = holder.has_news.notified() => false,
            () = sleep_until(due.unwrap_or(until)), if due.is_some() => {
                due = None;
                shipper.leases.note_lapse(holder);
                continue;
            }
            message = receive(&mut socket, until) => {
                let message = message?;
                until = Instant::now() + SILENCE_MAX;
                if matches!(message, HolderMessage::Renew | HolderMessage::Ping) && due.take().is_none() {
                    steady_since = Instant::now();
                }
                match message {
                    HolderMessage::Hello { .. } | HolderMessage::Ping => {}
                    HolderMessage::Renew if heeds_refusals && !shipper.leases.has_earned(holder, steady_since) => is_refused = true,
                    HolderMessage::Renew => renewal = Box::pin(may_grant(shipper, term)),
                    HolderMessage::Register { database, ticket } => {
                        let committed = || shipper.source.position_if_global(database, term);
                        if !shipper.leases.register(holder, database, ticket, committed) {
                            return Err(ShipError::Connection("too many databases".to_owned()));
                        }
                    }
                    HolderMessage::Release { database } => holder.release(database),
                    HolderMessage::Confirm { number } => _ = holder.confirmed.send_replace(number),
                }
                if message != HolderMessage::Ping && !is_refused {
                    continue;
                }
                true
            }
        };
        if is_reply {
            due = Some(Instant::now() + LATE_AFTER);
        }
        let update = Update {
            is_refused,
            ..holder.take_update(is_reply)
        };
        let sent = timeout_at(until, socket.send(Message::Binary(update.encode()))).await;
        sent.map_err(|_| silent("take a message"))?
            .map_err(|error| ShipError::Connection(error.to_string()))?;
    }
}

/// Resolves once this node has confirmed its lead, and any successor would honour a lease.
async fn may_grant(shipper: &Shipper, term: Term) {
    while !(shipper.source.confirm(term, false).await && shipper.source.may_grant_leases()) {
        sleep(RECHECK_AFTER).await;
    }
}

async fn receive(socket: &mut WebSocket, until: Instant) -> Result<HolderMessage, ShipError> {
    loop {
        let frame = timeout_at(until, socket.recv()).await;
        return match frame.map_err(|_| silent("say anything"))? {
            Some(Ok(Message::Binary(bytes))) => Ok(HolderMessage::decode(&bytes)?),
            Some(Ok(Message::Ping(bytes) | Message::Pong(bytes))) if !begins_message(&bytes) => {
                continue;
            }
            Some(Ok(Message::Close(_))) | None => Err(ShipError::Closed),
            Some(Ok(_)) => Err(ShipError::Frame),
            Some(Err(error)) => Err(ShipError::Connection(error.to_string())),
        };
    }
}

fn silent(what: &'static str) -> ShipError {
    ShipError::Silent {
        what,
        limit: SILENCE_MAX,
    }
}
