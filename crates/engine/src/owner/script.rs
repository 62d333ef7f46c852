//! Runs files of SQL under [`Rules::Script`]. It supports statements that SQLite dumps use but ordinary requests may not, and adds
//! line numbers to errors.
//!
//! A dump inserts a virtual table directly into `sqlite_schema`, and creates its shadow tables as ordinary tables:
//!
//! ```text
//! PRAGMA writable_schema=ON;
//! INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','t','t',0,'CREATE VIRTUAL TABLE t USING …');
//! CREATE TABLE IF NOT EXISTS 't_data'(…); INSERT INTO t_data VALUES(…); …
//! PRAGMA writable_schema=OFF;
//! ```
//!
//! Since SQLite 3.51 a dump also creates `sqlite_sequence`, the table of AUTOINCREMENT's counters, which other SQL may not
//! create.
//!
//! Imported SQL is not trusted to write `sqlite_schema`. So those INSERTs are removed from the text, and [`virtual_tables`] validates
//! and creates the virtual tables after all other statements have run.

mod computed;
mod fts5;
mod statements;
mod stored_results;
mod virtual_tables;

use std::ffi::CStr;
use std::io;
use std::ops::Range;

use tidemark_protocol::dump::{FIRST_LINE, TRANSACTION_BEGIN};
use tidemark_protocol::failure_texts::with_location;
use tidemark_protocol::sql::{tokens, unquoted};
use tidemark_protocol::{Right, Rights, Rules, Statement};

use self::statements::{Located, Statements, locate};
use self::virtual_tables::VirtualTable;
use crate::error::EngineError;
use crate::ffi::{Connection, MappedText, blank_out};
use crate::files::sql_file::SqlFile;
use crate::sql::run_control::Control;
use crate::sql::{DoubleQuotes, RunError, Sql, Texts, Work, engine_error};

/// The prefix of a dump's inserts into the schema table. Searching for it is cheap.
const SCHEMA_INSERT: &str = "INSERT INTO sqlite_";

/// The statement with which a dump creates `sqlite_sequence`, the table of AUTOINCREMENT counters.
const SEQUENCE_SQL: &str = "CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq)";
/// Creates `sqlite_sequence` indirectly: SQLite adds it with the first AUTOINCREMENT table, and never drops it.
const CREATE_SEQUENCE: [&CStr; 2] = [
    c"CREATE TABLE \"tidemark: numbers\"(n INTEGER PRIMARY KEY AUTOINCREMENT)",
    c"DROP TABLE \"tidemark: numbers\"",
];

/// A statement that does nothing: SQLite ignores a PRAGMA that it does not know.
const NO_OP: &str = "PRAGMA none";

/// How many characters of a failed statement the error message shows.
const EXCERPT_CHARS_MAX: usize = 80;

/// The SQL of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Input<'s> {
    Statements(&'s [Statement]),
    File(&'s SqlFile),
}

impl<'s> Input<'s> {
    fn texts(self) -> Texts<'s> {
        match self {
            Self::Statements(statements) => Texts::of(statements),
            Self::File(file) => Texts::of_file(file.text()),
        }
    }
}

/// The statements of a request, as they are to be run.
#[derive(Debug)]
pub(super) struct Script<'s> {
    rules: Rules,
    /// The original SQL.
    given: Input<'s>,
    /// The SQL to run instead, if inserts into the schema table were removed.
    without: Option<Rewritten>,
    tables: Vec<VirtualTable>,
    has_sequence: bool,
}

#[derive(Debug)]
enum Rewritten {
    Statements(Vec<Statement>),
    File(MappedText),
}

impl<'s> Script<'s> {
    pub(super) fn new(rules: Rules, given: Input<'s>) -> io::Result<Self> {
        let mut script = Self {
            rules,
            given,
            without: None,
            tables: Vec::new(),
            has_sequence: false,
        };
        if rules == Rules::Script {
            for (index, text) in given.texts().enumerate() {
                if text.sql.contains(SCHEMA_INSERT) || text.sql.contains(SEQUENCE_SQL) {
                    script.remove_schema_inserts(index, text.sql)?;
                }
            }
        }
        Ok(script)
    }

