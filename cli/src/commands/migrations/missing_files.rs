//! For a database that Flyway (another migration tool) used to manage, finds files that it ran and that are now missing or edited.
//!
//! Their SQL may have moved into any pending file, and would then run twice. So all pending files are "in doubt": they run only with
//! `--run-doubtful`. This ends once Tidemark has applied a migration that Flyway's table does not list.

use std::collections::BTreeSet;

use tidemark_migrations::file_name::{FileName, Kind, base_name};
use tidemark_migrations::folder::Folder;

use super::other_tools::Table;
use crate::terminal::note;

#[derive(Debug)]
pub(super) struct MissingFiles {
    pub(super) table: String,
    /// The explanation, for the user, of why a pending file may already have run.
    pub(super) reason: String,
    /// The files that Flyway's tables list.
    listed: BTreeSet<String>,
}

impl MissingFiles {
    /// Compares Flyway's tables with the folder, and warns of changed files. Does nothing once Tidemark has taken over from Flyway.
    pub(super) fn find(
        folder: &Folder,
        tables: &[Table],
        recorded: &[&str],
    ) -> anyhow::Result<Option<Self>> {
        let listed = BTreeSet::from_iter(tables.iter().flat_map(Table::scripts).map(str::to_owned));
        if has_taken_over(&listed, recorded) {
            return Ok(None);
        }
        let files = folder.files()?;
        // An app may have several Flyway tables. If one of them lists files of this folder, ignore the others.
        let is_known = tables
            .iter()
            .any(|it| it.matches_folder && it.scripts().next().is_some());
        for table in tables.iter().filter(|it| it.matches_folder || !is_known) {
            let mut missing = Vec::new();
            for script in table.expected_scripts(&files) {
                let is_it = |it: &&FileName| table.is_relevant && base_name(&it.path) == script;
                match files.iter().find(is_it) {
                    Some(file)
                        if file.kind == Kind::Flyway('R') || table.has_text_of(folder, file) =>
                    {
                        continue;
                    }
                    Some(file) => note!(
                        "warning: {} has changed since Flyway ran it, and what was added to it does not run",
                        file.path
                    ),
                    None => {}
                }
                missing.push(script);
            }
            let reason = match missing[..] {
                [] => continue,
                [only] => format!("it may repeat {only}, which has run and is gone or changed"),
                [first, .., last] => format!(
                    "it may repeat one of {} files that have run and are gone or changed, from {first} to {last}",
                    missing.len()
                ),
            };
            let table = table.name.clone();
            return Ok(Some(Self {
                table,
                reason,
                listed,
            }));
        }
        Ok(None)
    }

    /// Whether pending files must still be suspected of repeating the missing ones, given the applied migrations.
    pub(super) fn block_pending_files(&self, recorded: &[&str]) -> bool {
        !has_taken_over(&self.listed, recorded)
    }
}

/// Whether Tidemark has recorded a file that Flyway does not list, so Flyway no longer manages the database.
fn has_taken_over(listed: &BTreeSet<String>, recorded: &[&str]) -> bool {
    let mut names = recorded.iter().map(|it| base_name(it));
    names.any(|it| !it.starts_with("R__") && !listed.contains(it))
}
