//! The table in which a database records its applied migrations.

use std::collections::BTreeSet;

use anyhow::Context as _;
use serde::Deserialize;
use tidemark_client::{Client, Error, FailureKind, Past};
use tidemark_migrations::file_name::Kind;
use tidemark_migrations::layout::{CHECKSUM_SEPARATOR, MigrationFile};
use tidemark_protocol::dump::quoted;

use crate::access::NodeArgs;
use crate::commands::transfer::{Refused, Target};
use crate::progress::Progress;

/// The prefix of the SQLite error with which [`Ledger::assert_recorded_sql`] fails if a migration's row is missing.
pub(super) const ROW_MISSING_ERROR: &str = "integer overflow";
/// The message shown to the user for a `ROW_MISSING_ERROR` error.
pub(super) const ROW_MISSING_REASON: &str = "the table of migrations would lack the record of a migration that has run and is still in \
    the folder, so it would run again. Remove the statement, trigger or ON CONFLICT clause that discards records";

#[derive(Clone, Debug)]
pub(super) struct Ledger {
    pub(super) client: Client,
    /// The name and the UUID of the database.
    pub(super) name: String,
    pub(super) uuid: String,
    pub(super) table: String,
    pub(super) ignores_other_tools: bool,
    /// The command's arguments that select the nodes, database, table and folder, for printing follow-up commands.
    pub(super) nodes: NodeArgs,
    pub(super) arguments: Vec<String>,
    /// Whether to first try each migration as an ordinary request. The fallback, an import, has low concurrency limits.
    pub(super) sends_scripts: bool,
}

#[derive(PartialEq, Eq, Debug, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) applied_at: String,
}

impl Ledger {
    /// A SQL condition that is true if the row `t` of `sqlite_schema` describes a migrations table.
    pub(super) const IS_LEDGER_SQL: &str =
        "t.sql LIKE '%name TEXT UNIQUE,%applied_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP NOT NULL%'";

