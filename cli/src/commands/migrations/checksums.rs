//! The table with a checksum of each applied migration, used to detect files that were edited afterwards.
//!
//! It is separate so that the migrations table stays compatible with wrangler. Other tools may rewrite a migration's row without
//! updating its checksum, so a checksum is only valid while its `id` and `applied_at` match that row.

use std::collections::BTreeMap;

use anyhow::Context as _;
use ring::digest::{Context, SHA256};
use tidemark_client::{Error, FailureKind};
use tidemark_migrations::sections;
use tidemark_protocol::dump::{quote_text, quoted};
use tidemark_protocol::sql::tokens;

use super::ledger::Ledger;

/// The checksum table's name is the migrations table's name plus this suffix.
pub(super) const SUFFIX: &str = "_sql_checksums";

/// The checksums by migration name, or `None` if there is no checksum table.
pub(super) type Checksums = Option<BTreeMap<String, String>>;

/// Returns the checksum of the SQL that a file runs. Comments, spaces, the kind of line ends and the last semicolon do not count.
pub(super) fn of(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    hash_tokens(&sections::up(&text).map_or(text, |up| up.sql))
}

/// Returns the stored form of a file's checksum: [`of`], which ignores line endings. If a string literal contains a carriage return,
/// a second checksum is appended that does depend on the line endings in literals.
pub(super) fn with_line_ends(text: &str) -> String {
    match sections::up(text) {
        Ok(up) if tokens(&up.sql).any(|it| it.text.contains('\r')) => {
            format!("{} {}", of(text), hash_tokens(&up.sql))
        }
        Ok(_) | Err(_) => of(text),
    }
}

fn hash_tokens(sql: &str) -> String {
    let (mut hash, mut tokens) = (Context::new(&SHA256), tokens(sql).peekable());
    while let Some(token) = tokens.next() {
        if !token.is(";") || tokens.peek().is_some_and(|next| !next.is(";")) {
            hash.update(token.text.as_bytes());
            hash.update(&[0]);
        }
    }
    hash.finish()
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Returns the name of the checksum table for this migrations table.
pub(super) fn table(migrations: &str) -> String {
    format!("{migrations}{SUFFIX}")
}

/// Returns the query for the names and their checksums.
pub(super) fn query(migrations: &str) -> String {
    format!(
        "SELECT m.name, c.sha256 FROM {} m JOIN {} c ON c.name = m.name AND c.id IS m.id AND c.applied_at IS m.applied_at",
        quoted(migrations),
        quoted(&table(migrations))
    )
}

pub(super) async fn read(ledger: &Ledger) -> anyhow::Result<Checksums> {
    let query = ledger
        .client
        .database(&ledger.uuid)
        .prepare(query(&ledger.table));
    match query.all::<(String, String)>().await {
        Ok(result) => Ok(Some(BTreeMap::from_iter(result.rows))),
        Err(error) if is_missing_table(&error) => Ok(None),
        Err(error) => {
            Err(error).with_context(|| format!("read the table {}", table(&ledger.table)))
        }
    }
}

pub(super) fn is_missing_table(error: &Error) -> bool {
    error.kind() == Some(FailureKind::Sql) && error.to_string().starts_with("no such table")
}

/// Returns the statement that creates the table, on one line.
pub(super) fn create_statement(migrations: &str) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS main.{}(name TEXT PRIMARY KEY NOT NULL, id INTEGER, applied_at TIMESTAMP, sha256 TEXT NOT NULL);",
        quoted(&table(migrations))
    )
}

/// Returns the statement that stores the checksum of a recorded migration, on one line.
pub(super) fn store_statement(migrations: &str, name: &str, checksum: &str) -> String {
    format!(
        "REPLACE INTO main.{} SELECT name, id, applied_at, '{checksum}' FROM main.{} WHERE name = {};",
        quoted(&table(migrations)),
        quoted(migrations),
        quote_text(name)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Databases store these checksums, so the algorithm must never change.
    #[test]
    fn only_the_sql_that_runs_counts() {
        // printf "SELECT\0'a\nb'\0<\0=\0x\0" | sha256sum
        let expected = "a8aa1617fd3bcf01b0575414e45e9b2009cc5dd63311d03636ae3a2f97504865";
        for text in [
            "SELECT 'a\nb' <= x",
            "\u{feff}-- Why.\r\nSELECT\t'a\r\nb'<=x;\r\n",
            "-- +goose Up\rSELECT 'a\rb' <= x;\r-- +goose Down\rSELECT 2;",
        ] {
            assert_eq!(of(text), expected, "{text:?}");
        }
        assert_ne!(of("SELECT 'a\n b' <= x"), expected);
    }
}
