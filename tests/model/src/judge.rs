//! The judge: libSQL on an ordinary file, with a new connection for each transaction.

use std::cell::Cell;
use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use tempfile::TempDir;
// This links the library that rusqlite calls.
use tidemark_libsql as _;
use tidemark_protocol::{PAGE_SIZE, Value};

use crate::{Violation, ensure};

pub(crate) const INTEGRITY_CHECK: &str = "PRAGMA integrity_check";
/// The tables and views whose rows are compared. The tables behind an index depend on timing and chance.
const TABLES: &str = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type <> 'shadow' \
    AND name NOT GLOB '*_shadow' AND (name NOT GLOB 'sqlite_*' OR name = 'sqlite_sequence') ORDER BY name";
const INDEXES: &str =
    "SELECT name FROM sqlite_schema WHERE type = 'index' AND tbl_name GLOB 't?' ORDER BY name";
pub(crate) const SCHEMA: &str = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY name";

/// Has the folder of the judge's files.
#[derive(Debug)]
pub(crate) struct Judge {
    folder: TempDir,
    files: Cell<u64>,
}

/// The pages of a database file. An image shares unchanged pages with the one from which it was made.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Image(Rc<[Rc<[u8]>]>);

/// A connection to a file of its own.
pub(crate) struct Session {
    connection: Connection,
    path: PathBuf,
    first: Image,
}

/// The answer to one statement.
#[derive(Clone, PartialEq, Default)]
pub(crate) struct Rows {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Value>>,
}

impl Judge {
    pub(crate) fn new() -> Self {
        let prefix = format!("tidemark-judge-{}-", std::process::id());
        let folder = TempDir::with_prefix_in(&prefix, "/dev/shm");
        let folder = folder.or_else(|_| TempDir::with_prefix(&prefix));
        Self {
            folder: folder.expect("a temporary folder"),
            files: Cell::new(0),
        }
    }

    pub(crate) fn open(&self, image: &Image) -> Session {
        let number = self.files.replace(self.files.get() + 1);
        let path = self.folder.path().join(number.to_string());
        std::fs::write(&path, image.0.concat()).expect("write the judge's file");
        let connection = Connection::open(&path).expect("open the judge's file");
        for place in [
            DbConfig::SQLITE_DBCONFIG_DQS_DDL,
            DbConfig::SQLITE_DBCONFIG_DQS_DML,
        ] {
            let refused = connection.set_db_config(place, false);
            refused.expect("refuse double-quoted strings, as a new database does");
        }
        // A file whose schema cannot be read fails here, and again in its first statement.
        let _ = connection.execute_batch("PRAGMA journal_mode = MEMORY; PRAGMA synchronous = OFF");
        Session {
            connection,
            path,
            first: image.clone(),
        }
    }

    /// Fails unless both images have the same schema and rows.
    pub(crate) fn compare(&self, found: &Image, expected: &Image) -> Result<(), Violation> {
        self.compare_by(SCHEMA, found, expected)
    }

    /// Like [`Self::compare`], for a database that was loaded from an export. That spells some definitions differently.
    pub(crate) fn compare_export(&self, found: &Image, expected: &Image) -> Result<(), Violation> {
        let names = "SELECT type, name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' AND tbl_name NOT GLOB '*_shadow'";
        self.compare_by(names, found, expected)
    }

    fn compare_by(&self, schema: &str, found: &Image, expected: &Image) -> Result<(), Violation> {
        if found == expected {
            return Ok(());
        }
        let (found, expected) = (self.open(found), self.open(expected));
        let tables = expected.names(TABLES);
        let tables = tables
            .iter()
            .filter(|it| *it != "sqlite_sequence" || schema == SCHEMA);
        let rows = tables.map(|table| all_rows(table));
        for sql in [schema.to_owned(), INTEGRITY_CHECK.to_owned()]
            .into_iter()
            .chain(rows)
        {
            let [found, expected] = [&found, &expected].map(|it| it.run(&sql).map(Rows::sorted));
            ensure!(
                found == expected,
                "{sql} gives {found:?}, and the judge {expected:?}"
            );
        }
        Ok(())
    }
}

impl Image {
    /// Takes a file that a node has written, and makes it use a rollback journal.
    pub(crate) fn of_file(mut bytes: Vec<u8>) -> Self {
        if let Some(versions) = bytes.get_mut(18..20) {
            versions.fill(1);
        }
        Self(bytes.chunks(PAGE_SIZE).map(Rc::from).collect())
    }

