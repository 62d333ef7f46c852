//! Retries a request that is in doubt: it may have run at the leader, but no response arrived.
//!
//! The retry goes to the current leader with the same request id. The cell stores the ids of committed requests, and replays the
//! first response instead of running a request twice. So even a client that never retries survives the loss of the leader.
//!
//! - Only a success settles the outcome. An error proves nothing about the first try, which may still be in flight.
//! - There is only one retry, so that a request which crashes its node does not crash all nodes.
//! - The target must pass a readiness probe, because a proxy may accept connections for a dead node.
//! - If this node has become the leader itself, it does not retry, and the outcome stays unknown.

use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use tidemark_protocol::{Failure, headers};

use super::{Forwarded, Forwarder, Outgoing};
use crate::DatabaseRoute;
use crate::http::READY;
use crate::http::header;
use crate::http::options::RequestOptions;
use crate::leader_search::LeaderSearch;

/// A replayed SQL response shorter than this is a placeholder for an original that was too large to store.
const ANSWER_BYTES_MIN: u64 = 60;

/// The reason why a try returned no answer.
#[derive(derive_more::From)]
pub(super) enum ForwardError {
    /// Another try would not help.
    #[from]
    Failed(Failure),
    /// The request may have run.
    InDoubt(InDoubt),
}

/// A request that may have run, with the answer to give unless the retry succeeds.
pub(crate) struct InDoubt {
    /// The other node's "unknown outcome" response, or this node's failure to get a response.
    pub(crate) outcome: Result<Response, Failure>,
    /// The URL of the node that got the request, if it also fails health probes. The retry avoids it.
    pub(crate) silent: Option<String>,
}

impl ForwardError {
    /// Builds an in-doubt error that allows the retry to go to the same node.
    pub(super) fn in_doubt(outcome: Result<Response, Failure>) -> Self {
        Self::InDoubt(InDoubt {
            outcome,
            silent: None,
        })
    }
}

impl Forwarder {
    /// Sends the request once more, as soon as a leader is ready.
    pub(crate) async fn retry_in_doubt(
        &self,
        doubt: InDoubt,
        route: DatabaseRoute<'_>,
        outgoing: &Outgoing<'_>,
        options: &RequestOptions,
    ) -> Result<Forwarded, Failure> {
        let InDoubt { outcome, silent } = doubt;
        let mut search = LeaderSearch::new(options.deadline);
        while outgoing.id.is_some() && search.wait(route).await {
            let Some(upstream) = route.upstream() else {
                if route.node().ready().is_ok() {
                    break;
                }
                continue;
            };
            if silent.as_ref() == Some(&upstream) || !self.is_ready(&upstream).await {
                continue;
            }
            match self.try_at(&upstream, route, outgoing, options).await {
                Ok(Forwarded::NotRun(_)) => {}
                Ok(Forwarded::Answered(answer)) if settles_outcome(&answer, options) => {
                    return Ok(Forwarded::Answered(answer));
                }
                Ok(Forwarded::Answered(_)) | Err(_) => break,
            }
        }
        outcome.map(Forwarded::Answered)
    }

    pub(super) async fn is_ready(&self, upstream: &str) -> bool {
        let answer = self.probe(upstream, READY).await;
        matches!(answer, Some(Ok(status)) if status.is_success())
    }
}

/// Whether the response to an in-doubt retry can replace the lost original response.
pub(crate) fn settles_outcome(answer: &Response, options: &RequestOptions) -> bool {
    let head = answer.headers();
    let length = header::parsed::<u64>(head, CONTENT_LENGTH);
    let is_short = length.is_some_and(|bytes| bytes < ANSWER_BYTES_MIN);
    // A client that sent its own id expects that a replayed response may lack its rows. Other clients do not.
    let is_forgotten =
        head.contains_key(headers::REPEATED) && is_short && options.request.is_none();
    answer.status().is_success() && !is_forgotten
}
