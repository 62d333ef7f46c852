//! Loads a connection's schema, forgets it when it may no longer fit the database's pages, and limits its memory.
//!
//! The schema is loaded only for the first statement. Applying or copying pages never loads it, so a node can always start.
//!
//! # What a connection keeps
//!
//! Besides cached pages, a connection keeps the parsed schema, the statistics of `ANALYZE`, the options and estimates of its virtual
//! tables, and compiled statements with their `StatementFacts`. Loading the schema anew drops all of these together. SQLite's schema
//! version cannot tell when that is due, because a transaction that never commits and one that does can both give it the same value.
//!
//! | the pages change other than by the connection's own commit | what notices it |
//! |---|---|
//! | The writer's transaction is refused or discarded. Another node's is applied or replayed. A past state is restored. | The checksum is no longer the connection's, so it is closed: `owner/connection.rs`. |
//! | The writer rolls back a statement that may have changed the schema, or returns to a savepoint after one. | [`SchemaChange`] |
//! | A definition is compiled and does not run, as when a reader tries it. No page changes, but SQLite's estimates may. | [`SchemaChange`] |
//! | A reader takes a later snapshot, or goes from a branch view to the files. | The pages of the schema differ: `read/schema_pages.rs`. FTS5 notices new options by a counter of its own. |
//! | A restore takes that counter back. | The restore raises the schema version: `owner/restore.rs`. |
//! | A shared connection goes to another database. | Its pool is chosen by the schema's content: `state/connection_pool.rs`. |

use tidemark_protocol::render::AnswerLimit;
use tidemark_protocol::sql::{Verb, head};

use super::errors::{engine_error, error_with_code, failure};
use super::{RunError, Sql};
use crate::ffi::{Code, refusal, take_memory_growth};
use crate::sabotage;

/// Whether the connection itself has run a statement that may have changed its schema or its statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum SchemaChange {
    /// There was none, or it was committed.
    #[default]
    None,
    /// The schema is right only if this transaction commits.
    Uncommitted,
    /// The schema must be loaded anew even if this transaction commits, because it has returned to a savepoint, changed statistics,
    /// or compiled a definition without running it.
    /// SQLite keeps its verdict that an index is of little use when it loads new statistics.
    Outdated,
}

impl Sql {
    /// Whether the schema is loaded, and the connection's own statements have not outdated it.
    pub(crate) fn has_schema(&self) -> bool {
        self.loaded_schema_bytes.is_some() && self.schema_change == SchemaChange::None
    }

    /// Loads the schema, unless it is loaded already. Call this before each transaction.
    #[inline]
    pub(crate) fn load_schema(&mut self) -> Result<(), RunError> {
        match self.has_schema() {
            true => Ok(()),
            false => self.load_schema_anew(),
        }
    }

    /// Drops all that the connection has derived from the database, apart from cached pages, and loads the schema.
    #[cold]
    pub(crate) fn load_schema_anew(&mut self) -> Result<(), RunError> {
        (self.loaded_schema_bytes, self.schema_change) = (None, SchemaChange::None);
        self.cached.clear();
        // SQLite reads the schema for this PRAGMA.
        let set_cache = self.cache_size.pragma();
        let (connection, doing) = (&self.connection, "read the schema");
        let forgotten = connection.run_internal(c"PRAGMA writable_schema=RESET");
        forgotten.map_err(|code| RunError::Storage(engine_error(connection, code, doing)))?;
        let _account = connection.open_account();
        connection
            .run_internal(&set_cache)
            .map_err(|code| match refusal() {
                Some(_) => failure(connection, Code(Code::NOMEM), None, 0, doing),
                None => RunError::Storage(engine_error(connection, code, doing)),
            })?;
        self.loaded_schema_bytes = Some(connection.measure_schema_now());
        Ok(())
    }

    /// Limits the memory of views' column lists, which SQLite adds to the parsed schema when it first uses each view. Over the limit,
    /// statements fail until the next transaction reloads the schema, which frees those lists.
    pub(super) fn check_view_memory(&mut self) -> Result<(), RunError> {
        let loaded = self.loaded_schema_bytes.ok_or(AnswerLimit::Memory)?;
        let (connection, limit) = (&self.connection, self.connection.schema_bytes_max());
        let is_too_much = |bytes: usize| bytes.saturating_sub(loaded.max(limit)) > limit / 2;
        // The last measurement may be of a change that was rolled back.
        let must_measure = is_too_much(connection.schema_bytes())
            || connection.has_compiled() && take_memory_growth();
        if must_measure && is_too_much(connection.measure_schema_now()) {
            self.loaded_schema_bytes = None;
            return Err(AnswerLimit::Memory.into());
        }
        Ok(())
    }

    /// Notes that a statement which may change the schema or the statistics is about to be compiled or run.
    pub(super) fn begin_schema_change(&mut self) {
        if self.schema_change == SchemaChange::None {
            self.schema_change = SchemaChange::Uncommitted;
        }
    }

    /// Notes that SQLite has committed the transaction.
    pub(super) fn commit_schema_change(&mut self) {
        if self.schema_change == SchemaChange::Uncommitted {
            self.schema_change = SchemaChange::None;
        }
    }

    /// Drops what the transaction has derived from a schema that it may have undone. Call this after a `ROLLBACK TO`.
    pub(super) fn undo_schema_change(&mut self) {
        if self.schema_change != SchemaChange::None && !sabotage::keeps_schema_after_rollback() {
            self.schema_change = SchemaChange::Outdated;
            self.cached.clear();
            // SQLite does not undo by itself what was changed through a writable schema. The schema version has gone back, though.
            self.read_schema();
        }
    }

    /// Fails if the schema is too large after this statement. A DROP passes.
    pub(super) fn check_schema_size(&self, sql: &str, statement: usize) -> Result<(), RunError> {
        if head(sql).verb == Verb::Drop {
            return Ok(());
        }
        let (connection, limit) = (&self.connection, self.connection.schema_bytes_max());
        // Remeasure a schema that was over the limit, since part of it may have been dropped.
        let must_measure = take_memory_growth() || connection.schema_bytes() > limit;
        if !must_measure || connection.measure_schema_now() <= limit {
            return Ok(());
        }
        let text = format!(
            "this database's schema would take more than {} MiB, an eighth of the node's memory; drop tables, indexes, views or \
             triggers, or give the node more memory",
            limit >> 20
        );
        Err(error_with_code(text, Code(Code::NOMEM), statement))
    }
}
