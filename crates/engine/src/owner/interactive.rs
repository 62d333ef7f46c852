//! A transaction that stays open from one call to the next.
//!
//! ```text
//! begin -> go_on, go_on, … -> finish or give_up
//! ```
//!
//! It is the owner's only one, on the owner's connection, so nothing else is written meanwhile. What it changes is in
//! memory alone (SQLite's cache, and what that spills into the overlay) until [`Owner::finish`] makes a record of it, as
//! of any other transaction. So a crash, at any point before that, leaves nothing behind.
//!
//! Whatever else changes the files ends it first: it was begun on a state that is none any more, and SQLite's locks would
//! be in the way. A statement that SQLite refuses is undone alone; anything worse ends the transaction.

use std::sync::Arc;

use tidemark_protocol::render::ResultSink;
use tidemark_protocol::{Position, Right, Rights, Rules, Statement, Transaction};

use super::{Owner, release_savepoints};
use crate::control::{Control, Stamp};
use crate::error::{EngineError, ExecuteError};
use crate::sql::{Access, RunError, RunOptions, Texts};

/// A transaction that stays open.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interactive {
    /// What it was begun on.
    base: Position,
    /// Pages that the database has within it.
    pages: u32,
}

impl Owner {
    /// Begins a transaction that stays open, on the tip.
    pub fn begin(&mut self, control: &Control) -> Result<(), ExecuteError> {
        self.end_abandoned()?;
        let base = self.ready_to_write()?;
        if let Err(error) = self.sql.begin_write() {
            return self
                .settle(Err(RunError::Storage(error)), control)
                .map(drop);
        }
        self.sql.forget_savepoints();
        self.interactive = Some(Interactive {
            base,
            pages: self.tip.page_count(),
        });
        Ok(())
    }

    /// Whether [`Owner::begin`]'s transaction is open still.
    pub fn is_interactive(&self) -> bool {
        self.interactive.is_some() && !self.sql.connection().is_autocommit()
    }

    /// Runs statements of a client with these rights within the open transaction, savepoints among them. After a failure [`Owner::is_interactive`] tells
    /// whether SQLite undid the statement alone.
    pub fn go_on<S: ResultSink>(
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
        let wal = Arc::clone(&self.wal);
        let bytes_max = self.shared.options.limits.sql_length;
        self.sql.connection().set_statement_bytes_max(bytes_max);
        let terms = RunOptions {
            access: Access::Write,
            rules: Rules::Request,
            rights,
            control,
            pages_known: &|| pages,
            seq_known: &|| base.seq,
            between: &|| release_savepoints(&wal),
            stands: true,
        };
        let ran = self.sql.run(Texts::of(statements), terms, sink);
        let only_read = matches!(&ran, Ok(ran) if ran.count == 1 && ran.unended.is_none());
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
            match ran.unended {
                Some(last) => Ok(last.end(pages, sink)?),
                None => Ok(()),
            }
        });
        ended.or_else(|error| {
            sink.reset();
            self.fail(error, control)
        })
    }

    /// Commits the open transaction, as [`Owner::execute`] does. `None`: it has changed nothing. After a failure
    /// [`Owner::is_interactive`] tells whether it can be mended, as one can that violates a deferred constraint.
    pub fn finish(
        &mut self,
        stamp: &Stamp,
        control: &Control,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let Interactive { base, .. } = self.check_interactive()?;
        if let Err(error) = self.sql.commit(0) {
            return self.fail(error, control).map(|()| None);
        }
        self.interactive = None;
        match self.settle(Ok(()), control)? {
            Some((pages, pages_after)) => {
                let made = self.record(base, pages, pages_after, stamp, &[]);
                made.map(Some)
            }
            None => Ok(None),
        }
    }

    /// Undoes the open transaction, if there is one.
    pub fn give_up(&mut self) -> Result<(), EngineError> {
        self.end_abandoned()
    }

    fn check_interactive(&self) -> Result<Interactive, ExecuteError> {
        self.check_poison()?;
        let interactive = self.interactive.filter(|_| self.is_interactive());
        interactive.ok_or(ExecuteError::NotOpen {
            database: self.shared.id,
        })
    }

    /// Ends the transaction, unless SQLite undid a statement alone.
    fn fail(&mut self, error: RunError, control: &Control) -> Result<(), ExecuteError> {
        if matches!(error, RunError::Sql(_)) && self.is_interactive() {
            let error = self.execute_error(error, control);
            if !matches!(error, ExecuteError::Sql(_)) {
                // It grew too large: SQLite takes that for a full disk.
                self.end_abandoned()?;
            }
            return Err(error);
        }
        self.interactive = None;
        self.settle(Err(error), control).map(drop)
    }
}
