//! Refuses an unknown `"column"`, which SQLite would take for a string.
//!
//! `PRAGMA double_quoted_strings` is stored in the database header, so it is replicated and restored with the data. SQLite's own option
//! is per connection, and cannot follow each snapshot's header, so it stays on. Instead the engine collects such strings while
//! compiling a statement. If there are any, it reads the setting and may refuse the statement.

mod definitions;
mod imported;

use std::ffi::CString;

use tidemark_protocol::Rules;
use tidemark_protocol::connection_state::FOREIGN_KEYS;
use tidemark_protocol::failure_texts::DOUBLE_QUOTES_ADVICE;
use tidemark_protocol::sql::{Verb, head, tokens, unquoted};

use self::definitions::{quoted_definitions, strings_in, strings_of};
use super::errors::{error_with_code, failure};
use super::purpose::creates_table_from_select;
use super::run::Run;
use super::{RunError, Sql, engine_error};
use crate::error::EngineError;
use crate::ffi::{Code, Prepared, take_double_quoted_strings, with_writable_schema};

/// The setting, as the value of the header's default cache size field. That field is free: clients cannot set it, nodes ignore it,
/// and `VACUUM` keeps it. Other programs see a harmless cache size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DoubleQuotes {
    /// The database got its schema before 0.6.0, or is a plain file. It allows them, except in a transaction that changes the schema.
    Unset = 0,
    Refused = 2001,
    Allowed = 2002,
}

impl DoubleQuotes {
    /// Whether an ordinary statement may have them.
    pub(super) fn allows(self) -> bool {
        matches!(self, Self::Unset | Self::Allowed)
    }
}

/// What a transaction is, as far as that decides about its double-quoted strings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Work {
    #[default]
    Ordinary,
    SchemaChange,
    /// The transaction loads a dump into an empty database. A `DROP` or `ALTER` shows that it is none.
    Dump,
    /// `PRAGMA check_double_quotes` has run, so they are refused until the transaction itself allows them.
    Migration,
    /// The transaction brings back tables that the database has had.
    Revert,
}

impl Sql {
    /// Reads the setting. A database that has never had a schema is new, and stores [`DoubleQuotes::Refused`] with its first.
    pub(super) fn double_quotes(&self) -> Result<DoubleQuotes, EngineError> {
        let stored = self.internal_integer("PRAGMA main.default_cache_size")?;
        let all = [DoubleQuotes::Refused, DoubleQuotes::Allowed];
        Ok(match all.into_iter().find(|it| *it as i64 == stored) {
            Some(setting) => setting,
            None if self.is_new()? => DoubleQuotes::Refused,
            None => DoubleQuotes::Unset,
        })
    }

    pub(crate) fn is_new(&self) -> Result<bool, EngineError> {
        Ok(self.internal_integer("PRAGMA main.schema_version")? == 0)
    }

    pub(crate) fn begin_work(&mut self, work: Work) {
        self.work = self.work.max(work);
    }

    /// Returns the statement that changes the setting. Call [`Sql::bump_schema_version`] when it has run.
    pub(super) fn prepare_double_quotes_change(
        &self,
        setting: DoubleQuotes,
    ) -> Result<Prepared, EngineError> {
        self.read_schema();
        let cache = self.internal_integer("PRAGMA main.cache_size")?;
        let set = format!("PRAGMA main.default_cache_size={}", setting as i64);
        let mut prepared = self.substitute(&to_c_string(&set))?;
        // Restore the connection's cache size, which compiling that PRAGMA has changed.
        self.internal_integer(&format!("PRAGMA main.cache_size={cache}"))?;
        let facts = prepared.facts_mut();
        (facts.schema, facts.sets_double_quotes) = (true, true);
        Ok(prepared)
    }

    /// Stores the setting, in a transaction that changes the schema anyway.
    pub(crate) fn store_double_quotes(&self, setting: DoubleQuotes) -> Result<(), EngineError> {
        let mut prepared = self.prepare_double_quotes_change(setting)?;
        let stored = self.connection.internally(|| prepared.run_to_end());
        stored.map_err(|code| engine_error(&self.connection, code, "change a setting"))
    }

    /// Gives the schema a new version, so that watched queries run again.
    pub(super) fn bump_schema_version(&self) -> Result<(), EngineError> {
        with_writable_schema(&self.connection, || ())
            .map_err(|code| engine_error(&self.connection, code, "change a setting"))
    }

    fn internal_integer(&self, sql: &str) -> Result<i64, EngineError> {
        let connection = &self.connection;
        let read = connection.internally(|| {
            let mut prepared = connection.prepare_internal(&to_c_string(sql))?;
            prepared.step().map(|_| prepared.integer(0))
        });
        read.map_err(|code| engine_error(connection, code, "read a setting"))
    }

    fn is_import(&self) -> bool {
        let policy = self.connection.policy();
        policy.rules == Rules::Script && !policy.is_connected && self.work != Work::Migration
    }

