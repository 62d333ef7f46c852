//! What the primary has to do or to say, asked for at any node.

use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use tidemark_protocol::Failure;
use tokio::time::timeout;
use tracing::warn;

use crate::ask::{Ask, deadline_passed};
use crate::forward::{Effect, Outgoing, Passed, Search};
use crate::gateway::Gateway;

/// Has the primary make a change, unless it is this node, or has become it in the meantime.
pub(crate) async fn at_primary(
    gateway: &Gateway,
    head: &Parts,
    body: &Bytes,
    ask: &Ask,
) -> Result<Option<Response>, Failure> {
    done_at_primary(gateway, (head, body), Effect::Writes, ask).await
}

/// Has the primary answer what nobody else can, unless it is this node, or has become it in the meantime.
pub(crate) async fn told_by_primary(
    gateway: &Gateway,
    head: &Parts,
    ask: &Ask,
) -> Result<Option<Response>, Failure> {
    done_at_primary(gateway, (head, &Bytes::new()), Effect::Looks, ask).await
}

async fn done_at_primary(
    gateway: &Gateway,
    (head, body): (&Parts, &Bytes),
    effect: Effect,
    ask: &Ask,
) -> Result<Option<Response>, Failure> {
    let mut search = Search::new(ask);
    let node = &gateway.node;
    let name = Some(gateway.forwarder.name(ask));
    while node.upstream().is_some() {
        let outgoing = Outgoing {
            head,
            body: body.clone(),
            effect,
            name,
        };
        match gateway.forwarder.forward(node, outgoing, ask).await? {
            Passed::Undone(_) if search.goes_on(node).await => {}
            passed @ (Passed::Answered(_) | Passed::Undone(_)) => {
                return passed.last_word(node).map(Some);
            }
        }
    }
    Ok(None)
}

/// What the primary has to do with a request that only looks.
pub(crate) enum Primary {
    /// It answered.
    Said(Response),
    /// It is this node.
    Here,
    /// It cannot be asked; this node's own catalogue may be older.
    Gone(Failure),
}

pub(crate) async fn ask_primary(
    gateway: &Gateway,
    head: &Parts,
    ask: &Ask,
) -> Result<Primary, Failure> {
    let node = &gateway.node;
    // Half of the time for the primary leaves the other half for an answer of our own.
    let half = Ask {
        expires: ask.expires - ask.remaining()? / 2,
        ..*ask
    };
    let mut search = Search::new(&half);
    let name = Some(gateway.forwarder.name(ask));
    while node.upstream().is_some() {
        let outgoing = Outgoing {
            head,
            body: Bytes::new(),
            effect: Effect::Looks,
            name,
        };
        let passed = match gateway.forwarder.forward(node, outgoing, &half).await {
            Ok(Passed::Answered(response)) => return Ok(Primary::Said(response)),
            Ok(undone @ Passed::Undone(_)) => undone.last_word(node),
            Err(failure) => Err(failure),
        };
        if search.goes_on(node).await {
            continue;
        }
        return Ok(match passed {
            Ok(response) => Primary::Said(response),
            Err(failure) => {
                warn!(%failure, "looking into this node's own catalogue");
                Primary::Gone(failure)
            }
        });
    }
    Ok(Primary::Here)
}

/// Waits for a look at the catalogue.
pub(crate) async fn looked<T>(
    ask: &Ask,
    look: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    timeout(ask.remaining()?, look)
        .await
        .unwrap_or_else(|_| Err(deadline_passed()))
}