    /// Replaces the schema inserts in one SQL string with no-ops, so that all other statements keep their offset and index.
    fn remove_schema_inserts(&mut self, index: usize, sql: &str) -> io::Result<()> {
        let mut rows: Vec<Range<usize>> = Vec::new();
        let earlier = self.given.texts().take(index);
        let earlier: usize = earlier.map(|text| Statements::new(text.sql).count()).sum();
        for (number, (start, statement)) in (earlier..).zip(Statements::new(sql)) {
            let range = start..start + statement.len();
            if statement == SEQUENCE_SQL {
                self.has_sequence = true;
                rows.push(range);
                continue;
            }
            let Some((name, made_by)) = row_of_virtual_table(statement) else {
                continue;
            };
            self.tables.push(VirtualTable {
                name,
                sql: made_by,
                text: index,
                statement: number,
            });
            rows.push(range);
        }
        if rows.is_empty() {
            return Ok(());
        }
        match self.given {
            Input::File(file) => self.without = Some(Rewritten::File(file.without(rows, NO_OP)?)),
            Input::Statements(given) => {
                let without = self
                    .without
                    .get_or_insert_with(|| Rewritten::Statements(given.to_vec()));
                let Rewritten::Statements(statements) = without else {
                    unreachable!("made of the same");
                };
                let mut text = std::mem::take(&mut statements[index].sql).into_bytes();
                for row in rows {
                    blank_out(&mut text[row], NO_OP);
                }
                let text = String::from_utf8(text);
                statements[index].sql = text.expect("whole statements were replaced");
            }
        }
        Ok(())
    }

    pub(super) fn texts(&self) -> Texts<'_> {
        match &self.without {
            None => self.given.texts(),
            Some(Rewritten::Statements(statements)) => Texts::of(statements),
            Some(Rewritten::File(text)) => Texts::of_file(text.text()),
        }
    }

    /// Returns the last rowid of `sqlite_schema` before a script. A new database gets its setting for double quotes here, if no
    /// statement will make its first table.
    pub(super) fn begin(&self, sql: &mut Sql) -> Result<Option<i64>, EngineError> {
        if self.without.is_some() && sql.is_new()? {
            sql.store_double_quotes(DoubleQuotes::Refused)?;
        }
        if self.rules != Rules::Script {
            return Ok(None);
        }
        let last_object = sql.last_object()?;
        if last_object == 0 && self.texts().next().is_some_and(|it| is_dump(it.sql)) {
            sql.begin_work(Work::Dump);
        }
        Ok(Some(last_object))
    }

    /// Creates `sqlite_sequence` if the dump does. Call this before running any statement.
    pub(super) fn create_sequence_table(
        &self,
        connection: &Connection,
        rights: Rights,
    ) -> Result<(), RunError> {
        if !self.has_sequence {
            return Ok(());
        }
        let right = Right::Schema;
        if !rights.has(right) {
            return Err(RunError::Forbidden { right });
        }
        for sql in CREATE_SEQUENCE {
            let made = connection.run_internal(sql);
            let doing = "make the table of AUTOINCREMENT's numbers in";
            made.map_err(|code| RunError::Storage(engine_error(connection, code, doing)))?;
        }
        Ok(())
    }

    /// Creates the virtual tables whose schema inserts were removed. Call this after all other statements have run.
    pub(super) fn create_virtual_tables(
        &self,
        connection: &Connection,
        rights: Rights,
        control: &Control,
    ) -> Result<(), RunError> {
        if self.tables.is_empty() {
            return Ok(());
        }
        let right = Right::Schema;
        if !rights.has(right) {
            return Err(RunError::Forbidden { right });
        }
        connection.bound(control.deadline, control.steps_max);
        let made = virtual_tables::make(connection, &self.tables);
        connection.clear_limits();
        made
    }

    /// Returns the text of an import that is one of our exports.
    pub(super) fn export(&self) -> Option<&str> {
        let mut texts = self.texts().map(|text| text.sql);
        texts.find(|sql| self.rules == Rules::Script && stored_results::is_export(sql))
    }

    /// Checks that a dump's data fits this database's results of SQL functions. Call this once the virtual tables exist.
    pub(super) fn check_stored_results(
        &self,
        connection: &Connection,
        control: &Control,
    ) -> Result<(), RunError> {
        let export = self.export();
        if export.is_none() && self.tables.is_empty() {
            return Ok(());
        }
        let _account = connection.open_account();
        connection.bound(control.deadline, control.steps_max);
        let checked = stored_results::check(connection, export, &self.tables);
        connection.clear_limits();
        checked
    }

    /// Adds the failed statement's number, line and beginning to a script's error message.
    pub(super) fn locate(&self, mut error: RunError) -> RunError {
        if let RunError::Sql(error) = &mut error
            && self.rules == Rules::Script
            && error.text.is_some()
            && let Some(Located { line, statement }) = locate(self.given.texts(), error.statement)
        {
            let shown = statement.chars().take(EXCERPT_CHARS_MAX);
            let shown: String = shown
                .map(|one| if one.is_control() { ' ' } else { one })
                .collect();
            let more = if shown.len() < statement.len() {
                "…"
            } else {
                ""
            };
            let number = error.statement + 1;
            error.message = with_location(&error.message, number, line, &(shown + more));
        }
        error
    }
}

