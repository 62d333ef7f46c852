//! The oracle: a database file and plain libSQL connections, through rusqlite.

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, params_from_iter};
use tempfile::TempDir;
// This links the library that rusqlite calls.
use tidemark_libsql as _;

use crate::program::{Statement, Value};

const FILE: &str = "oracle.db";

/// The names of SQLite's primary result codes, from 1 on.
const CODES: &str = "ERROR INTERNAL PERM ABORT BUSY LOCKED NOMEM READONLY INTERRUPT IOERR CORRUPT NOTFOUND FULL \
    CANTOPEN PROTOCOL EMPTY SCHEMA TOOBIG CONSTRAINT MISMATCH MISUSE NOLFS AUTH FORMAT RANGE NOTADB";
/// The names of the extended codes of `SQLITE_CONSTRAINT`, from 1 on.
const CONSTRAINTS: &str = "CHECK COMMITHOOK FOREIGNKEY FUNCTION NOTNULL PRIMARYKEY TRIGGER UNIQUE VTAB ROWID PINNED DATATYPE";

/// A database with a connection for each of the two clients.
pub(crate) struct Oracle {
    own: Connection,
    other: Connection,
    directory: TempDir,
}

/// The result of one statement. A path leaves out what it does not report.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Answer {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Value>>,
    /// The rows that the statement itself changed.
    pub(crate) changes: Option<i64>,
    /// The rows that the statement, its triggers and its foreign keys changed.
    pub(crate) changes_in_all: Option<i64>,
    pub(crate) last_rowid: Option<i64>,
}

/// An error of libSQL.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The primary code, such as `SQLITE_CONSTRAINT`.
    pub(crate) code: String,
    /// The extended code of a constraint, such as `SQLITE_CONSTRAINT_UNIQUE`.
    pub(crate) constraint: Option<String>,
    pub(crate) message: String,
}

/// The answers to all statements of a step, or the first error.
pub(crate) type Expected = Result<Vec<Answer>, Failure>;

impl Oracle {
    /// Makes an empty database in WAL mode, as a node's is.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let oracle = Self::open(directory()?)?;
        oracle.other.execute_batch("PRAGMA journal_mode = WAL")?;
        Ok(oracle)
    }

    fn open(directory: TempDir) -> anyhow::Result<Self> {
        Ok(Self {
            own: connect(&directory)?,
            other: connect(&directory)?,
            directory,
        })
    }

    /// Returns a copy of the committed content, for a statement that must leave no trace here.
    pub(crate) fn copy(&self) -> anyhow::Result<Self> {
        let copy = directory()?;
        for name in [FILE.to_owned(), format!("{FILE}-wal")] {
            let file = self.directory.path().join(&name);
            if file.exists() {
                std::fs::copy(file, copy.path().join(name))?;
            }
        }
        Self::open(copy)
    }

    /// Gives the client a new connection. An open transaction is rolled back.
    pub(crate) fn reconnect(&mut self) -> anyhow::Result<()> {
        self.own = connect(&self.directory)?;
        Ok(())
    }

    pub(crate) fn is_autocommit(&self) -> bool {
        self.own.is_autocommit()
    }

    /// Runs statements up to the first error. With `atomic` they are a transaction of their own.
    pub(crate) fn run(&self, statements: &[Statement], atomic: bool) -> Expected {
        run(&self.own, statements, atomic)
    }

    /// Runs a transaction of the other client.
    pub(crate) fn run_other(&self, statements: &[Statement]) -> Expected {
        run(&self.other, statements, true)
    }

    /// Returns the rows of a query that must succeed.
    pub(crate) fn rows(&self, sql: &str) -> anyhow::Result<Vec<Vec<Value>>> {
        let answer = execute(&self.own, &Statement::new(sql));
        Ok(answer.with_context(|| format!("run {sql} on libSQL"))?.rows)
    }

    /// Returns the first column, which must be text, of a query that must succeed.
    pub(crate) fn texts(&self, sql: &str) -> anyhow::Result<Vec<String>> {
        let mut statement = self.own.prepare(sql)?;
        let texts = statement.query_map([], |row| row.get(0))?;
        Ok(texts.collect::<Result<_, _>>()?)
    }
}

/// Makes a directory, in memory if the system has a file system there. The oracle flushes at each commit.
fn directory() -> std::io::Result<TempDir> {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new())
}

fn connect(directory: &TempDir) -> anyhow::Result<Connection> {
    let connection = Connection::open(directory.path().join(FILE))?;
    // The crate sets a timeout. libSQL itself has none.
    connection.busy_timeout(Duration::ZERO)?;
    Ok(connection)
}

fn run(connection: &Connection, statements: &[Statement], atomic: bool) -> Expected {
    let all = || -> Result<Vec<Answer>, Error> {
        let each = statements.iter();
        each.map(|statement| execute_on_true_schema(connection, statement))
            .collect()
    };
    if !atomic {
        return Ok(all()?);
    }
    connection.execute_batch("BEGIN")?;
    let result = all().and_then(|answers| connection.execute_batch("COMMIT").map(|()| answers));
    if !connection.is_autocommit() {
        connection.execute_batch("ROLLBACK")?;
    }
    Ok(result?)
}

