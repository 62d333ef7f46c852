//! Opens the owner's SQLite connection on demand, or borrows a shared one for a transaction.
//!
//! A node cannot afford a connection for each open database. Closing one loses no state and needs no write or sync, because
//! uncommitted transactions, dirty pages and the files are all kept outside the connection.
//!
//! # A connection knows one state
//!
//! SQLite assumes that what it has committed stays, and that a schema version names one schema. Neither holds here. So the private
//! connection is used again only while the database has the checksum with which that connection's last transaction left it. If the
//! pages have changed in any other way, [`Owner::connect`] closes it, and with it goes all that it has derived from them.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use tidemark_protocol::render::{Discard, ResultSink};
use tidemark_protocol::{Rights, Rules, Seq, StateChecksum};

use super::script::Input;
use super::{Owner, Sealed};
use crate::error::{EngineError, ExecuteError};
use crate::ffi::ProgressHook;
use crate::sabotage;
use crate::sql::run_control::Control;
use crate::sql::{Access, Sql};
use crate::state::connection_pool::schema_to_share;

/// The owner's SQL connection, if open. Dereferencing it panics unless [`Owner::connect`] was called.
#[derive(Debug, Default)]
pub(super) struct OwnerConnection {
    sql: Option<Box<Sql>>,
    hook: Option<ProgressHook>,
    state: KnownState,
}

/// The content of the database, as the connection knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum KnownState {
    #[default]
    None,
    /// The connection's last transaction has left the database with this checksum.
    Idle(StateChecksum),
    /// A transaction began at this checksum. It still runs, or SQLite has committed it and it has no record.
    Changing(StateChecksum),
}

impl OwnerConnection {
    /// Whether the connection still has an open transaction, or a setting that one changed.
    pub(super) fn is_in_use(&self) -> bool {
        self.sql.as_ref().is_some_and(|sql| !sql.is_idle())
    }

    /// Makes the next transaction open a new connection.
    pub(super) fn mark_outdated(&mut self) {
        self.state = KnownState::None;
    }

    /// Panics unless the connection's transaction began at `tip`. Its schema and its cached pages belong to no other state.
    pub(super) fn assert_began_at(&self, tip: StateChecksum) {
        assert_eq!(
            self.state,
            KnownState::Changing(tip),
            "the pages of a database changed during its transaction"
        );
    }

    /// Notes that the transaction has ended, and that the database is as SQLite left it: at the checksum `after`.
    pub(super) fn settle(&mut self, after: StateChecksum) {
        self.state = KnownState::Idle(after);
    }

    /// Like [`Self::settle`], for a transaction that was rolled back or wrote nothing. Does nothing if it has ended already.
    pub(super) fn settle_unchanged(&mut self) {
        if let KnownState::Changing(before) = self.state {
            self.state = KnownState::Idle(before);
        }
    }

    fn set(&mut self, sql: Sql) {
        sql.connection().set_progress_hook(self.hook.clone());
        self.sql = Some(Box::new(sql));
    }
}

impl Deref for OwnerConnection {
    type Target = Sql;

    fn deref(&self) -> &Sql {
        self.sql.as_ref().expect("the owner has connected")
    }
}

impl DerefMut for OwnerConnection {
    fn deref_mut(&mut self) -> &mut Sql {
        self.sql.as_mut().expect("the owner has connected")
    }
}

impl Owner {
    /// Sets a callback for work that cannot wait until a statement ends. The thread that runs the statement calls it every few
    /// hundred steps of SQLite. It returns `true` to end the statement, as its deadline would. It can be set once.
    pub fn set_progress_hook(&mut self, hook: impl Fn() -> bool + Send + Sync + 'static) {
        self.sql.hook.get_or_insert(ProgressHook(Arc::new(hook)));
        if let Some(sql) = &self.sql.sql {
            sql.connection().set_progress_hook(self.sql.hook.clone());
        }
    }

    /// Closes the connection until it is needed again, unless an interactive transaction uses it.
    pub fn disconnect(&mut self) {
        if self.interactive.is_none() && !self.sql.is_in_use() {
            self.sql.sql = None;
            self.shared.owner_use.clear();
        }
    }

    /// Disconnects unless the connection is worth its memory. Call it whenever the owner has no more work.
    pub fn release_idle_memory(&mut self) {
        if self.has_migrated_to_shared_schema()
            || (self.sql.sql.as_ref()).is_some_and(|sql| !sql.connection().may_stay_open())
        {
            self.disconnect();
        }
        if self.sql.sql.is_none() && self.changes.is_empty() {
            self.changes.shrink_to_fit();
            self.tip.shrink();
            if let Ok(mut wal) = self.wal.lock() {
                wal.shrink();
            }
        }
    }

    /// Whether a change of the schema was just applied, after which shared connections can serve the database. Creating or migrating
    /// thousands of tenants would otherwise leave a connection for each.
    fn has_migrated_to_shared_schema(&mut self) -> bool {
        self.changes.is_empty()
            && self.interactive.is_none()
            && self
                .sql
                .sql
                .as_mut()
                .is_some_and(|sql| sql.take_schema_change())
            && schema_to_share(&self.shared, &self.shared.owner_use, &[], &mut Discard)
                .is_some_and(|(_, schema)| schema.pool().is_some())
    }

    /// Prepares the private connection for a transaction. Opens a new one if it is closed or knows another state of the database.
    #[inline]
    pub(super) fn connect(&mut self) -> Result<(), EngineError> {
        self.shared.owner_use.note(&self.shared.options.budget);
        let checksum = self.tip.checksum();
        let known = std::mem::replace(&mut self.sql.state, KnownState::Changing(checksum));
        // Only a panic leaves a shared connection here.
        let is_private = (self.sql.sql.as_ref()).is_some_and(|sql| !sql.connection().is_shared());
        if !is_private || (known != KnownState::Idle(checksum) && !sabotage::keeps_writer_schema())
        {
            self.sql.sql = None;
            let mut sql = self.shared.connect(self.wal.clone())?;
            sql.follow_older_writers(Arc::clone(&self.shared.options.has_older_writers));
            self.sql.set(sql);
        }
        Ok(())
    }

    /// Runs a transaction on a shared connection. Returns `None` if it needs the private one, and has then had no effect.
    pub(super) fn run_on_shared<S: ResultSink>(
        &mut self,
        input: (Rules, Input<'_>),
        seq_and_rights: (Seq, Rights),
        control: &Control,
        sink: &mut S,
    ) -> Option<Result<Sealed, ExecuteError>> {
        let (None, (Rules::Request, Input::Statements(statements))) = (&self.sql.sql, input) else {
            return None;
        };
        let (_, schema) = schema_to_share(&self.shared, &self.shared.owner_use, statements, sink)?;
        let pool = schema
            .pool()
            .filter(|_| !schema.may_be_changed_by(&self.changes))?;
        self.sql.set(
            pool.take(&self.shared, self.wal.clone(), Access::Write)
                .ok()?,
        );
        self.sql.state = KnownState::Changing(self.tip.checksum());
        let ran = self.run_transaction(input, seq_and_rights, control, sink);
        let starts_over = self.sql.connection().has_refused_as_shared();
        let sealed = self.end_transaction(ran, control);
        let sql = self.sql.sql.take().expect("it was set above");
        if matches!(
            sealed,
            Err(ExecuteError::Storage(_) | ExecuteError::Damaged { .. })
        ) {
            return Some(sealed);
        }
        pool.give_back(*sql, Access::Write);
        if starts_over {
            sink.reset();
        }
        (!starts_over).then_some(sealed)
    }
}
