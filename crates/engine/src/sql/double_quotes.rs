//! Implements `PRAGMA double_quoted_strings`, which can stop SQLite from treating an unknown `"column"` as a string literal.
//!
//! The setting is stored in the database header, so it is replicated and restored with the data. SQLite's own option is per
//! connection, and cannot follow each snapshot's header, so it stays on. Instead the engine collects such strings while compiling a
//! statement. If there are any, it reads the setting and may refuse the statement.

use std::ffi::CString;

use tidemark_protocol::sql::{tokens, unquoted};

use super::errors::error_with_code;
use super::run::Run;
use super::{RunError, Sql, engine_error};
use crate::error::EngineError;
use crate::ffi::{Code, Prepared, take_double_quoted_strings, with_writable_schema};

/// A marker that means that double-quoted strings are refused, stored in the header's default cache size field. That field is free:
/// clients cannot set it, nodes ignore it, and `VACUUM` keeps it. Other programs see a harmless cache size.
const REFUSE_MARKER: i64 = 2001;

impl Sql {
    /// Reads `double_quoted_strings` from the database header.
    pub(super) fn allows_double_quoted_strings(&self) -> Result<bool, EngineError> {
        Ok(self.pragma_integer("PRAGMA main.default_cache_size")? != REFUSE_MARKER)
    }

    /// Returns the statement that changes the setting. Call [`Sql::bump_schema_version`] when it has run.
    pub(super) fn prepare_double_quotes_change(
        &self,
        allows: bool,
    ) -> Result<Prepared, EngineError> {
        self.read_schema();
        let cache = self.pragma_integer("PRAGMA main.cache_size")?;
        let value = if allows { 0 } else { REFUSE_MARKER };
        let mut prepared = self.substitute(&to_c_string(&format!(
            "PRAGMA main.default_cache_size={value}"
        )))?;
        // Restore the connection's cache size, which compiling that PRAGMA has changed.
        self.pragma_integer(&format!("PRAGMA main.cache_size={cache}"))?;
        let facts = prepared.facts_mut();
        (facts.schema, facts.sets_double_quotes) = (true, true);
        Ok(prepared)
    }

    /// Gives the schema a new version, so that watched queries run again.
    pub(super) fn bump_schema_version(&self) -> Result<(), EngineError> {
        with_writable_schema(&self.connection, || ())
            .map_err(|code| engine_error(&self.connection, code, "change a setting"))
    }

    fn pragma_integer(&self, pragma: &str) -> Result<i64, EngineError> {
        let connection = &self.connection;
        let read = connection.internally(|| {
            let mut prepared = connection.prepare_internal(&to_c_string(pragma))?;
            prepared.step().map(|_| prepared.integer(0))
        });
        read.map_err(|code| engine_error(connection, code, "read a setting"))
    }

    /// Fails if the statement has a double-quoted string that the database refuses.
    pub(super) fn check_double_quotes(
        &self,
        prepared: &Prepared,
        statement: usize,
        run: &mut Run<'_>,
    ) -> Result<(), RunError> {
        let Some(word) = prepared.facts().double_quoted.first() else {
            return Ok(());
        };
        if !run.allows_double_quotes {
            let allows = self.allows_double_quoted_strings();
            run.allows_double_quotes = allows.map_err(RunError::Storage)?;
        }
        if run.allows_double_quotes {
            return Ok(());
        }
        // The message begins like SQLite's own.
        let message = format!(
            "no such column: \"{word}\" - should this be a string literal in single-quotes? This database has PRAGMA \
             double_quoted_strings = OFF"
        );
        Err(error_with_code(message, Code(Code::ERROR), statement))
    }

    /// Repeats that check after an `ALTER TABLE` has run, because SQLite parses an added column's expressions only then.
    pub(super) fn check_altered_double_quotes(
        &self,
        prepared: &mut Prepared,
        statement: usize,
        run: &mut Run<'_>,
    ) -> Result<(), RunError> {
        let facts = prepared.facts();
        if facts.altered_table.is_none() || !facts.double_quoted.is_empty() {
            return Ok(());
        }
        // Keep only the statement's own words. Others may come from the schema, which SQLite has loaded meanwhile.
        let mut words = take_double_quoted_strings();
        words.retain(|word| {
            let mut inner = tokens(prepared.sql()).skip_while(|token| !token.is("("));
            inner.any(|token| token.text.starts_with('"') && unquoted(token.text) == *word)
        });
        prepared.facts_mut().double_quoted = words;
        self.check_double_quotes(prepared, statement, run)
    }
}

fn to_c_string(sql: &str) -> CString {
    CString::new(sql).expect("our PRAGMAs have no zero byte")
}