/// Runs a statement, and avoids two faults by which libSQL's copy of the schema differs from the file.
fn execute_on_true_schema(connection: &Connection, statement: &Statement) -> Result<Answer, Error> {
    if let Some((table, column)) = statement.altered_column() {
        return alter_column(connection, statement, table, column);
    }
    if !statement.begins_with(&["CREATE", "DROP"]) {
        return execute(connection, statement);
    }
    let read_schema = || connection.execute_batch("SELECT 1 FROM sqlite_schema LIMIT 0");
    // libSQL uses freed memory if it finds out only while it drops a vector index that the schema has changed.
    read_schema()?;
    // A CREATE VIRTUAL TABLE that fails in a transaction stays in the copy, under the next version number. Once another
    // connection has given the file that number, libSQL takes the table for real.
    execute(connection, statement).or_else(|error| read_schema().and(Err(error)))
}

/// Runs an `ALTER COLUMN` with the updates that libSQL needs for the rows to fit. A node reaches the same result differently.
fn alter_column(
    connection: &Connection,
    statement: &Statement,
    table: &str,
    column: &str,
) -> Result<Answer, Error> {
    let enable = |is_on| -> Result<(), Error> {
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, is_on)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on)?;
        Ok(())
    };
    let update = format!("UPDATE OR ABORT {table} SET {column} = {column}");
    enable(false)?;
    connection.execute_batch("SAVEPOINT altering")?;
    // Rows from before an ADD COLUMN get the old default. If there is no such column, the statement itself says so.
    let _ = connection.execute_batch(&update);
    // A REAL column stores 1.0 as an integer, which it would be under any other type.
    let integers = format!("SELECT count(*) FROM {table} WHERE typeof({column}) = 'integer'");
    let update = match connection.query_row(&integers, [], |row| row.get::<_, i64>(0)) {
        Ok(0) => format!(
            "UPDATE OR ABORT {table} SET {column} = iif(typeof({column}) = 'integer', {column} + 0.0, {column})"
        ),
        Ok(_) | Err(_) => update,
    };
    let altered = execute(connection, statement).and_then(|answer| {
        connection.execute_batch(&format!("REINDEX {table}; {update}; REINDEX {table}"))?;
        Ok(answer)
    });
    if altered.is_err() {
        connection.execute_batch("ROLLBACK TO altering")?;
    }
    connection.execute_batch("RELEASE altering")?;
    enable(true)?;
    altered
}

fn execute(connection: &Connection, statement: &Statement) -> Result<Answer, Error> {
    if statement.is_several() {
        connection.execute_batch(&statement.sql)?;
        return Ok(Answer::default());
    }
    let counters = || -> Result<(i64, i64), Error> {
        let mut query = connection.prepare("SELECT changes(), total_changes()")?;
        query.query_row([], |row| Ok((row.get(0)?, row.get(1)?)))
    };
    let before = statement.changes_rows().then(counters).transpose()?;
    let mut prepared = connection.prepare(&statement.sql)?;
    let mut answer = Answer::default();
    let mut rows = prepared.query(params_from_iter(&statement.values))?;
    while let Some(row) = rows.next()? {
        let values = (0..row.as_ref().column_count()).map(|index| row.get_ref(index).map(value));
        answer.rows.push(values.collect::<Result<_, _>>()?);
    }
    drop(rows);
    // The first step compiles the statement again if the schema has changed, so the names come last.
    let names = prepared.column_names();
    answer.columns = names.map(str::to_owned).collect();
    if let Some((_, before)) = before {
        let (changes, total) = counters()?;
        answer.changes = Some(changes);
        answer.changes_in_all = Some(total - before);
        let inserts = changes > 0 && statement.begins_with(&["INSERT", "REPLACE"]);
        answer.last_rowid = inserts.then(|| connection.last_insert_rowid());
    }
    Ok(answer)
}

fn value(value: ValueRef<'_>) -> Value {
    match value {
        // JSON cannot carry anything but Unicode.
        ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        ValueRef::Null => Value::Null,
        ValueRef::Integer(integer) => Value::Integer(integer),
        ValueRef::Real(real) => Value::Real(real),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        // rusqlite would add the statement and an offset to libSQL's message.
        if let Error::SqlInputError { error, msg, .. } = error {
            return Error::SqliteFailure(error, Some(msg)).into();
        }
        let extended = error
            .sqlite_error()
            .map_or(1, |error| error.extended_code.get());
        let name = |names: &'static str, number: i32| {
            let index = usize::try_from(number - 1).ok()?;
            names.split(' ').nth(index)
        };
        let code = name(CODES, extended & 0xff).unwrap_or("UNNAMED");
        let constraint = name(CONSTRAINTS, extended >> 8).filter(|_| code == "CONSTRAINT");
        Self {
            code: format!("SQLITE_{code}"),
            constraint: constraint.map(|name| format!("SQLITE_CONSTRAINT_{name}")),
            message: error.to_string(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = self.constraint.as_ref().unwrap_or(&self.code);
        write!(f, "{}: {code}", self.message)
    }
}
