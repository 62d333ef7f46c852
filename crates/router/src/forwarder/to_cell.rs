//! Sends a request to the leader of one of several cells, and keeps track of who leads the others.

use std::time::Duration;

use axum::body::to_bytes;
use axum::response::Response;
use futures_util::future::BoxFuture;
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, headers};
use tokio::time::timeout;

use super::in_doubt::{ForwardError, InDoubt};
use super::{Forwarded, Forwarder, Outgoing, PROBE_BYTES_MAX, PROBE_TIMEOUT, unavailable};
use crate::DatabaseRoute;
use crate::http::header;
use crate::http::options::RequestOptions;

/// Requests that fail within this time of each other share a probe.
const PROBE_AGE_MAX: Duration = Duration::from_millis(20);

/// The outcome of sending a request to a cell.
pub(crate) enum SendOutcome {
    Answered(Response),
    /// Nothing ran. Retry at once in the given cell. `None` means that the database is unknown to the cell that was tried.
    Redirect(Option<CellId>),
    /// Nothing ran. This is the answer if no leader is found.
    NotRun(Result<Response, Failure>),
    InDoubt(InDoubt),
}

impl Forwarder {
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
                return Ok(SendOutcome::NotRun(Err(no_leader(cell))));
            };
            if let Some(silent) = retry.filter(|_| !is_remote)
                && (silent == Some(&upstream) || !self.is_ready(&upstream).await)
            {
                return Ok(SendOutcome::NotRun(Err(no_leader(cell))));
            }
            let refused = match self.try_at(&upstream, route, outgoing, options).await {
                Err(ForwardError::Failed(failure)) => return Err(failure),
                Err(ForwardError::InDoubt(doubt)) => return Ok(SendOutcome::InDoubt(doubt)),
                // A voter that is cut off reports an outage, though the others may have a leader.
                Ok(Forwarded::Answered(answer)) if is_unavailable(&answer) => {
                    SendOutcome::NotRun(Ok(answer))
                }
                Ok(Forwarded::Answered(answer)) => return Ok(SendOutcome::Answered(answer)),
                Ok(Forwarded::NotRun(Ok(answer))) if is_redirect(&answer) => {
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
                    SendOutcome::NotRun(Err(no_leader(cell)))
                }
                Ok(Forwarded::NotRun(outcome)) => SendOutcome::NotRun(outcome),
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
}

fn is_redirect(answer: &Response) -> bool {
    let head = answer.headers();
    head.contains_key(headers::CELL) || head.contains_key(headers::LEADER)
}

fn is_unavailable(answer: &Response) -> bool {
    header::text(answer.headers(), headers::FAILURE) == Some(FailureKind::Unavailable.name())
}

fn no_leader(cell: CellId) -> Failure {
    unavailable(format!("no leader of cell {cell} can be reached"))
}
