//! Executes writes that have no statements in memory: an import, a restore, and the first transaction of a branch.

use std::time::Duration;

use tidemark_engine::{Control, ExecuteError, SqlFile, Stamp};
use tidemark_history::PastPages;
use tidemark_host::Deadline;
use tidemark_protocol::render::{Rendered, ScriptRenderer};
use tidemark_protocol::{Position, Rights, Seq};

use super::{Execution, PendingWrite, Writer};

impl Writer {
    /// Runs a file of SQL.
    pub(crate) fn import(
        &mut self,
        file: &SqlFile,
        rights: Rights,
        deadline: Deadline,
        write: PendingWrite,
    ) {
        self.execute_bulk(write, deadline.limit, |writer, stamp| {
            let control = Control::until(deadline.expires.into_std());
            let mut sink = ScriptRenderer::new(&writer.context.served_by);
            let owner = &mut writer.owner;
            let transaction = owner.execute_file(file, rights, &stamp, &control, &mut sink)?;
            Ok((sink.finish(), transaction))
        });
    }

    /// Writes the pages that differ from a past state. `answer` builds the response from the position before the restore. Writes
    /// nothing if `if_newest` is set and is not the newest position.
    pub(crate) fn restore(
        &mut self,
        past: &PastPages,
        if_newest: Option<Position>,
        answer: impl FnOnce(Position) -> Vec<u8>,
        write: PendingWrite,
    ) {
        self.execute_bulk(write, Duration::ZERO, |writer, stamp| {
            if if_newest.is_some() && if_newest != writer.owner.tip() {
                return Ok((Rendered::default(), None));
            }
            let answer = writer.owner.tip().map(answer).unwrap_or_default();
            let read = |page, into: &mut _| past.page(page, into);
            let transaction = writer.owner.restore(past.hashes(), read, &stamp, &answer)?;
            if let Some(transaction) = &transaction {
                writer.lock.restored = transaction.header().next.seq;
            }
            let rendered = Rendered {
                results: answer.into(),
                ..Rendered::default()
            };
            Ok((rendered, transaction))
        });
    }

    /// Writes the first transaction of a branch, unless it has one.
    pub(crate) fn fill(&mut self, content: &PastPages, write: PendingWrite) {
        self.execute_bulk(write, Duration::ZERO, |writer, mut stamp| {
            if writer.owner.tip().is_some_and(|tip| tip.seq != Seq::ZERO) {
                return Ok((Rendered::default(), None));
            }
            // Always use sequence number 1, which issued bookmarks already refer to. That is safe, as every try has the same content.
            stamp.after = Seq::ZERO;
            let read = |page, into: &mut _| content.page(page, into);
            let transaction = writer.owner.restore(content.hashes(), read, &stamp, &[])?;
            Ok((Rendered::default(), transaction))
        });
    }

    fn execute_bulk(
        &mut self,
        write: PendingWrite,
        limit: Duration,
        run: impl FnOnce(&mut Self, Stamp) -> Result<Execution, ExecuteError>,
    ) {
        // Propose the batch first, so that it does not wait for this long execution.
        self.propose_batch();
        let Some(write) = self.skip_if_retry(write) else {
            return;
        };
        let stamp = self.stamp(write.request, Seq::ZERO);
        let execution = self
            .check_may_run(write.term)
            .and_then(|()| run(self, stamp).map_err(|error| self.failure(error, limit)));
        self.finish_execution(execution, write);
        self.propose_batch();
    }
}
