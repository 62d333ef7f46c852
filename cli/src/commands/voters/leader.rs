//! Finds the leader of a cell, and sends it a request.

use std::collections::VecDeque;
use std::time::Duration;

use tidemark_client::{CellRefusal, CellRefusalCode, NodeClient, NodeError};
use tidemark_host::Deadline;
use tokio::time::sleep;

use crate::access::Access;

/// The delay before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How long a member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one answer may take. This is longer than the leader's own deadline.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The leader of a cell, found by way of its members.
#[derive(Debug)]
pub(super) struct Leader {
    access: Access,
    given: Vec<String>,
    deadline: Deadline,
}

/// The reason why the cell did not make a change.
#[derive(Debug, thiserror::Error)]
pub(super) enum CellError {
    #[error("the cell refuses")]
    Refused(#[source] CellRefusal),
    #[error("it was not done within the deadline; the last answer")]
    TimedOut(#[source] CellRefusal),
    #[error("no member of the cell answers: {reason}")]
    Unreachable { reason: String },
    #[error(
        "'{url}' does not answer as a member of a cell does: {reason}. If it is a replica, name a voter with --url"
    )]
    BadResponse { url: String, reason: String },
}

impl Leader {
    /// Fails if no client can be built for any of the given members.
    pub(super) fn new(
        access: Access,
        given: Vec<String>,
        deadline: Deadline,
    ) -> anyhow::Result<Self> {
        let leader = Self {
            access,
            given,
            deadline,
        };
        let clients = leader.given.iter().map(|url| leader.client(url));
        clients.reduce(Result::or).transpose()?;
        Ok(leader)
    }

    /// Sends a request until it succeeds, the cell refuses it finally, or the deadline passes.
    pub(super) async fn ask<A>(
        &self,
        request: impl AsyncFn(&NodeClient) -> Result<A, NodeError>,
    ) -> Result<A, CellError> {
        let mut next = VecDeque::from(self.given.clone());
        let mut last = CellError::Unreachable {
            reason: "there was no time to ask".to_owned(),
        };
        while !self.deadline.has_passed() {
            let Some(url) = next.pop_front() else {
                next.extend(self.given.iter().cloned());
                sleep(RETRY_PAUSE).await;
                continue;
            };
            let once = async { request(&self.client(&url)?).await };
            let error = match self.deadline.timeout(once).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => break,
            };
            last = if let NodeError::Rejected(answer) = error {
                match answer.cell_refusal() {
                    Some(refusal) if !refusal.code.retryable() => {
                        return Err(CellError::Refused(refusal));
                    }
                    Some(refusal) => {
                        if let (CellRefusalCode::NotLeader, Some(leader)) =
                            (refusal.code, answer.leader())
                        {
                            next.push_back(leader.to_owned());
                            sleep(RETRY_PAUSE).await;
                        }
                        CellError::TimedOut(refusal)
                    }
                    None => {
                        let reason = format!("status {}", answer.status_line());
                        CellError::BadResponse { url, reason }
                    }
                }
            } else if let NodeError::Malformed(error) = error {
                let reason = error.to_string();
                CellError::BadResponse { url, reason }
            } else {
                let reason = format!("{url}: {error}");
                CellError::Unreachable { reason }
            };
        }
        Err(last)
    }

    fn client(&self, url: &str) -> Result<NodeClient, tidemark_client::Error> {
        let builder = self.access.client(url).connect_wait(CONNECT_TIMEOUT);
        builder.build_for_node(RESPONSE_TIMEOUT)
    }
}
