//! Restricts a connection that several databases share, and moves it between them. `state/connection_pool.rs` has the rules.

use std::cell::Cell;

use tidemark_host::budget::Holder;
use tidemark_libsql as c;
use tidemark_protocol::LocalId;

use super::{Action, AnyWal, Connection, Refusal};

#[derive(Debug, Default)]
pub(super) struct Sharing {
    is_shared: Cell<bool>,
    has_refused: Cell<bool>,
}

impl Sharing {
    /// On a shared connection, refuses each action that could read or change the state of the connection.
    pub(super) fn check(&self, action: &Action<'_>) -> Result<(), Refusal> {
        let is_allowed = match action.code {
            c::SQLITE_SELECT | c::SQLITE_RECURSIVE | c::SQLITE_READ => true,
            c::SQLITE_INSERT | c::SQLITE_UPDATE | c::SQLITE_DELETE => true,
            // Its result has a random number that identifies the connection.
            c::SQLITE_FUNCTION => action.second != Some("fts5_locale"),
            _ => false,
        };
        if is_allowed || !self.refuse_if_shared() {
            return Ok(());
        }
        // No client sees this refusal, because the request starts over on a private connection.
        Err(Refusal::Attach)
    }

    /// Returns whether the connection is shared. If so, the caller must fail the statement.
    pub(super) fn refuse_if_shared(&self) -> bool {
        self.has_refused.set(self.is_shared.get());
        self.is_shared.get()
    }
}

impl Connection {
    /// Makes a new connection a shared one.
    pub(crate) fn share(&self) {
        self.context.sharing.is_shared.set(true);
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.context.sharing.is_shared.get()
    }

    /// Whether the connection has refused something because it is shared.
    pub(crate) fn has_refused_as_shared(&self) -> bool {
        self.context.sharing.has_refused.get()
    }

    /// Makes an idle connection work on another database, which is charged with its statements from now on.
    pub(crate) fn attach(&mut self, wal: AnyWal, database: LocalId) {
        self.context.wal.set(Some(wal));
        if let Some(charge) = &mut self.charge {
            charge.holder = Holder::of(database);
        }
        if let Some(reporter) = self.context.reporter.get() {
            reporter.database.set(database);
        }
    }

    /// Lets go of the database. Returns false if a transaction is still open, so that the connection must be closed.
    pub(crate) fn detach(&self) -> bool {
        let is_idle = !self.has_snapshot();
        if is_idle {
            self.context.wal.set(None);
            self.set_progress_hook(None);
        }
        is_idle
    }
}
