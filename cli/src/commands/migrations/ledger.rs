//! The table in which a database records its applied migrations.

use anyhow::Context as _;
use serde::Deserialize;
use tidemark_client::{Client, DatabaseInfo};
use tidemark_protocol::dump::quoted;

use crate::progress::Progress;

#[derive(Clone, Debug)]
pub(super) struct Ledger {
    pub(super) client: Client,
    pub(super) database: DatabaseInfo,
    pub(super) table: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) applied_at: String,
}

impl Ledger {
    /// Returns the applied migrations in their order, or `None` if the table does not exist yet.
    pub(super) async fn read(&self) -> anyhow::Result<Option<Vec<Entry>>> {
        let _progress = Progress::spinner("reading the applied migrations");
        let context = || format!("read the table {}", self.table);
        let database = self.client.database(&self.database.uuid);
        let table = database.prepare("SELECT 1 FROM sqlite_schema WHERE name = ? COLLATE NOCASE");
        let table = table.bind(self.table.as_str()).first::<i64>().await;
        if table.with_context(context)?.is_none() {
            return Ok(None);
        }
        let entries = database.prepare(format!(
            "SELECT name, CAST(applied_at AS TEXT) AS applied_at FROM {} ORDER BY id",
            quoted(&self.table)
        ));
        Ok(Some(entries.all().await.with_context(context)?.rows))
    }

    /// Returns the statement that creates the table, on one line.
    pub(super) fn create_statement(&self) -> String {
        format!(
            "CREATE TABLE IF NOT EXISTS {}(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, \
             applied_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP NOT NULL);",
            quoted(&self.table)
        )
    }

    /// Returns the statement that records a migration. It fails if the migration is recorded already.
    pub(super) fn record_statement(&self, name: &str) -> String {
        let (table, name) = (quoted(&self.table), name.replace('\'', "''"));
        format!("INSERT INTO {table} (name) VALUES ('{name}');")
    }
}