    /// Returns the size without the free pages, whose number is in the file's header.
    pub(crate) fn used_bytes(&self) -> u64 {
        let free = self.0.first().and_then(|page| page[36..].first_chunk());
        let free = free.map_or(0, |bytes| u32::from_be_bytes(*bytes));
        (self.0.len() as u64 - u64::from(free)) * PAGE_SIZE as u64
    }
}

impl Session {
    /// Runs one statement. An error is libSQL's message.
    pub(crate) fn run(&self, sql: &str) -> Result<Rows, String> {
        let run = || {
            let mut statement = self.connection.prepare(sql)?;
            let columns = Vec::from_iter(statement.column_names().map(str::to_owned));
            let (mut found, mut rows) = (statement.query([])?, Vec::new());
            while let Some(row) = found.next()? {
                let values = (0..columns.len()).map(|index| row.get_ref(index).map(value));
                rows.push(values.collect::<Result<_, _>>()?);
            }
            Ok(Rows { columns, rows })
        };
        run().map_err(message)
    }

    /// Runs any number of statements.
    pub(crate) fn run_script(&self, sql: &str) -> Result<(), String> {
        self.connection.execute_batch(sql).map_err(message)
    }

    /// Returns the first column of a query that cannot fail.
    pub(crate) fn names(&self, sql: &str) -> Vec<String> {
        let found = self
            .run(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
        let name = |row: Vec<Value>| match row.into_iter().next() {
            Some(Value::Text(text)) => text,
            other => panic!("{sql} gives {other:?}"),
        };
        found.rows.into_iter().map(name).collect()
    }

    /// Returns queries that show all that clients can see of the database, with their answers.
    pub(crate) fn inspect(&self) -> Vec<(String, Rows)> {
        let whole = [
            SCHEMA,
            INTEGRITY_CHECK,
            "PRAGMA foreign_key_check",
            "PRAGMA user_version",
            "SELECT * FROM f_config ORDER BY k",
            "SELECT * FROM sqlite_stat1 WHERE tbl GLOB 't?' OR tbl = 's' ORDER BY 1, 2",
        ];
        let mut queries = Vec::from(whole.map(str::to_owned));
        for table in self.names(TABLES) {
            queries.push(all_rows(&table));
            let pragmas = ["table_xinfo", "index_list", "foreign_key_list"];
            queries.extend(pragmas.map(|pragma| format!("PRAGMA {pragma}({table})")));
        }
        let indexes = self.names(INDEXES).into_iter();
        queries.extend(indexes.map(|index| format!("PRAGMA index_xinfo({index})")));
        // A view may have lost its table, for example.
        let answered = |sql: String| self.run(&sql).ok().map(|rows| (sql, rows));
        queries.into_iter().filter_map(answered).collect()
    }

    /// Returns the committed content of the file.
    pub(crate) fn image(&self) -> Image {
        let bytes = std::fs::read(&self.path).expect("read the judge's file");
        let page = |(at, page): (usize, &[u8])| match self.first.0.get(at) {
            Some(same) if **same == *page => Rc::clone(same),
            Some(_) | None => Rc::from(page),
        };
        Image(bytes.chunks(PAGE_SIZE).enumerate().map(page).collect())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The folder is removed in the end anyway.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Rows {
    pub(crate) fn sorted(mut self) -> Self {
        self.rows.sort_by_cached_key(|row| format!("{row:?}"));
        self
    }
}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cell = |value: &Value| match value {
            Value::Null => "NULL".to_owned(),
            Value::Integer(number) => number.to_string(),
            Value::Real(number) => format!("{number:?}"),
            Value::Text(text) => format!("'{text:.150}'"),
            Value::Blob(bytes) => format!("{} bytes", bytes.len()),
        };
        let row = |row: &Vec<Value>| Vec::from_iter(row.iter().map(cell)).join(", ");
        let rows = Vec::from_iter(self.rows.iter().map(row)).join("; ");
        write!(f, "({}) [{rows:.2000}]", self.columns.join(", "))
    }
}

/// Returns the query that reads a table's rows in the order in which they are stored, whatever the statistics say.
fn all_rows(table: &str) -> String {
    match table {
        // This table is too large to be sent so often.
        "s" => "SELECT count(*), sum(a * id), sum(b * id) FROM s".to_owned(),
        _ => format!("SELECT * FROM {table} NOT INDEXED"),
    }
}

fn value(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(integer) => Value::Integer(integer),
        ValueRef::Real(real) => Value::Real(real),
        ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    }
}

fn message(error: rusqlite::Error) -> String {
    // rusqlite would add the statement and an offset to libSQL's message.
    if let rusqlite::Error::SqlInputError { msg, .. } = error {
        return msg;
    }
    error.to_string()
}
