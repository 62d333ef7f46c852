//! Chooses the node of a cell to which a request is sent, and keeps track of who leads the other cells.

use std::time::Duration;

use axum::body::to_bytes;
use axum::response::Response;
use futures_util::future::BoxFuture;
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, headers};
use tokio::time::timeout;

use super::{
    Forwarder, Outgoing, PROBE_BYTES_MAX, PROBE_TIMEOUT, SendOutcome, mark_outage, unavailable,
};
use crate::DatabaseRoute;
use crate::http::options::RequestOptions;
use crate::http::{READY, header};

/// Requests that fail within this time of each other share a probe.
const PROBE_AGE_MAX: Duration = Duration::from_millis(20);

impl Forwarder {
    /// Sends a request that only reads to the leader of `route`, without a retry. Returns its answer, whatever the status.
    pub async fn forward_once(
        &self,
        route: DatabaseRoute<'_>,
        outgoing: &Outgoing<'_>,
        options: &RequestOptions,
    ) -> Result<Response, Failure> {
        match self.send_to_cell(route, outgoing, options, None).await? {
            SendOutcome::Answered(response) => Ok(response),
            SendOutcome::InDoubt(doubt) => doubt.outcome,
            SendOutcome::NotRun(outcome) => mark_outage(outcome, route),
            SendOutcome::Redirect(_) => Err(self.no_leader(route)),
        }
    }

    /// Sends `outgoing` once. `retry` is set if an earlier try may have run, and holds the node to avoid, if any.
    pub(crate) fn send_to_cell<'r>(
        &'r self,
        route: DatabaseRoute<'r>,
        outgoing: &'r Outgoing<'r>,
        options: &'r RequestOptions,
        retry: Option<Option<&'r str>>,
    ) -> BoxFuture<'r, Result<SendOutcome, Failure>> {
        Box::pin(async move {
            let (cell, is_remote) = (
                route.cell.unwrap_or(CellId::HOME),
                route.remote_cell().is_some(),
            );
            if is_remote && self.directory.is_removed(cell) {
                return Ok(SendOutcome::Redirect(None));
            }
            // Probe first: a write sent to a frozen node would have an unknown outcome.
            let upstream = if is_remote && (retry.is_some() || self.directory.is_leaderless(cell)) {
                self.remote_leader(cell, options.deadline).await
            } else {
                route.upstream()
            };
            let Some(upstream) = upstream else {
                return Ok(SendOutcome::NotRun(Err(self.no_leader(route))));
            };
            // A proxy may accept connections for a dead node.
            if let Some(silent) = retry.filter(|_| !is_remote)
                && (silent == Some(&upstream) || !self.is_ready(&upstream).await)
            {
                return Ok(SendOutcome::NotRun(Err(self.no_leader(route))));
            }
            let refused = match self.try_at(&upstream, route, outgoing, options).await? {
                // A voter that is cut off reports an outage, though the others may have a leader.
                SendOutcome::Answered(answer) if is_unavailable(&answer) => {
                    SendOutcome::NotRun(Ok(answer))
                }
                // A node that has not yet heard of a second cell cannot follow a redirect. It tries again.
                SendOutcome::NotRun(Ok(answer))
                    if is_redirect(&answer) && self.directory.is_needed() =>
                {
                    let (head, body) = answer.into_parts();
                    // Read the response body, so that the connection can be reused.
                    let _ = timeout(PROBE_TIMEOUT, to_bytes(body, PROBE_BYTES_MAX)).await;
                    if let Some(next) = header::text(&head.headers, headers::CELL) {
                        return Ok(SendOutcome::Redirect(next.parse().ok()));
                    }
                    if is_remote {
                        self.directory
                            .skip_voter(cell, &upstream, Some(&head.headers));
                        return Ok(SendOutcome::Redirect(Some(cell)));
                    }
                    SendOutcome::NotRun(Err(self.no_leader(route)))
                }
                refused @ SendOutcome::NotRun(_) => refused,
                outcome @ (SendOutcome::Answered(_)
                | SendOutcome::Redirect(_)
                | SendOutcome::InDoubt(_)) => return Ok(outcome),
            };
            if is_remote
                && let Some(leader) = self.remote_leader(cell, options.deadline).await
                && leader != upstream
            {
                return Ok(SendOutcome::Redirect(Some(cell)));
            }
            Ok(refused)
        })
    }

    /// Asks the voters of another cell which of them leads.
    pub(super) async fn remote_leader(&self, cell: CellId, deadline: Deadline) -> Option<String> {
        let probe = Box::pin(self.directory.probe(cell, PROBE_AGE_MAX));
        deadline.timeout(probe).await.ok()?
    }

    async fn is_ready(&self, upstream: &str) -> bool {
        let answer = self.probe(upstream, READY).await;
        matches!(answer, Some(Ok(status)) if status.is_success())
    }

    pub(super) fn no_leader(&self, route: DatabaseRoute<'_>) -> Failure {
        match route.cell.filter(|_| self.directory.is_needed()) {
            Some(cell) => unavailable(format!("no leader of cell {cell} can be reached")),
            None => unavailable("no primary is known"),
        }
    }
}

fn is_redirect(answer: &Response) -> bool {
    let head = answer.headers();
    head.contains_key(headers::CELL) || head.contains_key(headers::LEADER)
}

fn is_unavailable(answer: &Response) -> bool {
    header::text(answer.headers(), headers::FAILURE) == Some(FailureKind::Unavailable.name())
}
