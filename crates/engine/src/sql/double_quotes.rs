//! Refuses an unknown `"column"`, which SQLite would take for a string.
//!
//! `PRAGMA double_quoted_strings` is stored in the database header, so it is replicated and restored with the data. SQLite's own option
//! is per connection, and cannot follow each snapshot's header, so it stays on. Instead the engine collects such strings while
//! compiling a statement. If there are any, it reads the setting and may refuse the statement.

use std::ffi::CString;

use tidemark_protocol::Rules;
use tidemark_protocol::connection_state::FOREIGN_KEYS;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::failure_texts::DOUBLE_QUOTES_ADVICE;
use tidemark_protocol::sql::{Verb, head, tokens, unquoted};

use super::errors::error_with_code;
use super::purpose::creates_table_from_select;
use super::run::Run;
use super::{RunError, Sql, engine_error};
use crate::error::EngineError;
use crate::ffi::{Code, Prepared, take_double_quoted_strings, with_writable_schema};

/// Whether a row of the schema has double-quoted strings, which that function puts into single quotes. A definition that does not
/// compile is an error, but is passed over with a writable schema.
const HAS_STRINGS: &str = "sql <> sqlite_rename_quotefix('main', sql)";

/// The setting, as the value of the header's default cache size field. That field is free: clients cannot set it, nodes ignore it,
/// and `VACUUM` keeps it. Other programs see a harmless cache size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DoubleQuotes {
    /// The database got its schema before 0.6.0, or is a plain file. It allows them, except in a transaction that changes the schema.
    Unset = 0,
    Refused = 2001,
    Allowed = 2002,
    /// They are refused, except for those that an import has brought in views and triggers. Each has a [`mark`] there.
    Imported = 2003,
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
    /// `PRAGMA check_double_quotes` has run, so they are refused until the transaction itself allows them.
    Migration,
    /// The transaction brings back tables that the database has had.
    Revert,
}

