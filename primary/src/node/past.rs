//! Statements on a past state of a database, beside the present one.

use std::sync::Arc;

use tidemark_engine::{Control, genesis_position};
use tidemark_protocol::contract::Past;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{Bookmark, Delivered, Execute, Failure, FailureKind};
use tokio::time::{Instant, timeout_at};

use super::reading::{Read, read_outcome};
use crate::cell::Primary;
use crate::failures::{deadline, not_leading};

impl Primary {
    /// Runs statements on a past state, until `expires`. The answer's bookmark is that of the state.
    pub(super) async fn read_past(
        &self,
        request: Execute,
        past: Past,
        expires: Instant,
    ) -> Result<Answer, Failure> {
        let limit = request.deadline;
        let read = timeout_at(expires, self.read_past_until(request, past, expires));
        read.await.unwrap_or_else(|_| Err(deadline(limit)))
    }

    async fn read_past_until(
        &self,
        request: Execute,
        past: Past,
        expires: Instant,
    ) -> Result<Answer, Failure> {
        let (database, limit) = (request.database, request.time_max());
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let line = self.listed_line(&catalogue, database, expires).await?;
        let (kept_as, position) = self.past_position(&catalogue, &line, past).await?;
        let copy = self.past_copy(&catalogue, kept_as, position).await?;
        let (answer, served_by) = (self.context.answer, self.context.served_by.clone());
        let read = self.on_sql_thread(move || {
            let mut sink = request.renderer(answer, &served_by);
            let control = Control::until(expires.into_std()).within(request.run_max);
            let source = Arc::clone(copy.database());
            let read = source.read(&request.statements, &control, &mut sink);
            read.map(|position| (sink.finish(), position))
        });
        let Read::Done(rendered, position) = read_outcome(read.await?, limit)? else {
            let text = "a past state is read-only";
            return Err(Failure::new(FailureKind::BadRequest, text));
        };
        // A session may go on with this bookmark. A state from before an undeletion is older than all that it can ask for.
        let position = if kept_as == database {
            position
        } else {
            genesis_position()
        };
        Ok(Answer {
            results: rendered.results,
            bookmark: Bookmark::issue(catalogue.bookmark_key(), database, position),
            repeated: false,
            tally: rendered.tally,
            connection: rendered.connection,
            delivered: Delivered::default(),
        })
    }
}
