//! Implements `PRAGMA double_quoted_strings`, which can stop SQLite from treating an unknown `"column"` as a string literal.
//!
//! The setting is stored in the database header, so it is replicated and restored with the data. SQLite's own option is per
//! connection, and cannot follow each snapshot's header, so it stays on. Instead the engine collects such strings while compiling a
//! statement. If there are any, it reads the setting and may refuse the statement.

use std::ffi::CString;

use tidemark_protocol::sql::{tokens, unquoted};

use super::errors::error_with_code;
use super::run::Run;
use super::statement_kind::{StatementKind, Verb};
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

    /// Returns the statement's first double-quoted string, if the database refuses them.
    pub(super) fn refused_string<'p>(
        &self,
        prepared: &'p Prepared,
        run: &mut Run<'_>,
    ) -> Result<Option<&'p str>, RunError> {
        let first = prepared.facts().double_quoted.first();
        if first.is_some() && !run.allows_double_quotes {
            run.allows_double_quotes = self
                .allows_double_quoted_strings()
                .map_err(RunError::Storage)?;
        }
        Ok(first
            .filter(|_| !run.allows_double_quotes)
            .map(String::as_str))
    }

    /// Fails if the statement has a double-quoted string that the database refuses.
    pub(super) fn check_double_quotes(
        &self,
        prepared: &Prepared,
        statement: usize,
        run: &mut Run<'_>,
    ) -> Result<(), RunError> {
        self.refused_string(prepared, run)?.map_or(Ok(()), |word| {
            // The message begins like SQLite's own.
            let message = format!(
                "no such column: \"{word}\" - should this be a string literal in single-quotes? This database has PRAGMA \
                 double_quoted_strings = OFF"
            );
            Err(error_with_code(message, Code(Code::ERROR), statement))
        })
    }

    /// Repeats the check for double-quoted strings after a statement has run. New ones can appear if SQLite recompiled it after a
    /// schema change, or parsed an added column's expressions. Returns whether the check read the database.
    pub(super) fn check_double_quotes_again(
        &mut self,
        prepared: &mut Prepared,
        statement: usize,
        run: &mut Run<'_>,
    ) -> Result<bool, RunError> {
        let mut words = take_double_quoted_strings();
        let had_some = !prepared.facts().double_quoted.is_empty();
        if words.is_empty() && !had_some {
            return Ok(false);
        }
        let was_recompiled = prepared.take_recompilations() > 0;
        if had_some {
            // The database allows double-quoted strings. After a recompilation, drop the words that now name a column.
            let known = &mut prepared.facts_mut().double_quoted;
            known.retain(|word| !was_recompiled || words.contains(word));
            return Ok(false);
        }
        // Keep only the statement's own words. Others may come from the schema, which SQLite has loaded meanwhile.
        let sql = prepared.sql();
        let verb = StatementKind::of(sql).verb;
        match verb {
            Verb::Define if prepared.facts().altered_table.is_some() => words.retain(|word| {
                let mut inner = tokens(sql).skip_while(|token| !token.is("("));
                inner.any(|token| token.text.starts_with('"') && unquoted(token.text) == *word)
            }),
            Verb::Other if was_recompiled => {
                let compiles = self.connection.prepare(&to_c_string(sql), false).is_ok();
                words = take_double_quoted_strings();
                words.retain(|_| compiles);
            }
            Verb::Define | Verb::Other | Verb::Pragma | Verb::Vacuum => words.clear(),
        }
        let has_some = !words.is_empty();
        prepared.facts_mut().double_quoted = words;
        let checked = self.check_double_quotes(prepared, statement, run);
        if checked.is_err()
            && run.options.stays_open
            && verb == Verb::Other
            && !prepared.is_read_only()
        {
            // Roll back the whole transaction: the statement has written, and has no savepoint of its own.
            self.roll_back().map_err(RunError::Storage)?;
        }
        checked.map(|()| has_some)
    }
}

fn to_c_string(sql: &str) -> CString {
    CString::new(sql).expect("neither our PRAGMAs nor a compiled statement have a zero byte")
}
