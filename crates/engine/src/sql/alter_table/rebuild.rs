//! Changes a table's definition by recreating the table and reinserting its rows.
//!
//! The insertion converts the values, computes generated columns and checks the constraints. Rows keep their rowids. No trigger
//! fires, because triggers are created last, and no foreign key action runs.

use std::collections::BTreeMap;

use tidemark_protocol::Value;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::tokens;

use super::definition::{Definition, integer};
use super::{Table, text};
use crate::ffi::Code;
use crate::sql::RunError;
use crate::sql::errors::error_with_code;
use crate::sql::foreign_keys::MISMATCH;

/// The temporary table that holds the rows during a rebuild. Its columns have no type, so they convert nothing.
const ROWS: &str = "temp.\"tidemark: rows\"";
/// SQLite's tables that lose rows when a table is dropped, each with the column that names that table.
const SYSTEM_TABLES: [(&str, &str); 2] = [("sqlite_sequence", "name"), ("sqlite_stat1", "tbl")];

/// Rebuilds the table from its current definition `before` to `after`. `enforces_keys` is true if foreign keys are on.
pub(super) fn rebuild(
    table: Table<'_>,
    before: &Definition,
    after: &Definition,
    enforces_keys: bool,
) -> Result<(), RunError> {
    let connection = table.connection;
    let enforce = |is_on| {
        connection
            .enforce_foreign_keys(is_on)
            .map_err(|code| table.failed(code))
    };
    let count = || {
        enforces_keys
            .then(|| count_orphans(table))
            .transpose()
            .map(Option::unwrap_or_default)
    };
    let orphans_before = count()?;
    let counters = connection.counters();
    enforce(false)?;
    let copied = copy(table, before, after);
    connection.set_counters(counters);
    enforce(enforces_keys)?;
    copied?;
    // Compare only foreign keys that existed before. A newly added one applies only to later writes.
    let has_grown =
        |(key, now): (&String, &usize)| orphans_before.get(key).is_some_and(|was| now > was);
    if count()?.iter().any(has_grown) {
        let message = format!(
            "FOREIGN KEY constraint failed, because rows would refer to no row under the new definition of {}",
            table.name
        );
        return Err(error_with_code(
            message,
            Code(Code::CONSTRAINT_FOREIGNKEY),
            table.statement,
        ));
    }
    Ok(())
}

fn copy(table: Table<'_>, before: &Definition, after: &Definition) -> Result<(), RunError> {
    let (name, named) = (
        table.qualified(table.name),
        [Value::Text(table.name.to_owned())],
    );
    let written = before
        .columns
        .iter()
        .filter(|column| !column.is_generated());
    let mut columns: Vec<String> = written.map(|column| quoted(&column.name)).collect();
    columns.extend(after.hidden_rowid().map(str::to_owned));
    let numbered = Vec::from_iter((0..columns.len()).map(|at| format!("c{at}"))).join(", ");
    let columns = columns.join(", ");
    table.run(&format!("CREATE TABLE {ROWS} ({numbered})"))?;
    table.run(&format!(
        "INSERT INTO {ROWS} SELECT {columns} FROM {}",
        before.source(table)
    ))?;

    let mut entries = Vec::new();
    for (system_table, column) in SYSTEM_TABLES {
        let names = Vec::from_iter(
            table
                .pragma("table_info", system_table)?
                .iter()
                .map(|row| text(&row[1])),
        );
        if !names.is_empty() {
            let (system_table, marks, names) = (
                table.qualified(system_table),
                ", ?".repeat(names.len()),
                names.join(", "),
            );
            let rows = table.rows(
                &format!("SELECT rowid, * FROM {system_table} WHERE {column} = ?1"),
                &named,
            )?;
            entries.push((
                format!("INSERT INTO {system_table} (rowid, {names}) VALUES (?{marks})"),
                rows,
            ));
        }
    }
    let temporary = "SELECT sql FROM sqlite_temp_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE";
    let temporary = table.rows(temporary, &named)?;

    // Pin the results only here, where the statements above have loaded the schema.
    table.connection.with_same_results(|| {
        table.run(&format!("DROP TABLE {name}"))?;
        table.run(&create_sql(table.database, &after.sql))?;
        for (insert, rows) in &entries {
            rows.iter()
                .try_for_each(|row| table.for_each_row(insert, row, |_| ()))?;
        }
        // OR ABORT overrides a constraint's own ON CONFLICT, which would drop or change rows.
        table.run(&format!(
            "INSERT OR ABORT INTO {name} ({columns}) SELECT * FROM {ROWS} ORDER BY rowid"
        ))?;
        table.run(&format!("DROP TABLE {ROWS}"))?;
        for (_, sql) in &after.dependents {
            table.run(&create_sql(table.database, sql))?;
        }
        temporary
            .iter()
            .try_for_each(|row| table.run(&create_sql("temp", &text(&row[0]))))
    })
}

/// Adds `IF NOT EXISTS` and the database name to a CREATE statement from the schema. SQLite stores neither addition.
fn create_sql(database: &str, sql: &str) -> String {
    let kind = tokens(sql).find(|token| token.is_any(&["TABLE", "INDEX", "TRIGGER"]));
    let (head, rest) = sql.split_at(kind.map_or(0, |kind| kind.end()));
    format!(
        "{head} IF NOT EXISTS {}.{}",
        quoted(database),
        rest.trim_start()
    )
}

/// Counts the violating rows for each foreign key of the table, and of the tables that reference it.
pub(super) fn count_orphans(table: Table<'_>) -> Result<BTreeMap<String, usize>, RunError> {
    let children = format!(
        "SELECT DISTINCT s.name FROM {} s, pragma_foreign_key_list(s.name, ?2) k
         WHERE s.type = 'table' AND (s.name = ?1 OR k.\"table\" = ?1 COLLATE NOCASE)",
        table.qualified("sqlite_schema")
    );
    let names = [table.name, table.database].map(|name| Value::Text(name.to_owned()));
    let mut counts = BTreeMap::new();
    for child in table.rows(&children, &names)? {
        let child = text(&child[0]);
        // Identify each foreign key by its parent table and columns, because its id changes when another key is added.
        let mut keys = BTreeMap::<i64, (String, usize)>::new();
        for row in table.pragma("foreign_key_list", &child)? {
            let (name, _) = keys.entry(integer(&row[0])).or_default();
            *name += &format!("{:?}", (&child, &row[2..5])).to_lowercase();
        }
        let check = format!(
            "PRAGMA {}.foreign_key_check({})",
            quoted(table.database),
            quoted(&child)
        );
        let checked = table.for_each_row(&check, &[], |row| {
            keys.entry(integer(&row.column(3).to_owned()))
                .or_default()
                .1 += 1;
        });
        match checked {
            Err(RunError::Sql(error)) if error.message.starts_with(MISMATCH) => {}
            checked => checked?,
        }
        counts.extend(keys.into_values());
    }
    Ok(counts)
}
