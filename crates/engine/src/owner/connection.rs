//! Opens the owner's SQLite connection on demand, and closes it between transactions to save memory.
//!
//! A node cannot afford a connection for each open database. Closing one loses no state and needs no write or sync, because
//! uncommitted transactions, dirty pages and the WAL index are all kept outside the connection.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use super::Owner;
use crate::error::EngineError;
use crate::ffi::{Code, Connection, VirtualWal};
use crate::sql::{Sql, engine_error};

/// The owner's SQL connection, if open. Dereferencing it panics unless [`Owner::connect`] was called.
#[derive(Debug, Default)]
pub(super) struct OwnerConnection {
    sql: Option<Box<Sql>>,
    hook: Option<ProgressHook>,
}

#[derive(Clone, derive_more::Debug)]
#[debug("ProgressHook")]
struct ProgressHook(Arc<dyn Fn() + Send + Sync>);

impl OwnerConnection {
    /// Whether the connection still has an open transaction, or a setting that one changed.
    pub(super) fn is_in_use(&self) -> bool {
        self.sql.as_ref().is_some_and(|sql| !sql.is_idle())
    }

    fn install_hook(&self) {
        if let (Some(sql), Some(ProgressHook(hook))) = (&self.sql, self.hook.clone()) {
            sql.connection().set_progress_hook(Box::new(move || hook()));
        }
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
    /// hundred steps of SQLite. It can be set once.
    pub fn set_progress_hook(&mut self, hook: impl Fn() + Send + Sync + 'static) {
        self.sql.hook.get_or_insert(ProgressHook(Arc::new(hook)));
        self.sql.install_hook();
    }

    /// Closes the connection until it is needed again, unless an interactive transaction uses it.
    pub fn disconnect(&mut self) {
        if self.interactive.is_none() && !self.sql.is_in_use() {
            self.sql.sql = None;
            self.shared.owner_use.clear();
        }
    }

    /// Disconnects unless the node has memory for the connection. Call it whenever the owner has no more work.
    pub fn disconnect_if_low_memory(&mut self) {
        if (self.sql.sql.as_ref()).is_some_and(|sql| !sql.connection().may_stay_open()) {
            self.disconnect();
        }
    }

    /// Opens the connection if it is closed. A failure changes nothing.
    #[inline]
    pub(super) fn connect(&mut self) -> Result<(), EngineError> {
        self.shared.owner_use.note(&self.shared.options.budget);
        if self.sql.sql.is_none() {
            self.connect_again()?;
        }
        Ok(())
    }

    #[cold]
    fn connect_again(&mut self) -> Result<(), EngineError> {
        let wait = self.shared.options.checkpoint_wait;
        let connection = self.shared.connect(self.wal.clone(), wait);
        let connection = connection.map_err(|code| EngineError::of_code("open", code))?;
        // Run a read to open the WAL. Tolerate corruption: pages must also be writable to a damaged or half-replayed file.
        if let Err(code) = connection.run_internal(c"PRAGMA user_version") {
            let is_corrupt = matches!(code.primary(), Code::CORRUPT | Code::NOTADB);
            if self.lock()?.inner().is_err() || !(is_corrupt || self.shared.is_damaged()) {
                return Err(engine_error(&connection, code, "open"));
            }
        }
        // The new connection has cached page 1, which may be stale: during an apply, transactions have left the overlay but are not
        // yet in the WAL, and SQLite does not notice frames that bypass its pager.
        self.lock()?.invalidate();
        self.use_connection(connection);
        Ok(())
    }

    pub(super) fn use_connection(&mut self, connection: Connection) {
        let options = &self.shared.options;
        let mut sql = Sql::new(connection, options.statements_cached, options.cache_kib);
        sql.follow_older_writers(Arc::clone(&options.has_older_writers));
        self.sql.sql = Some(Box::new(sql));
        self.sql.install_hook();
        self.shared.owner_use.note(&options.budget);
    }
}
