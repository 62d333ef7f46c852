//! What a migration does to the named statements. `migrations apply` and the agent's `migrate` both ask here.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow};
use tidemark_apps::VIEW;
use tidemark_client::{Client, FailureKind};

use super::compile::compile;
use super::{FlawedGuard, SKIPPED_CHECKS, read_installed};
use crate::commands::migrations::LocalSchema;

/// What is wrong with the named statements that migrations leave.
#[derive(Debug, Default)]
pub(crate) struct Review {
    guards: Vec<FlawedGuard>,
    pub(crate) warnings: Vec<String>,
}

impl Review {
    /// Fails if a named statement does not compile in the schema after the migrations. If that is unknown, it checks only the guards in
    /// `newest`, the last migration that defines named statements.
    pub(crate) fn of(schema: anyhow::Result<LocalSchema>, newest: &str) -> anyhow::Result<Self> {
        let mut warnings = Vec::new();
        let guards = match schema {
            Ok(mut schema) => {
                let definitions = read_installed(&mut schema)?;
                for definition in &definitions {
                    compile(&mut schema, definition)
                        .map_err(|(_, reason)| anyhow!("{}: {reason}", definition.name))?;
                }
                let program =
                    schema.query_strings(&format!("EXPLAIN SELECT name, source FROM {VIEW}"));
                if program.is_ok_and(|it| {
                    it.iter()
                        .any(|step| step[1] == "OpenRead" || step[1] == "VOpen")
                }) {
                    warnings.push(format!("{VIEW} reads a table, so any token that may write can change the named statements, without any check"));
                }
                FlawedGuard::find(&definitions, Some(&schema))
            }
            // The real database may have tables that no migration creates.
            Err(error) => {
                warnings.push(format!("{error:#}. {SKIPPED_CHECKS}"));
                FlawedGuard::in_migration(newest)
            }
        };
        warnings.extend(guards.iter().map(FlawedGuard::to_string));
        Ok(Self { guards, warnings })
    }

    /// Returns a guard that may admit everybody, unless it does so in the database already.
    pub(crate) async fn new_open_guard(
        &self,
        client: &Client,
        uuid: &str,
    ) -> anyhow::Result<Option<&FlawedGuard>> {
        if !self.guards.iter().any(FlawedGuard::is_error) {
            return Ok(None);
        }
        let installed = Installed::read(client, uuid).await?;
        let views = client
            .database(uuid)
            .prepare("SELECT name, sql FROM sqlite_schema WHERE type = 'view'");
        let views = views.all().await.context("read the views")?.rows;
        let is_old = |guard: &FlawedGuard| {
            installed.has(&guard.name, &guard.source) && guard.is_flawed_with(&views)
        };
        let is_new = |guard: &&FlawedGuard| guard.is_error() && !is_old(guard);
        Ok(self.guards.iter().find(is_new))
    }
}

/// The source of each named statement that a database has, by its name.
pub(crate) struct Installed(BTreeMap<String, String>);

impl Installed {
    pub(crate) async fn read(client: &Client, uuid: &str) -> anyhow::Result<Self> {
        let sql = format!(
            "SELECT CAST(name AS TEXT), CAST(source AS TEXT) FROM {VIEW} WHERE name NOTNULL AND source NOTNULL"
        );
        let rows = match client
            .database(uuid)
            .prepare(sql)
            .all::<(String, String)>()
            .await
        {
            // The database has no named statements yet.
            Err(error) if error.kind() == Some(FailureKind::Sql) => Vec::new(),
            found => found.context("read the named statements")?.rows,
        };
        Ok(Self(BTreeMap::from_iter(rows)))
    }

    /// Names the statements that have come, changed and gone since these were read, unless there are none.
    pub(crate) async fn changes(&self, client: &Client, uuid: &str) -> Option<String> {
        let now = match Self::read(client, uuid).await {
            Ok(now) => now,
            Err(error) => return Some(format!("may have changed the named statements: {error:#}")),
        };
        let differing = now
            .0
            .iter()
            .filter(|(name, source)| !self.has(name, source));
        let (changed, added): (Vec<_>, _) = differing
            .map(|(name, _)| &**name)
            .partition(|name| self.0.contains_key(*name));
        let removed = Vec::from_iter(
            self.0
                .keys()
                .filter(|it| !now.0.contains_key(*it))
                .map(String::as_str),
        );
        let lists = [("adds", added), ("changes", changed), ("removes", removed)].into_iter();
        let lists = lists.filter(|(_, names)| !names.is_empty());
        let lists = Vec::from_iter(
            lists.map(|(verb, names)| format!("{verb} the named statements {}", names.join(", "))),
        );
        (!lists.is_empty()).then(|| lists.join("; "))
    }

    fn has(&self, name: &str, source: &str) -> bool {
        self.0
            .get(name)
            .is_some_and(|it| it.lines().eq(source.lines()))
    }
}
