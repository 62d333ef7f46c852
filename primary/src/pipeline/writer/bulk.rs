//! Executes writes that have no statements in memory: an import, a restore, a revert, and the first transaction of a branch.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{Control, ExecuteError, SqlFile, Stamp};
use tidemark_history::PastPages;
use tidemark_host::Deadline;
use tidemark_protocol::render::{Rendered, ScriptRenderer};
use tidemark_protocol::{Call, Failure, Position, Rights, Seq, TableRights, Transaction};
use tidemark_replication::After;
use tidemark_revert::{Report, Revert};

use super::{Execution, PendingWrite, Writer};

impl Writer {
    /// Runs a file of SQL.
    pub(crate) fn import(
        &mut self,
        file: &SqlFile,
        (call, tables): (Call, Option<Arc<TableRights>>),
        deadline: Deadline,
        write: PendingWrite,
    ) {
        self.execute_bulk(write, deadline.limit, |writer, stamp| {
            let control = Control::until(deadline.expires.into_std());
            let mut sink = ScriptRenderer::new(&writer.context.served_by)
                .limited_to(tables)
                .hiding_traces(call.hides_traces());
            let owner = &mut writer.owner;
            let transaction = owner.execute_file(file, call.rights, &stamp, &control, &mut sink)?;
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

    /// Finishes a revert. `decide` returns the answer with which it commits, or `None` for a preview.
    pub(crate) fn revert(
        &mut self,
        revert: Revert,
        decide: impl Fn(&Report) -> Result<Option<Vec<u8>>, Failure>,
        rights: Rights,
        deadline: Deadline,
        write: PendingWrite,
    ) {
        self.execute_bulk(write, deadline.limit, |writer, stamp| {
            let tail = writer.transactions_after(revert.position())?;
            let control = Control::until(deadline.expires.into_std());
            let transaction =
                revert.finish(&tail, &mut writer.owner, (rights, &stamp, &control), decide)?;
            let rendered = Rendered {
                results: transaction
                    .as_ref()
                    .map(Transaction::answer)
                    .unwrap_or_default(),
                ..Rendered::default()
            };
            Ok((rendered, transaction))
        });
    }

    /// Returns the transactions that lead from a recent state to the tip.
    fn transactions_after(&self, state: Position) -> Result<Vec<Transaction>, ExecuteError> {
        let mut all = match self
            .context
            .feed
            .after(self.database.id(), state, usize::MAX)
        {
            After::Transactions(committed) => committed,
            After::UpToDate | After::Gap => Vec::new(),
        };
        let end = |all: &[Transaction]| all.last().map_or(state, |it| it.header().next);
        for pending in self.owner.pending()? {
            if pending.header().base == end(&all) {
                all.push(pending);
            }
        }
        match self.owner.tip() == Some(end(&all)) {
            true => Ok(all),
            false => Err(ExecuteError::Refused(Failure::unavailable(
                "nothing was reverted, because the database was written too fast to follow: try again",
            ))),
        }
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
