//! Interactive transactions, which stay open from one call to the next.
//!
//! ```text
//! begin -> run_in_transaction, … -> commit_transaction or roll_back
//! ```
//!
//! The transaction runs on the owner's connection, so nothing else is written meanwhile. Its changes stay in SQLite's cache and in
//! the overlay until [`Owner::commit_transaction`] encodes them for replication. A crash before that leaves nothing behind.
//!
//! Any other write or apply rolls the open transaction back, because it may outdate its snapshot. A checkpoint does not: it only moves
//! pages, and the overlay looks for each page's place when it is read.
//!
//! When SQLite refuses a statement, only that statement is undone. Any other failure ends the transaction.

use std::sync::Arc;

use tidemark_protocol::render::ResultSink;
use tidemark_protocol::transaction::RECORD_BYTES_MAX;
use tidemark_protocol::{Position, Right, Rights, Rules, Statement, Transaction};

use super::{Owner, is_too_large, release_savepoints};
use crate::error::{EngineError, ExecuteError};
use crate::sql::Work;
use crate::sql::run_control::{Control, Stamp};
use crate::sql::{Access, RunError, RunOptions, Texts};

#[derive(Clone, Copy, Debug)]
pub(super) struct Interactive {
    base: Position,
    /// The size of the database as the transaction sees it.
    pages: u32,
}

impl Owner {
    /// Begins an interactive transaction on the newest state, including pending transactions.
    pub fn begin(&mut self, control: &Control) -> Result<(), ExecuteError> {
        self.roll_back_open()?;
        let base = self.prepare_write()?;
        self.connect()?;
        let loaded = self.sql.load_schema();
        let begun = loaded.and_then(|()| self.sql.begin_write().map_err(RunError::Storage));
        if begun.is_err() {
            return self.end_transaction(begun, control).map(drop);
        }
        self.sql.forget_last_transaction();
        self.interactive = Some(Interactive {
            base,
            pages: self.tip.page_count(),
        });
        Ok(())
    }

    /// Runs `work` in an interactive transaction in which no trigger fires, and which may be as large as an import. The transaction
    /// is rolled back unless `work` commits it.
    pub fn without_triggers<R>(
        &mut self,
        control: &Control,
        work: impl FnOnce(&mut Self) -> Result<R, ExecuteError>,
    ) -> Result<R, ExecuteError> {
        self.begin(control)?;
        self.lock()?.bound(RECORD_BYTES_MAX);
        self.sql.begin_work(Work::Revert);
        let disabled = self.sql.disable_triggers().map_err(ExecuteError::from);
        let done = disabled.and_then(|()| work(self));
        let ended = self.roll_back_open();
        self.sql.mark_outdated();
        ended?;
        done
    }

    /// Whether an interactive transaction is open.
    pub fn is_interactive(&self) -> bool {
        self.interactive.is_some() && !self.sql.connection().is_autocommit()
    }

    /// Runs a client's statements in the open transaction. They may use savepoints. After a failure, [`Owner::is_interactive`]
    /// says whether the transaction is still open.
    pub fn run_in_transaction<S: ResultSink>(
        &mut self,
        rights: Rights,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> Result<(), ExecuteError> {
        let Interactive { base, pages } = self.check_interactive()?;
        let right = Right::Write;
        if !rights.has(right) {
            return Err(ExecuteError::Forbidden { right });
        }
        let (wal, admission) = (Arc::clone(&self.wal), self.admission.clone());
        let bytes_max = self.shared.options.limits.sql_length;
        self.sql.connection().set_statement_bytes_max(bytes_max);
        let options = RunOptions {
            access: Access::Write,
            rules: Rules::Request,
            rights,
            control,
            pages,
            seq: base.seq,
            before_statement: &|| release_savepoints(&wal),
            admission: admission.as_deref(),
            is_too_large: &|unwritten| is_too_large(&wal, unwritten),
            stays_open: true,
        };
        let ran = self.run_time_sliced(Texts::of(statements), options, sink);
        let only_read = matches!(&ran, Ok(ran) if ran.count == 1 && ran.last_write.is_none());
        let pages = match only_read {
            true => Ok(pages),
            false => self.sql.page_count(),
        };
        if let (Ok(pages), Some(interactive)) = (&pages, &mut self.interactive) {
            interactive.pages = *pages;
        }
        let ran = self
            .shared
            .known
            .error()
            .map_or(ran, |damage| Err(RunError::Storage(damage)));
        let ended = ran.and_then(|ran| {
            let pages = pages.map_err(RunError::Storage)?;
            match ran.last_write {
                Some(last) => Ok(last.end(pages, sink)?),
                None => Ok(()),
            }
        });
        ended.or_else(|error| {
            sink.reset();
            self.fail(error, control)
        })
    }

    /// Commits the open transaction, as [`Owner::execute`] does. Returns `None` if it changed nothing. After some failures,
    /// such as a violated deferred constraint, it stays open and the client can repair it: see [`Owner::is_interactive`].
    pub fn commit_transaction(
        &mut self,
        stamp: &Stamp,
        control: &Control,
    ) -> Result<Option<Transaction>, ExecuteError> {
        self.commit_with_answer(stamp, control, &[])
    }

    /// Like [`Owner::commit_transaction`], and records the answer for retries.
    pub fn commit_with_answer(
        &mut self,
        stamp: &Stamp,
        control: &Control,
        answer: &[u8],
    ) -> Result<Option<Transaction>, ExecuteError> {
        let Interactive { base, .. } = self.check_interactive()?;
        let checked = self.sql.check_drops_at_commit(control);
        if let Err(error) = checked.and_then(|()| self.sql.commit(0)) {
            return self.fail(error, control).map(|()| None);
        }
        self.interactive = None;
        let sealed = self.end_transaction(Ok(()), control)?;
        self.admit_and_record(base, sealed, stamp, answer)
    }

    /// Undoes the open transaction, if there is one.
    pub fn roll_back(&mut self) -> Result<(), EngineError> {
        self.roll_back_open()
    }

    fn check_interactive(&self) -> Result<Interactive, ExecuteError> {
        self.check_poison()?;
        let interactive = self.interactive.filter(|_| self.is_interactive());
        interactive.ok_or(ExecuteError::NotOpen {
            database: self.shared.id,
        })
    }

    /// Ends the transaction, unless SQLite undid only the failed statement.
    fn fail(&mut self, error: RunError, control: &Control) -> Result<(), ExecuteError> {
        if matches!(error, RunError::Sql(_)) && self.is_interactive() {
            let error = self.execute_error(error, control);
            if !matches!(error, ExecuteError::Sql(_)) {
                // The transaction grew too large, which SQLite reports as a full disk.
                self.roll_back_open()?;
            }
            return Err(error);
        }
        self.interactive = None;
        self.end_transaction(Err(error), control).map(drop)
    }
}
