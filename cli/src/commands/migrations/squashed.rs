//! Finds a pending file that seems to sum up files which Flyway has run.
//!
//! Such a file can have any version and any name, and Flyway's table can have any name too. But that table lists files that are
//! gone, and the file creates a table that the database has. Only the user knows whether the database has all of its changes.

use anyhow::Context as _;

use super::file_name::{FileName, Kind, base_name};
use super::folder::Folder;
use super::ledger::Ledger;
use super::other_tools::Table;
use super::script::created_tables;

/// A numbered file that Flyway has run, and that the folder no longer has.
#[derive(Debug)]
pub(super) struct Gone {
    table: String,
    script: String,
    /// The files that Flyway has run as they are now.
    unchanged: Vec<String>,
}

impl Gone {
    /// Returns `None` once we have a record of a file that Flyway does not list, because we have then taken over from it.
    pub(super) fn find(
        tables: &[Table],
        folder: &Folder,
        recorded: &[&str],
    ) -> anyhow::Result<Option<Self>> {
        let is_listed = |name: &&str| {
            let mut scripts = tables.iter().flat_map(Table::scripts);
            base_name(name).starts_with("R__") || scripts.any(|it| it == base_name(name))
        };
        if !recorded.iter().all(is_listed) {
            return Ok(None);
        }
        let files = folder.files()?;
        let is_here = |script: &str| files.iter().any(|it| base_name(&it.path) == script);
        let mut by_relevance = Vec::from_iter(tables);
        by_relevance.sort_by_key(|it| !it.is_heeded());
        let gone = by_relevance.iter().find_map(|table| {
            let script = table
                .scripts()
                .find(|it| !table.is_heeded() || !is_here(it))?;
            Some((table.name.clone(), script.to_owned()))
        });
        let is_unchanged = |file: &&FileName| tables.iter().any(|it| it.has_text_of(folder, file));
        Ok(gone.map(|(table, script)| Self {
            table,
            script,
            unchanged: files
                .iter()
                .filter(is_unchanged)
                .map(|it| it.path.clone())
                .collect(),
        }))
    }

    /// Fails if one of the `pending` files may have replaced it.
    pub(super) async fn refuse_squashed(
        &self,
        ledger: &Ledger,
        folder: &Folder,
        pending: Vec<&FileName>,
    ) -> anyhow::Result<()> {
        let Self {
            table,
            script,
            unchanged,
        } = self;
        let sql = "SELECT lower(name) FROM sqlite_schema WHERE type = 'table' AND lower(name) IN (SELECT value FROM json_each(?))";
        for FileName { path, kind, .. } in pending {
            if !matches!(kind, Kind::Flyway('V' | 'B')) || unchanged.contains(path) {
                continue;
            }
            // The last statement may lack its semicolon.
            let created = Vec::from_iter(created_tables(&(folder.read(path)? + "\n;")));
            let existing = ledger.client.database(&ledger.database.uuid).prepare(sql);
            let existing = existing
                .bind(serde_json::to_string(&created)?)
                .first::<String>()
                .await;
            if let Some(existing) =
                existing.with_context(|| format!("look for the tables that {path} creates"))?
            {
                anyhow::bail!(
                    "{path} creates the table {existing}, which the database has already. It may sum up files that have run: the \
                     table {table} lists {script}, which the folder no longer has in that form. If so, first give the database \
                     each change of {path} that it lacks, and then record the file with `{}`. To run the file, give --run-doubtful",
                    ledger.baseline_command(path)
                );
            }
        }
        Ok(())
    }
}
