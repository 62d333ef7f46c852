//! Queries which kinds of log entry the other members support, and enables delta encoding of the Raft log once all do.
//!
//! Older releases cannot open a log with deltas. Waiting for all members keeps a rolling upgrade reversible until it is complete.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use tidemark_host::Backoff;
use tidemark_protocol::NodeId;
use tokio::time::timeout;

use super::message::{Request, Response};
use crate::consensus::Inner;
use crate::delta::KIND_DELTA;
use crate::entry::command::KIND_COPY;
use crate::log::store::LogStore;
use crate::types::Cell;
use crate::{Consensus, Member, Transport, TransportError};

/// The timeout of a capabilities request.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest and longest pause before the members are asked again.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

impl Consensus {
    /// Whether every member has reported support for [`Command::of_copy`](crate::Command::of_copy).
    pub async fn all_support_copies(&self) -> bool {
        let membership = self.inner.metrics().membership_config;
        for (id, member) in membership.nodes() {
            if self
                .inner
                .supports_kind(NodeId(*id), member, KIND_COPY)
                .await
                .is_err()
            {
                return false;
            }
        }
        true
    }
}

impl Inner {
    /// Fails unless the member supports payloads of this kind. A positive answer is cached, so the member may then be down.
    pub(crate) async fn supports_kind(
        &self,
        node: NodeId,
        member: &Member,
        kind: u8,
    ) -> Result<(), TransportError> {
        let known = (member.incarnation, kind);
        if node != self.node && !self.supported_kinds.lock().contains(&known) {
            check_support(&*self.transport, node, member, kind).await?;
            self.supported_kinds.lock().insert(known);
        }
        Ok(())
    }
}

/// Sends a capabilities request, and fails unless the member supports payloads of this kind.
async fn check_support(
    transport: &dyn Transport,
    node: NodeId,
    member: &Member,
    wanted: u8,
) -> Result<(), TransportError> {
    let failed = |reason: String| TransportError {
        node,
        address: member.address.clone(),
        reason,
    };
    let question = Request::Capabilities.encode();
    let question = question.map_err(|error| failed(error.to_string()))?;
    let answer = timeout(
        QUERY_TIMEOUT,
        transport.call(node, member, question, QUERY_TIMEOUT),
    )
    .await;
    let answer = answer.map_err(|late| failed(late.to_string()))??;
    match Response::decode(&answer) {
        Ok(Response::Capabilities { kind }) if kind >= wanted => Ok(()),
        answer => Err(failed(format!("it answered {answer:?}"))),
    }
}

/// Enables deltas once all members support them. All must confirm in one round, since one may be downgraded in between.
pub(crate) async fn enable_deltas(
    node: NodeId,
    log: LogStore,
    transport: Arc<dyn Transport>,
    mut server: WatchReceiverOf<Cell, RaftServerMetrics<Cell>>,
) {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    while !log.has_deltas() {
        let members = server.borrow_watched().membership_config.clone();
        // A joining node first sees old memberships. Wait for one that includes this node.
        let mut all_read = members.nodes().any(|(id, _)| *id == node.0);
        for (id, member) in members.nodes().filter(|(id, _)| **id != node.0) {
            let asked = check_support(&*transport, NodeId(*id), member, KIND_DELTA);
            all_read = all_read && asked.await.is_ok();
        }
        if all_read {
            // An error needs no handling here: the log records it as fatal.
            if log.enable_deltas().is_ok() {
                tracing::info!("the log now stores deltas, which version 0.1.0 cannot read");
            }
            return;
        }
        // Wake only for a new membership: the watch also changes with every message from the leader.
        let changed = server.wait_until(|now| now.membership_config.log_id() != members.log_id());
        if let Ok(Err(_stopped)) = timeout(backoff.pause(), changed).await {
            return;
        }
    }
}
