//! Finds the double-quoted strings in views and triggers, which SQLite compiles only when they are used.

use std::ffi::CStr;

use tidemark_protocol::Value;
use tidemark_protocol::sql::tokens;

use super::to_c_string;
use crate::ffi::{Code, Connection, Step, refusal, take_double_quoted_strings};

/// Whether a definition has double-quoted strings, which that function puts into single quotes.
const HAS_STRINGS: &CStr = c"SELECT ?1 <> sqlite_rename_quotefix(?2, ?1)";

/// A stored view or trigger.
pub(super) struct Definition {
    /// Its rowid in `sqlite_schema`.
    pub(super) row: i64,
    /// Its kind and name, as in `trigger purge`.
    pub(super) title: String,
    pub(super) sql: String,
}

/// Returns the views and triggers of `main` or `temp` that have a double quote.
pub(super) fn quoted_definitions(
    connection: &Connection,
    database: &str,
) -> Result<Vec<Definition>, Code> {
    let mut rows = connection.prepare_internal(&to_c_string(&format!(
        "SELECT rowid, type || ' ' || name, sql FROM {database}.sqlite_schema \
         WHERE type IN ('view', 'trigger') AND instr(sql, '\"') ORDER BY rowid"
    )))?;
    let mut all = Vec::new();
    while connection.internally(|| rows.step())? == Step::Row {
        all.push(Definition {
            row: rows.integer(0),
            title: rows.text(1).unwrap_or_default(),
            sql: rows.text(2).unwrap_or_default(),
        });
    }
    Ok(all)
}

/// Returns the strings of a `CREATE VIEW` or `CREATE TRIGGER`, or `None` if it does not compile.
/// Other statements have none here.
pub(super) fn strings_of(connection: &Connection, sql: &str) -> Result<Option<Vec<String>>, Code> {
    strings_in(connection, "main", sql)
}

/// Like [`strings_of`], for a definition in this database.
pub(super) fn strings_in(
    connection: &Connection,
    database: &str,
    sql: &str,
) -> Result<Option<Vec<String>>, Code> {
    let mut words = tokens(sql).skip_while(|it| !it.is("CREATE"));
    let (create, kind) = (
        words.next(),
        words.find(|it| !it.is_any(&["TEMP", "TEMPORARY"])),
    );
    let Some(create) = create.filter(|_| kind.is_some_and(|it| it.is_any(&["VIEW", "TRIGGER"])))
    else {
        return Ok(Some(Vec::new()));
    };
    // SQLite reports a corrupt database unless the text begins as in its schema.
    let stored = [
        format!("CREATE {}", &sql[create.end()..]),
        database.to_owned(),
    ]
    .map(Value::Text);
    let _account = connection.open_account();
    let has_strings = connection.with_internal_functions(|| -> Result<bool, Code> {
        let mut query = connection.prepare_internal(HAS_STRINGS)?;
        let mut row = query.bind(&stored)?;
        take_double_quoted_strings();
        connection.internally(|| row.step())?;
        Ok(row.integer(0) == 1)
    });
    let strings = take_double_quoted_strings();
    // A module may report an interruption or a lack of memory as an ordinary error.
    let was_hindered = connection.stopped().is_some() || refusal().is_some();
    match has_strings {
        Ok(true) => Ok(Some(strings)),
        Ok(false) => Ok(Some(Vec::new())),
        Err(code) if code.primary() == Code::ERROR && !was_hindered => Ok(None),
        Err(code) => Err(code),
    }
}
