//! Checks all foreign keys after statements that ran with enforcement off.

use std::ffi::CStr;

use tidemark_protocol::{Value, ValueRef};

use super::errors::{failure, own_error, with_codes};
use super::{RunError, Sql};
use crate::error::SqlError;
use crate::ffi::{Code, Prepared, Step};

const TABLES: &CStr = c"SELECT name FROM sqlite_schema WHERE type = 'table'";
const VIOLATIONS: &CStr = c"SELECT * FROM pragma_foreign_key_check(?1, 'main')";
/// The prefix of SQLite's error for a foreign key that references no key of its parent table.
pub(super) const MISMATCH: &str = "foreign key mismatch";

impl Sql {
    /// Fails if any row violates a foreign key. Skips tables with a key that SQLite cannot check, which dumps may have if their
    /// application never enabled foreign keys.
    pub(super) fn check_foreign_keys(&self, statement: usize) -> Result<(), RunError> {
        let connection = &self.connection;
        let failed = |code| failure(connection, code, None, statement, "check foreign keys");
        let mut tables = connection.prepare_internal(TABLES).map_err(failed)?;
        let mut violations = connection.prepare_internal(VIOLATIONS).map_err(failed)?;
        while tables.step().map_err(failed)? == Step::Row {
            let table = [Value::Text(display_value(tables.column(0)))];
            let mut found = violations.bind(&table).map_err(failed)?;
            match found.step() {
                Ok(Step::Done) => {}
                Ok(Step::Row) => return Err(violation_error(&mut found, statement)),
                Err(_) if connection.message().starts_with(MISMATCH) => {}
                Err(code) => return Err(failed(code)),
            }
        }
        Ok(())
    }
}

fn violation_error(found: &mut Prepared, statement: usize) -> RunError {
    let [table, row, parent] = [0, 1, 2].map(|column| display_value(found.column(column)));
    let code = Code(Code::CONSTRAINT_FOREIGNKEY);
    let message = with_codes("FOREIGN KEY constraint failed".to_owned(), code);
    let message = format!("{message}: {row} of table \"{table}\" refers to no row of \"{parent}\"");
    RunError::Sql(SqlError {
        code: code.name(),
        ..own_error(&message, statement)
    })
}

fn display_value(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
        ValueRef::Integer(rowid) => format!("row {rowid}"),
        // A table without rowids has no row number to show.
        ValueRef::Null | ValueRef::Real(_) | ValueRef::Blob(_) => "a row".to_owned(),
    }
}
