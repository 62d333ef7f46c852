//! A request that may have been done at a node whose answer did not come: it is asked for once more.
//!
//! It goes to the node that leads by then, under the name that it had the first time. The cell remembers the names of
//! what it committed: what was done is not done again, and its answer is the first one. So a client that sends each
//! request once is answered, although the leader was stopped, killed or cut off while it worked on it.
//!
//! - Only a success settles the doubt. A refusal says nothing about the first try, which may still be on its way.
//! - Once, and only to a node that says that it is ready: a request that its node does not survive must not visit all of
//!   them, and at the address of one that is gone a proxy may take connections.
//! - A node that was elected meanwhile does not ask itself. There the outcome stays unknown.

use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use tidemark_protocol::{Failure, headers};

use super::{Forwarder, Outgoing, Passed, Search};
use crate::access::Guarded;
use crate::ask::Ask;
use crate::names::READY;

/// Any answer to statements is longer, but for that of a request whose first answer was too long to be remembered.
const ANSWER_BYTES_MIN: u64 = 60;

/// Why a try brought nothing.
pub(super) enum Miss {
    /// There is no point in another one.
    Failed(Failure),
    /// It may have been done.
    InDoubt(Doubt),
}

/// What is said of a request that may have been done, as long as nobody knows better.
pub(super) struct Doubt {
    outcome: Result<Response, Failure>,
    /// The node that did not answer, if it gives no sign of life.
    silent: Option<String>,
}

impl From<Failure> for Miss {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Doubt> for Miss {
    fn from(doubt: Doubt) -> Self {
        Self::InDoubt(doubt)
    }
}

impl Doubt {
    /// This node's own.
    pub(super) fn about(failure: Failure) -> Self {
        Self {
            outcome: Err(failure),
            silent: None,
        }
    }

    /// The other node does not know either.
    pub(super) fn told(answer: Response) -> Self {
        Self {
            outcome: Ok(answer),
            silent: None,
        }
    }

    /// `upstream` is not asked again.
    pub(super) fn silent(self, upstream: &str) -> Self {
        Self {
            silent: Some(upstream.to_owned()),
            ..self
        }
    }
}

impl Forwarder {
    /// Asks once more for what may have been done, as soon as a node leads that can be asked.
    pub(super) async fn settle(
        &self,
        doubt: Doubt,
        node: &Guarded,
        outgoing: &Outgoing<'_>,
        ask: &Ask,
    ) -> Result<Passed, Failure> {
        let Doubt { outcome, silent } = doubt;
        let mut search = Search::new(ask);
        while outgoing.name.is_some() && search.goes_on(node).await {
            let Some(upstream) = node.upstream() else {
                if node.ready().is_ok() {
                    break;
                }
                continue;
            };
            if silent.as_ref() == Some(&upstream) || !self.is_ready(&upstream).await {
                continue;
            }
            match self.try_at(&upstream, node, outgoing, ask).await {
                Ok(Passed::Undone(_)) => {}
                Ok(Passed::Answered(answer)) if settles(&answer, ask) => {
                    return Ok(Passed::Answered(answer));
                }
                Ok(Passed::Answered(_)) | Err(_) => break,
            }
        }
        outcome.map(Passed::Answered)
    }

    async fn is_ready(&self, upstream: &str) -> bool {
        let answer = self.probe(upstream, READY).await;
        matches!(answer, Some(Ok(status)) if status.is_success())
    }
}

/// Whether this answer to the second try is one to the request.
fn settles(answer: &Response, ask: &Ask) -> bool {
    let head = answer.headers();
    let length = head.get(CONTENT_LENGTH).and_then(|text| text.to_str().ok());
    let length = length.and_then(|text| text.parse::<u64>().ok());
    let is_short = length.is_some_and(|bytes| bytes < ANSWER_BYTES_MIN);
    // Whoever named the request knows that an answer may be forgotten. Others would miss their rows.
    let is_forgotten = head.contains_key(headers::REPEATED) && is_short && ask.request.is_none();
    answer.status().is_success() && !is_forgotten
}
