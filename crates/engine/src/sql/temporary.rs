//! Limits temporary tables, views, indexes and triggers to one transaction, because clients share the connection that holds them.
//!
//! Creating one counts as a write, so they exist only on the writing connection. After the transaction the engine closes SQLite's
//! `temp` database, which deletes its file. Its pages bypass the WAL, and are never replicated.

use std::ffi::{CStr, CString};

use tidemark_protocol::transaction::{RECORD_BYTES_MAX, TRANSACTION_BYTES_MAX};
use tidemark_protocol::{PAGE_SIZE, Rules};

use super::errors::{error_with_code, failure};
use super::run::Run;
use super::{RunError, Sql, engine_error};
use crate::error::{EngineError, SqlError};
use crate::ffi::{Code, Step};

/// The key that is added to a client's connection settings once it has created a temporary object.
pub(super) const HAD_TEMPORARY: &str = "had_temporary_objects";

/// SQLite closes `temp` when this setting changes. Both values mean a file, and neither statement reads the database.
const CLOSE: [&CStr; 2] = [c"PRAGMA temp_store=FILE", c"PRAGMA temp_store=DEFAULT"];

const HIDDEN_VIRTUAL_TABLE: &CStr = c"
    SELECT m.name FROM sqlite_temp_schema t JOIN sqlite_schema m ON m.name = t.name COLLATE NOCASE
    WHERE t.type IN ('table', 'view') AND m.type = 'table' AND m.rootpage = 0";

/// SQLite's error message when `temp` has reached its size limit.
const FULL: &str = "database or disk is full";

/// Returns the size limit of temporary objects, which equals that of their transaction.
fn bytes_max(rules: Rules) -> usize {
    match rules {
        Rules::Request => TRANSACTION_BYTES_MAX,
        Rules::Script => RECORD_BYTES_MAX,
    }
}

impl Sql {
    /// Checks a statement that creates or fills a temporary object, and prepares `temp` for it.
    ///
    /// It is refused if a client with a persistent connection sends it alone, outside a transaction. The object would vanish at once,
    /// so that client's next statement would silently miss a trigger, or use an ordinary table of the same name.
    pub(super) fn admit_temporary(
        &mut self,
        is_alone: bool,
        statement: usize,
        run: &mut Run<'_>,
    ) -> Result<(), RunError> {
        let policy = self.connection.policy();
        if is_alone && policy.is_connected && !policy.stays_open && policy.rules == Rules::Request {
            let message = "not authorized: a temporary object ends with its transaction, and this transaction has no other \
                           statement; create it and use it between one BEGIN and COMMIT";
            return Err(error_with_code(
                message.to_owned(),
                Code(Code::AUTH),
                statement,
            ));
        }
        run.had_temporary = true;
        self.open_temporary().map_err(RunError::Storage)
    }

    /// Limits the size of `temp`, and marks it to be closed. Call this before anything is written to it.
    pub(super) fn open_temporary(&mut self) -> Result<(), EngineError> {
        if std::mem::replace(&mut self.has_temporary, true) {
            return Ok(());
        }
        let pages = bytes_max(self.connection.policy().rules) / PAGE_SIZE;
        let bound = CString::new(format!("PRAGMA temp.max_page_count={pages}"));
        self.connection
            .run_internal(&bound.expect("a number has no zero byte"))
            .map_err(|code| engine_error(&self.connection, code, "bound temporary tables"))
    }

    /// Drops all temporary objects, and the statements that may name them. No transaction may be open.
    pub(super) fn close_temporary(&mut self) -> Result<(), EngineError> {
        if !self.has_temporary {
            return Ok(());
        }
        self.cached.clear();
        for sql in CLOSE {
            self.connection
                .run_internal(sql)
                .map_err(|code| engine_error(&self.connection, code, "drop temporary objects"))?;
        }
        self.has_temporary = false;
        Ok(())
    }

    /// Fails if a temporary object hides a virtual table. Call this after a schema change while `temp` is in use.
    ///
    /// SQLite finds a search index's shadow tables by the index's name. If that name were hidden, it would let clients write to them.
    pub(super) fn check_temporary(&mut self, statement: usize) -> Result<(), RunError> {
        // The facts of cached statements may now describe the wrong tables and triggers.
        self.cached.clear();
        let connection = &self.connection;
        let failed = |code| failure(connection, code, None, statement, "list temporary tables");
        let mut hidden = connection
            .prepare_internal(HIDDEN_VIRTUAL_TABLE)
            .map_err(failed)?;
        if hidden.step().map_err(failed)? == Step::Done {
            return Ok(());
        }
        let name = hidden.text(0).unwrap_or_default();
        let message = format!(
            "a temporary table or view may not hide the virtual table {name}; give one of the two another name"
        );
        Err(error_with_code(message, Code(Code::ERROR), statement))
    }

    /// Adds a hint about temporary objects to an error. `had_earlier` is true if an earlier request created some.
    pub(super) fn explain_temporary(&self, error: &mut SqlError, had_earlier: bool) {
        let message = &mut error.message;
        if self.has_temporary && message.starts_with(FULL) {
            let mib = bytes_max(self.connection.policy().rules) >> 20;
            let why = format!("; temporary tables may take {mib} MiB in one transaction");
            message.insert_str(FULL.len(), &why);
        } else if had_earlier
            && message.starts_with("no such table: ")
            && let Some(end) = message.rfind(": SQLITE_ERROR")
        {
            let why = "; if it was temporary, it has ended with its transaction, so create it and use it between one BEGIN \
                       and COMMIT";
            message.insert_str(message.rfind(" at offset ").unwrap_or(end), why);
        }
    }
}
