//! Going back to a past state, or beginning with one, in the queue of writes.

use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::State;
use tidemark_engine::StatePages;
use tidemark_protocol::{Failure, Position, RequestId, Term};
use tokio::time::Instant;

use super::{Line, RunsOn, Writer, Written};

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

    /// Gives a branch its content, whose pages have these hashes, unless it has a first transaction already.
    pub(crate) async fn fill(
        self: &Arc<Self>,
        content: Arc<dyn StatePages>,
        hashes: Vec<u64>,
        term: Term,
        limits: (Duration, Instant),
    ) -> Result<Written, Failure> {
        let fill = move |writer: &mut Writer, waiter, spans| {
            writer.fill(&*content, &hashes, term, waiter, spans);
        };
        self.submit(None, term, limits, RunsOn::Thread, fill).await
    }
}