    /// Runs the migration `name` as one transaction, and returns the resulting bookmark. `sql` may be sent twice, so it must fail if
    /// it has already been applied.
    pub(super) async fn run(
        &self,
        target: &Target,
        name: &str,
        sql: &str,
    ) -> anyhow::Result<Option<String>> {
        if self.sends_scripts {
            match self.client.run_script(&self.uuid, sql).await {
                Ok(outcome) => return Ok(outcome.bookmark),
                Err(Error::Failed {
                    kind: FailureKind::Sql | FailureKind::Forbidden,
                    message,
                    ..
                }) => {
                    return Err(Refused(message).into());
                }
                // Fall back to an import, which has higher size and time limits, and which older nodes support.
                Err(Error::Failed {
                    kind: FailureKind::TooLarge | FailureKind::Deadline | FailureKind::BadRequest,
                    ..
                }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        target
            .endpoint(&self.client, &self.uuid)?
            .run_sql(name, sql)
            .await
    }

    /// Returns the applied migrations in their order, or `None` if the table does not exist yet.
    pub(super) async fn read(&self) -> anyhow::Result<Option<Vec<Entry>>> {
        self.read_at(None).await
    }

    /// Like [`Self::read`], in a past state if one is given.
    pub(super) async fn read_at(&self, past: Option<Past>) -> anyhow::Result<Option<Vec<Entry>>> {
        let _progress = Progress::spinner("reading the applied migrations");
        let context = || format!("read the table {}", self.table);
        let database = self.client.database(&self.uuid);
        let prepare = |sql: &str| match past {
            Some(past) => database.prepare(sql).at(past),
            None => database.prepare(sql),
        };
        let table = prepare("SELECT 1 FROM sqlite_schema WHERE name = ? COLLATE NOCASE");
        let table = table.bind(self.table.as_str()).first::<i64>().await;
        if table.with_context(context)?.is_none() {
            return Ok(None);
        }
        let entries = prepare(&format!(
            "SELECT name, coalesce(CAST(applied_at AS TEXT), '') AS applied_at FROM {} ORDER BY id",
            quoted(&self.table)
        ));
        Ok(Some(entries.all().await.with_context(context)?.rows))
    }

    /// Whether the database has no other migrations table, such as one for another folder.
    pub(super) async fn is_only_ledger(&self) -> anyhow::Result<bool> {
        let sql = format!(
            "SELECT 1 FROM sqlite_schema t WHERE name <> ? COLLATE NOCASE AND {}",
            Self::IS_LEDGER_SQL
        );
        let other = self.client.database(&self.uuid).prepare(sql);
        let other = other.bind(self.table.as_str()).first::<i64>().await;
        Ok(other
            .context("look for other tables of migrations")?
            .is_none())
    }

    /// Returns the statement that creates the table, on one line.
    pub(super) fn create_statement(&self) -> String {
        format!(
            "CREATE TABLE IF NOT EXISTS {}(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, \
             applied_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP NOT NULL);",
            quoted(&self.table)
        )
    }

    /// Returns the command that records the migrations up to `last` in this very table, for the user to copy.
    pub(super) fn baseline_command(&self, last: &str) -> String {
        let mut words = vec!["migrations", "baseline", "--to", last];
        words.extend(self.arguments.iter().map(String::as_str));
        self.nodes.command_line(&words)
    }

    /// Returns a statement, on one line, that fails unless the table has exactly these names.
    pub(super) fn assert_unchanged_sql(&self, recorded: &BTreeSet<String>) -> String {
        let (table, count) = (quoted(&self.table), recorded.len());
        let names = Vec::from_iter(recorded.iter().map(|it| sql_literal(it))).join(",");
        let has_changed =
            format!("count(DISTINCT name) <> {count} OR total(name NOT IN ({names})) > 0");
        format!("SELECT {} FROM {table};", fail_if(&has_changed))
    }

    /// Returns the names in the table.
    pub(super) async fn names(&self) -> anyhow::Result<BTreeSet<String>> {
        Ok(self
            .read()
            .await?
            .into_iter()
            .flatten()
            .map(|it| it.name)
            .collect())
    }

    /// Returns the statements that record a migration, on one line. They fail if it is recorded already.
    pub(super) fn record_statements(&self, migration: &MigrationFile) -> String {
        // Qualify with `main`: the migration may have created a temporary table of the same name.
        let table = format!("main.{}", quoted(&self.table));
        let name = sql_literal(&migration.name);
        let insert = format!("INSERT INTO {table} (name) VALUES ({name});");
        if migration.file.kind != Kind::Flyway('R') {
            return insert;
        }
        // Delete the rows of this repeatable migration's earlier runs, so that reverting the file makes it run again. Match by prefix
        // too, because another client may have added a row since the table was read.
        let prefix = sql_literal(&format!("{}{CHECKSUM_SEPARATOR}", migration.file.path));
        let earlier =
            Vec::from_iter(migration.earlier_runs.iter().map(|it| sql_literal(it))).join(", ");
        format!(
            "{insert} DELETE FROM {table} WHERE name <> {name} AND (instr(name, {prefix}) = 1 OR name IN ({earlier}));"
        )
    }

    /// Returns a statement, on one line, that fails unless the table has all of these names.
    pub(super) fn assert_recorded_sql(&self, names: &BTreeSet<&str>) -> String {
        let check = fail_if(&format!("count(DISTINCT name) < {}", names.len()));
        let names = Vec::from_iter(names.iter().map(|it| sql_literal(it))).join(",");
        format!(
            "SELECT {check} FROM main.{} WHERE name IN ({names});",
            quoted(&self.table)
        )
    }
}

/// Returns an expression that fails if the condition holds.
pub(super) fn fail_if(condition: &str) -> String {
    // RAISE works only in triggers, so cause an error with abs(), which overflows for the smallest integer.
    format!("abs({} - ({condition}))", -i64::MAX)
}

pub(super) fn sql_literal(name: &str) -> String {
    format!("'{}'", name.replace('\'', "''"))
}
