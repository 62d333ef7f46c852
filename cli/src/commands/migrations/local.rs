//! Applies all migrations to an empty database in a temporary folder, to learn the schema without a node.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use tempfile::TempDir;
use tidemark_apps::VIEW;
use tidemark_client::Client;
use tidemark_engine::SqliteFile;
use tidemark_migrations::file_name::Kind;
use tidemark_migrations::folder::Folder;
use tidemark_migrations::layout::Layout;
use tidemark_migrations::{script, sections};
use tidemark_protocol::Rules;
use tidemark_protocol::Value;
use tidemark_protocol::render::{Discard, ResultSink, RowCollector};
use tidemark_protocol::sql::{Verb, head, skip_to_statement, statements};

use crate::commands::statements::Released;

/// How long one migration may take on the empty database.
const RUN_MAX: Duration = Duration::from_secs(60);

/// Selects the statements that make a database's schema. SQLite makes the tables of full-text and vector indexes by itself.
const CREATE_STATEMENTS: &str = "SELECT sql FROM sqlite_schema WHERE sql NOTNULL AND name NOT GLOB 'sqlite_*' \
    AND tbl_name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow' UNION SELECT 'libsql_vector_meta_shadow' \
        UNION SELECT name || '_shadow' FROM sqlite_schema WHERE type = 'index') ORDER BY type != 'table', type = 'trigger', rowid";

/// A temporary database with all migrations of a folder applied.
pub(crate) struct LocalSchema {
    file: SqliteFile,
    _folder: TempDir,
    /// The named statements of the last migration that has any.
    pub(crate) released: Vec<Released>,
    pub(crate) tables: Vec<SchemaObject>,
    pub(crate) triggers: Vec<SchemaObject>,
    /// The name and the SQL of each view.
    pub(crate) views: Vec<(String, String)>,
}

/// A row of `sqlite_schema`.
pub(crate) struct SchemaObject {
    pub(crate) name: String,
    pub(crate) table: String,
    pub(crate) sql: String,
}

/// Returns the SQL of the last migration that mentions the view of named statements.
pub(super) fn newest_statements(folder: &Folder) -> Option<String> {
    let migrations = Layout::of(folder, &[]).ok()?.migrations;
    migrations
        .iter()
        .rev()
        .find_map(|it| statements_in(folder, &it.file.path))
}

/// Returns the SQL of a migration if it mentions the view of named statements.
pub(super) fn statements_in(folder: &Folder, path: &str) -> Option<String> {
    let sql = sections::up(&folder.read(path).ok()?).ok()?.sql;
    mentions_statements(&sql).then_some(sql)
}

pub(crate) fn mentions_statements(sql: &str) -> bool {
    sql.to_ascii_lowercase().contains(VIEW)
}

/// Returns those statements of a migration that can shape the schema. The others are about rows, and may fail on an empty database.
pub(crate) fn without_rows(sql: &str) -> String {
    // A transaction decides whether `PRAGMA foreign_keys` takes effect.
    let others = [Verb::Pragma, Verb::Begin, Verb::Commit];
    let counts = |it: Verb| it.changes_schema() || it.is_about_savepoint() || others.contains(&it);
    let kept = statements(sql).filter(|it| counts(head(it).action()));
    String::from_iter(kept.flat_map(|it| [it, ";\n"]))
}

/// Returns the SQL that makes a database's present schema.
pub(crate) async fn read_schema(client: &Client, uuid: &str) -> anyhow::Result<String> {
    let objects = client.database(uuid).prepare(CREATE_STATEMENTS);
    let objects = objects.all::<String>().await.context("read the schema")?;
    Ok(objects.rows.iter().map(|it| without_rows(it)).collect())
}

impl LocalSchema {
    pub(super) fn of(folder: &Folder) -> anyhow::Result<Self> {
        let migrations = Layout::of(folder, &[])?.migrations;
        Self::of_migrations(Vec::from_iter(migrations.iter().map(|migration| {
            let path = &*migration.file.path;
            let read = || {
                anyhow::ensure!(migration.file.kind != Kind::Program, "it is a program");
                Ok(sections::up(&folder.read(path)?)?.sql)
            };
            (path, read())
        })))
    }

    /// Runs migrations, of which each has a name and its SQL.
    pub(crate) fn of_migrations(
        migrations: Vec<(&str, anyhow::Result<String>)>,
    ) -> anyhow::Result<Self> {
        let temporary = tempfile::tempdir().context("make a temporary folder")?;
        let mut file =
            SqliteFile::create(&temporary.path().join("schema.db"), "SELECT 1", usize::MAX)?;
        file.run_max = RUN_MAX;
        let mut schema = Self {
            file,
            _folder: temporary,
            released: Vec::new(),
            tables: Vec::new(),
            triggers: Vec::new(),
            views: Vec::new(),
        };
        let is_release =
            |sql: &anyhow::Result<String>| sql.as_deref().is_ok_and(mentions_statements);
        let last_release = migrations.iter().rposition(|(_, sql)| is_release(sql));
        for (index, (path, sql)) in migrations.into_iter().enumerate() {
            let apply = || {
                let sql = sql?;
                let script = script::prepare(&sql)?;
                let mut run = |script: &str| match skip_to_statement(script) {
                    "" => Ok(()),
                    _ => schema.file.run(script, Rules::Script, &mut Discard),
                };
                let mut ran = run(&script);
                let is_about_rows = |it: &String| {
                    it.contains("SQLITE_CONSTRAINT") || it.contains("no such column: \"")
                };
                if ran.as_ref().is_err_and(is_about_rows) {
                    ran = run(&without_rows(&script));
                }
                ran.map_err(|reason| anyhow!(reason))
            };
            apply().with_context(|| {
                format!(
                    "the schema is unknown, because {path} fails on an empty, temporary database"
                )
            })?;
            if last_release == Some(index) {
                schema.read_objects()?;
                schema.released = Released::all(&mut schema);
            }
        }
        schema.read_objects()?;
        Ok(schema)
    }

    fn read_objects(&mut self) -> anyhow::Result<()> {
        self.tables = self.objects("table")?;
        self.triggers = self.objects("trigger")?;
        let views = self.objects("view")?.into_iter();
        self.views = Vec::from_iter(views.map(|it| (it.name, it.sql)));
        Ok(())
    }

    fn objects(&mut self, kind: &str) -> anyhow::Result<Vec<SchemaObject>> {
        let query = format!("SELECT name, tbl_name, sql FROM sqlite_schema WHERE type = '{kind}'");
        let rows = self.query_strings(&query).map_err(anyhow::Error::msg)?;
        Ok(Vec::from_iter(rows.iter().map(|row| SchemaObject {
            name: row[0].clone(),
            table: row[1].clone(),
            sql: row[2].clone(),
        })))
    }

    /// Runs or describes one statement. The error is SQLite's.
    pub(crate) fn run(&mut self, sql: &str, sink: &mut impl ResultSink) -> Result<(), String> {
        self.file.run(sql, Rules::Request, sink)
    }

    /// Returns the rows of a query as strings. A non-text value becomes an empty string.
    pub(crate) fn query_strings(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        let mut sink = RowCollector::default();
        self.run(sql, &mut sink)?;
        let text = |value| {
            if let Value::Text(text) = value {
                text
            } else {
                String::new()
            }
        };
        Ok(sink
            .rows
            .into_iter()
            .map(|row| row.into_iter().map(text).collect())
            .collect())
    }
}