/// Whether a file begins like a dump of sqlite3, or like an export of ours or of D1. `tidemark import`
/// may turn foreign keys off before an export.
fn is_dump(sql: &str) -> bool {
    let begins_with = |head: &str| tokens(head).zip(tokens(sql)).all(|(a, b)| a.text == b.text);
    let keys_off = format!("PRAGMA foreign_keys=OFF;{FIRST_LINE}");
    [TRANSACTION_BEGIN, FIRST_LINE, &keys_off]
        .into_iter()
        .any(begins_with)
}

/// Parses a dump's schema insert for a virtual table. Returns the table's name and its CREATE statement.
fn row_of_virtual_table(statement: &str) -> Option<(String, String)> {
    /// The expected tokens. An empty string matches any token.
    const FORM: [&str; 26] = [
        "INSERT", "INTO", "", "(", "type", ",", "name", ",", "tbl_name", ",", "rootpage", ",",
        "sql", ")", "VALUES", "(", "'table'", ",", "", ",", "", ",", "0", ",", "", ")",
    ];
    if !statement.starts_with(SCHEMA_INSERT) {
        return None;
    }
    let found: Vec<&str> = tokens(statement)
        .map(|token| token.text)
        .take(FORM.len() + 1)
        .collect();
    let is_row = found.len() == FORM.len()
        && found
            .iter()
            .zip(FORM)
            .all(|(found, known)| known.is_empty() || *found == known);
    if !is_row || !["sqlite_schema", "sqlite_master"].contains(&found[2]) {
        return None;
    }
    let (name, table, made_by) = (found[18], found[20], found[24]);
    let are_texts = name.starts_with('\'') && made_by.starts_with('\'');
    (are_texts && name == table)
        .then(|| (unquoted(name).into_owned(), unquoted(made_by).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(sql: &str) -> Vec<Statement> {
        vec![Statement {
            sql: sql.to_owned(),
            params: Vec::new(),
        }]
    }

    fn taken(rules: Rules, statements: &[Statement]) -> Script<'_> {
        Script::new(rules, Input::Statements(statements)).expect("nothing is read")
    }

    #[test]
    fn a_file_is_run_like_its_text() {
        let row = "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','t','t',0,'CREATE VIRTUAL TABLE t USING fts5(x)')";
        let sql = format!("\u{feff}PRAGMA foreign_keys=OFF;\n{row};\nSELECT 'é';");
        let mut file = tempfile::tempfile().expect("a file");
        std::io::Write::write_all(&mut file, sql.as_bytes()).expect("written");
        let file =
            SqlFile::open(std::sync::Arc::new(tidemark_host::DiskFile::from(file))).expect("text");
        let by_file = Script::new(Rules::Script, Input::File(&file)).expect("read");
        let statements = texts(&sql);
        let by_text = taken(Rules::Script, &statements);
        let run = |script: &Script<'_>| script.texts().next().expect("a text").sql.to_owned();
        assert_eq!(run(&by_file), run(&by_text));
        assert!(!run(&by_file).contains("VIRTUAL"));
        assert_eq!(by_file.tables, by_text.tables);
        assert_eq!(file.text(), sql, "the file is as it was");
    }

    #[test]
    fn a_row_of_a_virtual_table_is_taken_out_and_nothing_else() {
        let row = "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\nVALUES('table','a''b','a''b',0,'CREATE VIRTUAL TABLE \"a''b\" USING fts5(x)');";
        let sql = format!("SELECT '{}';\n{row}SELECT 2;", row.replace('\'', "''"));
        let statements = texts(&sql);
        let script = taken(Rules::Script, &statements);
        let table = &script.tables[0];
        assert_eq!(script.tables.len(), 1);
        assert_eq!((table.name.as_str(), table.statement), ("a'b", 1));
        assert_eq!(table.sql, "CREATE VIRTUAL TABLE \"a'b\" USING fts5(x)");
        let left = script.texts().next().expect("a text").sql;
        assert_eq!(left.len(), sql.len());
        assert_eq!(left.lines().count(), sql.lines().count());
        let words: Vec<&str> = left[sql.find(";\n").expect("an end") + 1..]
            .split_whitespace()
            .collect();
        assert_eq!(words.join(" "), "PRAGMA none ;SELECT 2;");

        for other in [
            row.replace("'table'", "'view'"),
            row.replace(",0,", ",5,"),
            row.replace("VALUES('table','a''b'", "VALUES('table','c'"),
            row.replace("sqlite_schema", "sqlite_sequence"),
            row.replace("');", "'),('table','x','x',0,'');"),
        ] {
            let statements = texts(&other);
            let script = taken(Rules::Script, &statements);
            assert!(script.tables.is_empty(), "{other}");
            assert_eq!(script.texts().next().expect("a text").sql, other);
        }
        let request = taken(Rules::Request, &statements);
        assert!(request.tables.is_empty());
    }
}