impl Sql {
    /// Reads the setting. A database that has never had a schema is new, and stores [`DoubleQuotes::Refused`] with its first.
    pub(super) fn double_quotes(&self) -> Result<DoubleQuotes, EngineError> {
        let stored = self.internal_integer("PRAGMA main.default_cache_size")?;
        let all = [
            DoubleQuotes::Refused,
            DoubleQuotes::Allowed,
            DoubleQuotes::Imported,
        ];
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

    /// Whether the running request is an import, whose schema means what it does in SQLite.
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
        if is_definition && (self.work == Work::Revert || self.is_import()) {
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
        let mut words = facts.double_quoted.clone();
        if is_definition && (is_migration || setting == DoubleQuotes::Imported) {
            words.extend(self.strings_in_definition(prepared.sql()));
        }
        let mut stored = Vec::new();
        if !setting.allows() && head.verb == Verb::Alter && requotes_schema(prepared.sql()) {
            stored = self.strings_of(&format!(
                "SELECT max({HAS_STRINGS}) FROM main.sqlite_schema WHERE type IN ('view', 'trigger') AND instr(sql, '\"')"
            ));
            stored.retain(|it| setting == DoubleQuotes::Refused || !self.was_imported(it));
        }
        let mut words = words.iter();
        let is_own = |word: &str| has_word(prepared.sql(), word);
        let refused = match setting {
            DoubleQuotes::Refused => words.next(),
            DoubleQuotes::Unset | DoubleQuotes::Allowed if !is_migration => None,
            // The strings in the database's views and triggers are not the statement's.
            DoubleQuotes::Unset | DoubleQuotes::Allowed => words.find(|it| is_own(it)),
            DoubleQuotes::Imported => words.find(|it| is_own(it) || !self.was_imported(it)),
        };
        let Some(word) = refused.or(stored.first()) else {
            return Ok(());
        };
        let remedy = match self.work {
            Work::Migration => "begin the migration with",
            _ if is_definition => "import the SQL as a file, or run",
            Work::Ordinary | Work::SchemaChange | Work::Revert => "run",
        };
        // The message begins like SQLite's own.
        let message = format!(
            "no such column: \"{word}\" - should this be a string literal in single-quotes? If it is meant as a column, correct the \
             name, or add the column first. If you mean the text '{word}', write that.{DOUBLE_QUOTES_ADVICE}\
             {remedy} PRAGMA double_quoted_strings = ON"
        );
        Err(error_with_code(message, Code(Code::ERROR), statement))
    }

    /// Whether an imported view or trigger has this string, and no other may take the word for one. In doubt it is refused.
    fn was_imported(&self, word: &str) -> bool {
        let (mark, name) = (mark(word), quoted(word).replace('\'', "''"));
        let is_only_marked = format!(
            "SELECT max(instr(sql, '{mark}')) AND NOT max(iif(instr(sql, '{mark}') OR NOT instr(sql, '{name}'), 0, {HAS_STRINGS})) \
             FROM main.sqlite_schema WHERE type IN ('view', 'trigger')"
        );
        let found =
            (self.connection).with_internal_functions(|| self.internal_integer(&is_only_marked));
        take_double_quoted_strings();
        matches!(found, Ok(1))
    }

    /// Returns the strings of a new view or trigger, which SQLite compiles only when it is used. One that does not compile yet has none.
    fn strings_in_definition(&self, sql: &str) -> Vec<String> {
        let sql = sql.replace('\'', "''");
        self.strings_of(&format!(
            "SELECT {HAS_STRINGS} FROM (SELECT '{sql}' AS sql)"
        ))
    }

    /// Runs a query for [`HAS_STRINGS`], and returns the strings that it has met.
    fn strings_of(&self, query: &str) -> Vec<String> {
        take_double_quoted_strings();
        let found = (self.connection).with_internal_functions(|| self.internal_integer(query));
        let words = take_double_quoted_strings();
        if matches!(found, Ok(1)) {
            words
        } else {
            Vec::new()
        }
    }

    /// Returns a view or trigger for an export. A name that this database refuses gets backticks, or an import would allow it as a string.
    pub(crate) fn keeping_names(&self, definition: &str) -> String {
        let mut kept = definition.to_owned();
        if definition.contains('"') && self.double_quotes().is_ok_and(|it| !it.allows()) {
            let mut names = self.strings_in_definition(definition);
            names.retain(|it| !definition.contains(&mark(it)));
            for token in Vec::from_iter(tokens(definition)).into_iter().rev() {
                if let Some(name) = names.iter().find(|it| token.text == quoted(it)) {
                    kept.replace_range(
                        token.start..token.end(),
                        &format!("`{}`", name.replace('`', "``")),
                    );
                }
            }
        }
        kept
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
        let sql = prepared.sql();
        let inner = tokens(sql).find(|token| token.is("("));
        words.retain(|word| inner.is_some_and(|it| has_word(&sql[it.end()..], word)));
        if words.is_empty() {
            return Ok(());
        }
        prepared.facts_mut().double_quoted = words;
        self.check_double_quotes(prepared, statement, run)
    }

    /// Returns the last rowid of `sqlite_schema`.
    pub(crate) fn last_object(&self) -> Result<i64, EngineError> {
        self.internal_integer("SELECT max(rowid) FROM main.sqlite_schema")
    }

    /// Keeps the views and triggers working that an import has made after `last_object`. SQLite compiles them anew for each statement
    /// that uses them, and their strings would be refused then.
    pub(crate) fn admit_imported_strings(&self, last_object: i64) -> Result<(), EngineError> {
        let next = |after: i64, condition: &str| {
            self.internal_integer(&format!(
                "SELECT (SELECT rowid FROM main.sqlite_schema WHERE rowid > {after} AND type IN ('view', 'trigger') \
                 AND instr(sql, '\"') AND {condition} ORDER BY rowid)"
            ))
        };
        if !self.is_import() || next(last_object, "1")? == 0 || self.double_quotes()?.allows() {
            return Ok(());
        }
        let connection = &self.connection;
        let failed = |code| engine_error(connection, code, "import a view into");
        let _account = connection.open_account();
        let mark_all = || -> Result<i64, EngineError> {
            let mut last = last_object;
            loop {
                take_double_quoted_strings();
                match connection.with_internal_functions(|| next(last, HAS_STRINGS))? {
                    0 => return Ok(last),
                    found => last = found,
                }
                let marks =
                    String::from_iter(take_double_quoted_strings().iter().map(|it| mark(it)));
                let update = format!(
                    "UPDATE main.sqlite_schema SET sql = substr(sql, 1, length(type) + 8) || '{marks}' || substr(sql, length(type) + 9) \
                     WHERE rowid = {last}"
                );
                connection
                    .run_internal(&to_c_string(&update))
                    .map_err(failed)?;
            }
        };
        match with_writable_schema(connection, mark_all).map_err(failed)?? == last_object {
            true => Ok(()),
            false => self.store_double_quotes(DoubleQuotes::Imported),
        }
    }
}

/// Returns the comment that stands for an imported string, before the name of its view or trigger. SQLite stores no comment in that
/// place, so an export does not carry the mark to another database.
fn mark(word: &str) -> String {
    let digits = String::from_iter(word.bytes().map(|it| format!("{it:02x}")));
    format!("/* string {digits} */ ")
}

/// Whether an `ALTER TABLE` renames or drops a column. SQLite first puts each unknown name of a view or trigger into single quotes.
fn requotes_schema(sql: &str) -> bool {
    let mut pairs = tokens(sql).zip(tokens(sql).skip(1));
    pairs.any(|(verb, next)| verb.is_any(&["RENAME", "DROP"]) && !next.is("TO"))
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
