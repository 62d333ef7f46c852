//! A database in memory with the tables, indexes, views and statistics of another one, and without its rows.

use std::collections::HashMap;
use std::time::Instant;

use tidemark_protocol::dump::{quote_text, quoted};

use crate::error::EngineError;
use crate::ffi::{Connection, Prepared, Step};
use crate::options::Limits;
use crate::read::readers::Reader;
use crate::sql::sql_buffer::SqlBuffer;
use crate::sql::{RunError, failure, nul_byte_error};

/// Selects the CREATE statements to copy, virtual tables first as they create their shadow tables. Triggers and vector indexes do not
/// appear in query plans, and are skipped.
const DEFINITIONS: &str = "SELECT sql FROM sqlite_schema \
    WHERE type != 'trigger' AND name NOT GLOB 'sqlite_*' AND sql NOT LIKE 'CREATE%INDEX%libsql_vector_idx%' \
    ORDER BY type != 'table', rootpage > 0, rowid";
const HAS_STATISTICS: &str = "SELECT name FROM sqlite_schema WHERE name = 'sqlite_stat1'";
const STATISTICS: &str = "SELECT format('INSERT INTO sqlite_stat1 VALUES (%Q, %Q, %Q)', tbl, idx, stat) FROM sqlite_stat1";
/// Creates the table of statistics, and makes the planner read it.
const LOAD_STATISTICS: &str = "ANALYZE sqlite_schema";
const SAMPLED_ROWS: usize = 1000;

pub(super) struct SchemaCopy {
    original: Reader,
    connection: Connection,
    deadline: Instant,
}

impl SchemaCopy {
    pub(super) fn of(
        mut original: Reader,
        limits: &Limits,
        deadline: Instant,
    ) -> Result<Self, RunError> {
        let statements = read_schema(&mut original)?;
        original.sql.connection().bound(deadline, None);
        let connection = Connection::open_in_memory(limits)
            .map_err(|code| RunError::Storage(EngineError::of_code("copy a schema", code)))?;
        connection.bound(deadline, None);
        let copy = Self {
            original,
            connection,
            deadline,
        };
        for statement in statements {
            match copy.rows(&statement) {
                // Ignore SQL errors: shadow tables exist already. If another object is missing, a plan that needs it fails.
                Ok(_) | Err(RunError::Sql(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(copy)
    }

    /// Runs a statement under the rules for clients. Cells that are not texts come back empty.
    pub(super) fn rows(&self, sql: &str) -> Result<Vec<Vec<String>>, RunError> {
        self.check_deadline()?;
        query(&self.connection, sql, texts)
    }

    /// Returns the lines of a statement's plan.
    pub(super) fn plan(&self, sql: &str) -> Result<Vec<String>, RunError> {
        self.check_deadline()?;
        let mut depths = HashMap::new();
        query(
            &self.connection,
            &format!("EXPLAIN QUERY PLAN {sql}"),
            |row| {
                let (id, parent) = (row.integer(0), row.integer(1));
                let depth = depths.get(&parent).map_or(0, |depth| depth + 1);
                depths.insert(id, depth);
                "  ".repeat(depth) + &row.text(3).unwrap_or_default()
            },
        )
    }

    /// Whether a key is NULL in most of the first rows of the original table.
    pub(super) fn is_mostly_null(&self, table: &str, key: &str) -> Result<bool, RunError> {
        self.check_deadline()?;
        let table = quoted(table);
        let sql = format!(
            "SELECT avg(missing) > 0.5 FROM (SELECT {key} IS NULL AS missing FROM {table} NOT INDEXED LIMIT {SAMPLED_ROWS})"
        );
        Ok(query(self.original.sql.connection(), &sql, |row| row.integer(0))? == [1])
    }

    /// Returns `wanted`, with a number appended if the schema has that name already.
    pub(super) fn unused_name(&self, wanted: &str) -> Result<String, RunError> {
        let (mut name, mut number) = (wanted.to_owned(), 1);
        loop {
            let literal = quote_text(&name);
            let users =
                format!("SELECT name FROM sqlite_schema WHERE name = {literal} COLLATE NOCASE");
            if self.rows(&users)?.is_empty() {
                return Ok(name);
            }
            number += 1;
            name = format!("{wanted}_{number}");
        }
    }

    /// Fails after the deadline. The statements here are too short for SQLite's progress handler to check it.
    fn check_deadline(&self) -> Result<(), RunError> {
        if Instant::now() < self.deadline {
            Ok(())
        } else {
            Err(RunError::Deadline)
        }
    }
}

/// Returns the statements that make the copy. The reader's snapshot ends here.
fn read_schema(reader: &mut Reader) -> Result<Vec<String>, RunError> {
    reader.sql.begin_read().map_err(RunError::Storage)?;
    let read = |sql| query(reader.sql.connection(), sql, texts).map(|rows| rows.concat());
    let mut statements = read(DEFINITIONS)?;
    if !read(HAS_STATISTICS)?.is_empty() {
        statements.push(LOAD_STATISTICS.to_owned());
        statements.extend(read(STATISTICS)?);
        statements.push(LOAD_STATISTICS.to_owned());
    }
    reader.sql.roll_back().map_err(RunError::Storage)?;
    Ok(statements)
}

/// Runs one statement, whose parameters stay unbound.
fn query<T>(
    connection: &Connection,
    sql: &str,
    mut read: impl FnMut(&mut Prepared) -> T,
) -> Result<Vec<T>, RunError> {
    let failed = |code| failure(connection, code, None, 0, "plan a query");
    let mut buffer = SqlBuffer::new(sql, connection.statement_bytes_max());
    let text = buffer.at(0).map_err(|_| nul_byte_error(0))?;
    let mut rows = Vec::new();
    if let (Some(mut prepared), _) = connection.prepare(text, false).map_err(failed)? {
        while matches!(prepared.step().map_err(failed)?, Step::Row) {
            rows.push(read(&mut prepared));
        }
    }
    Ok(rows)
}

fn texts(row: &mut Prepared) -> Vec<String> {
    let cells = (0..row.column_count()).map(|column| row.text(column));
    cells.map(Option::unwrap_or_default).collect()
}