    /// Fails if the statement has a double-quoted string that the database or the transaction refuses.
    pub(super) fn check_double_quotes(
        &self,
        prepared: &Prepared,
        statement: usize,
        run: &mut Run<'_>,
    ) -> Result<(), RunError> {
        let facts = prepared.facts();
        let may_hide_some =
            facts.schema && (facts.altered_table.is_some() || prepared.sql().contains('"'));
        if facts.double_quoted.is_empty() && !may_hide_some {
            return Ok(());
        }
        let head = head(prepared.sql());
        let is_definition = head.verb == Verb::Create && !creates_table_from_select(head);
        let is_restored = matches!(self.work, Work::Dump | Work::Revert);
        if is_definition && (is_restored || (self.is_import() && decides_no_row(prepared.sql()))) {
            return Ok(());
        }
        let setting = match run.double_quotes {
            Some(setting) => setting,
            None => *(run.double_quotes).insert(self.double_quotes().map_err(RunError::Storage)?),
        };
        // A tool that rebuilds a table by separate calls has turned foreign keys off first.
        let is_rebuild = run.lost_pragma.is_some() || self.settings.contains_key(FOREIGN_KEYS);
        let is_migration = self.work == Work::Migration
            || (setting == DoubleQuotes::Unset
                && (facts.schema
                    || self.work != Work::Ordinary
                    || (is_rebuild && is_copy(prepared.sql()))));
        let connection = &self.connection;
        let failed = |code| failure(connection, code, None, statement, "look at views");
        let mut words = facts.double_quoted.clone();
        if is_definition && is_migration {
            // A view or trigger that does not compile yet is checked when it is used.
            let strings = strings_of(connection, prepared.sql()).map_err(failed)?;
            words.extend(strings.unwrap_or_default());
        }
        // The strings in the database's views and triggers are not the statement's own.
        let own = || words.iter().find(|it| has_word(prepared.sql(), it));
        let refused = match setting {
            DoubleQuotes::Refused => words.first(),
            DoubleQuotes::Unset | DoubleQuotes::Allowed => is_migration.then(own).flatten(),
        };
        let mut refused = refused.map(|word| (word.clone(), String::new()));
        if refused.is_none() && !setting.allows() && facts.requotes_schema {
            refused = self.find_unknown_name().map_err(failed)?;
        }
        let Some((word, place)) = refused else {
            return Ok(());
        };
        let remedy = match self.work {
            Work::Migration => "begin the migration with",
            Work::Ordinary | Work::SchemaChange | Work::Dump | Work::Revert => "run",
        };
        // The message begins like SQLite's own.
        let message = format!(
            "no such column: \"{word}\"{place} - should this be a string literal in single-quotes? If it is meant as a column, correct the \
             name, or add the column first. If you mean the text '{word}', write that.{DOUBLE_QUOTES_ADVICE}\
             {remedy} PRAGMA double_quoted_strings = ON"
        );
        Err(error_with_code(message, Code(Code::ERROR), statement))
    }

    /// Returns a refused string of a stored view or trigger, and the words that say where it is.
    /// SQLite itself refuses to alter a column while one of them does not compile.
    fn find_unknown_name(&self) -> Result<Option<(String, String)>, Code> {
        let connection = &self.connection;
        for database in ["main"]
            .into_iter()
            .chain(self.has_temporary.then_some("temp"))
        {
            for definition in quoted_definitions(connection, database)? {
                let words = strings_in(connection, database, &definition.sql)?.unwrap_or_default();
                if let Some(word) = words.first() {
                    return Ok(Some((word.clone(), format!(" in {}", definition.title))));
                }
            }
        }
        Ok(None)
    }

    /// Repeats the check of a statement after an `ALTER TABLE` has run, because SQLite parses an added column's expressions only then.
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
        let sql = prepared.sql();
        let inner = tokens(sql).find(|token| token.is("("));
        words.retain(|word| inner.is_some_and(|it| has_word(&sql[it.end()..], word)));
        if words.is_empty() {
            return Ok(());
        }
        prepared.facts_mut().double_quoted = words;
        self.check_double_quotes(prepared, statement, run)
    }
}

/// Whether a `CREATE` makes a table without a generated column, or an index that is not unique.
/// A misspelt name in these changes no value, and lets no `REPLACE` delete another row.
fn decides_no_row(sql: &str) -> bool {
    tokens(sql).nth(1).is_some_and(|kind| {
        kind.is("INDEX")
            || (kind.is("TABLE") && !tokens(sql).any(|it| it.depth == 1 && it.is("AS")))
    })
}

/// Whether a statement inserts the rows of a query.
fn is_copy(sql: &str) -> bool {
    head(sql).verb == Verb::Insert && tokens(sql).any(|it| it.depth == 0 && it.is("SELECT"))
}

fn has_word(sql: &str, word: &str) -> bool {
    tokens(sql).any(|token| token.text.starts_with('"') && unquoted(token.text) == word)
}

fn to_c_string(sql: &str) -> CString {
    CString::new(sql).expect("our statements have no zero byte")
}
