//! The connection of a read lease. It is open beside the stream from the leader, while this replica reads `global` databases.

use std::pin::pin;
use std::time::Duration;

use futures_util::SinkExt;
use tidemark_protocol::Feature;
use tidemark_protocol::headers;
use tidemark_replication::stream::Introduction;
use tidemark_replication::stream::lease::{
    HolderMessage, LeaseMessage, READ_BUFFER_BYTES, SILENCE_MAX, Update,
};
use tokio::time::{Instant, sleep};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::error::{ConnectionError, within};
use super::handshake::upgrade_request;
use super::{Socket, StreamClient, receive_bytes};
use crate::config::CONNECT_TIMEOUT;
use crate::sources::Source;

/// The time from a reply to the next request, and from a failure to the next connection.
const PAUSE: Duration = Duration::from_millis(500);

impl StreamClient {
    /// Holds a lease whenever reads want one. `leader` is the stream's handshake. The caller ends the lease when it drops this future.
    pub(super) async fn hold_lease(&self, source: &Source, leader: Option<Introduction>) -> ! {
        let lease = &self.stream.lease;
        loop {
            while lease.is_idle() {
                lease.has_news.notified().await;
            }
            let held = Box::pin(self.renew_until_idle(source, leader)).await;
            lease.end();
            if let Err(error) = held {
                tracing::info!(%error, "there is no read lease, so global reads go to the leader");
                sleep(PAUSE).await;
            }
        }
    }

    async fn renew_until_idle(
        &self,
        source: &Source,
        leader: Option<Introduction>,
    ) -> Result<(), ConnectionError> {
        let (lease, clock) = (&self.stream.lease, &self.environment.clock);
        let connecting = self.connect_for_lease(source, leader);
        let mut socket = within(CONNECT_TIMEOUT, "connecting", connecting).await??;
        // The timer runs until the next request or, while one is under way, until its timeout.
        let mut timer = pin!(sleep(Duration::ZERO));
        let mut awaits_reply = false;
        loop {
            tokio::select! {
                () = &mut timer => {
                    if std::mem::replace(&mut awaits_reply, true) {
                        return Err(ConnectionError::Slow { doing: "getting a lease", wait: SILENCE_MAX });
                    }
                    if lease.is_idle() {
                        return Ok(());
                    }
                    lease.renew(clock.monotonic_ms());
                    timer.as_mut().reset(Instant::now() + SILENCE_MAX);
                }
                () = lease.has_news.notified() => {}
                bytes = receive_bytes(&mut socket) => {
                    let update = Update::decode(&bytes?)?;
                    if !lease.on_update(&update, clock.monotonic_ms()) {
                        return Err(ConnectionError::Protocol("an update out of order".to_owned()));
                    }
                    if update.is_reply {
                        awaits_reply = false;
                        timer.as_mut().reset(Instant::now() + PAUSE);
                    }
                }
            }
            let sending = async {
                for message in lease.take_unsent() {
                    socket.feed(Message::Binary(message.encode())).await?;
                }
                socket.flush().await
            };
            within(SILENCE_MAX, "sending", sending).await??;
            if lease.is_given_back() && lease.is_idle() {
                // Read until the leader has closed too. Unread updates would reset the connection, and the releases might be lost.
                let closing = async {
                    socket.close(None).await?;
                    while receive_bytes(&mut socket).await.is_ok() {}
                    Ok(())
                };
                return within(SILENCE_MAX, "closing", closing).await?;
            }
        }
    }

    async fn connect_for_lease(
        &self,
        source: &Source,
        leader: Option<Introduction>,
    ) -> Result<Socket, ConnectionError> {
        let (config, upstream) = (&self.state.config, &source.upstream);
        let io = self.environment.connector.connect(&upstream.address).await;
        let io = io.map_err(ConnectionError::Connect)?;
        let request = upgrade_request(&self.state, source, &[Feature::Cells, Feature::ReadLeases])?;
        let limits = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        let (mut socket, answer) =
            tokio_tungstenite::client_async_with_config(request, io, Some(limits)).await?;

        let reached = answer.headers().get(headers::SOURCE);
        let reached = reached.and_then(|text| Introduction::parse(text.as_bytes()));
        let identity = |it: Introduction| (it.cluster, it.cell, it.epoch, it.term, it.parent);
        if reached.map(identity) != leader.map(identity) {
            return Err(ConnectionError::Unsuitable(
                "the node is not the source of the stream",
            ));
        }
        let hello = HolderMessage::Hello {
            node: config.node,
            region: config.region.clone(),
            heeds_refusals: true,
        };
        socket.feed(Message::Binary(hello.encode())).await?;
        Ok(socket)
    }
}
