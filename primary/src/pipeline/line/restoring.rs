//! Going back to a past state, in the queue of writes.

use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::State;
use tidemark_protocol::{Failure, Position, RequestId, Term};
use tokio::time::Instant;

use super::{Line, RunsOn, Written};

impl Line {
    /// Brings the database to a past state as one transaction, as [`Line::write`] does statements. The answer is what
    /// `answer` makes of the position before.
    pub(crate) async fn restore(
        self: &Arc<Self>,
        past: State,
        answer: impl FnOnce(Position) -> Vec<u8> + Send + 'static,
        request: Option<RequestId>,
        term: Term,
        (limit, expires): (Duration, Instant),
    ) -> Result<Written, Failure> {
        self.submit(
            request,
            term,
            (limit, expires),
            RunsOn::Thread,
            move |writer, waiter, spans| {
                writer.restore(&past, answer, request, term, waiter, spans);
            },
        )
        .await
    }
}
