//! Loads a connection's schema, and limits its memory.
//!
//! The schema is loaded only for the first statement. Applying or copying pages never loads it, so a node can always start.

use std::ffi::CString;

use tidemark_protocol::render::AnswerLimit;
use tidemark_protocol::sql::tokens;

use super::errors::{engine_error, error_with_code, failure};
use super::{RunError, Sql};
use crate::ffi::{Code, refusal, take_memory_growth};

impl Sql {
    /// Loads the schema, unless it is loaded already. Call this before the connection runs SQL.
    #[inline]
    pub(crate) fn load_schema(&mut self) -> Result<(), RunError> {
        match self.loaded_schema_bytes {
            Some(_) => Ok(()),
            None => self.load_schema_anew(),
        }
    }

    #[cold]
    fn load_schema_anew(&mut self) -> Result<(), RunError> {
        // SQLite reads the schema for this PRAGMA.
        let set_cache = CString::new(format!("PRAGMA cache_size=-{}", self.cache_kib))
            .expect("a number has no zero byte");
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

    /// Loads the schema, and clears the statement cache if the schema `version` has changed. SQLite would recompile the cached
    /// statements itself, but their `StatementFacts` would be stale.
    pub(crate) fn use_schema(&mut self, version: u32) -> Result<(), RunError> {
        self.load_schema()?;
        if self.cached_for_schema.replace(version) != Some(version) {
            self.cached.clear();
            self.read_schema();
        }
        Ok(())
    }

    /// Fails if the schema is too large after this statement. A DROP passes.
    pub(super) fn check_schema_size(&self, sql: &str, statement: usize) -> Result<(), RunError> {
        if tokens(sql).next().is_some_and(|word| word.is("DROP")) {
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
