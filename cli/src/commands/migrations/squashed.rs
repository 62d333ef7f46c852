//! Finds the files that may sum up others which Flyway has run.
//!
//! Such a file can have any version and any name, and Flyway's table can have any name too. So this looks for what Flyway's own
//! validation finds: rows whose files are gone or have changed. Only the user knows whether the database has all changes of such a file.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;

use super::file_name::{FileName, Kind, base_name};
use super::folder::Folder;
use super::ledger::Ledger;
use super::other_tools::Table;
use super::script::created_tables;
use crate::terminal::note;

/// The pending files that are in doubt.
#[derive(Debug)]
pub(super) struct Doubts {
    pub(super) table: String,
    /// The reason for each, by its path.
    pub(super) reasons: BTreeMap<String, String>,
    /// The files that Flyway's tables list.
    listed: BTreeSet<String>,
}

impl Doubts {
    /// Whether a later command would still have them.
    pub(super) fn last(&self, recorded: &[&str]) -> bool {
        !has_taken_over(&self.listed, recorded)
    }
}

/// Whether a file is recorded that Flyway does not list. The database is then no longer Flyway's.
fn has_taken_over(listed: &BTreeSet<String>, recorded: &[&str]) -> bool {
    let mut names = recorded.iter().map(|it| base_name(it));
    names.any(|it| !it.starts_with("R__") && !listed.contains(it))
}

/// Compares all of Flyway's tables with the folder, and warns of changed files. It does nothing once we have taken over.
pub(super) async fn doubts(
    ledger: &Ledger,
    folder: &Folder,
    tables: &[Table],
    recorded: &[&str],
) -> anyhow::Result<Option<Doubts>> {
    let mut tables = Vec::from_iter(tables.iter().filter(|it| it.scripts().next().is_some()));
    tables.sort_by_key(|it| !it.is_heeded);
    let listed = BTreeSet::from_iter(tables.iter().flat_map(|it| it.scripts()).map(str::to_owned));
    let Some(table) = tables
        .first()
        .filter(|_| !has_taken_over(&listed, recorded))
    else {
        return Ok(None);
    };
    let mut files = folder.files()?;
    files.retain(|it| matches!(it.kind, Kind::Flyway('V' | 'B')));
    files.sort_by(|a, b| a.version.cmp(&b.version));
    let is_here =
        |script: &str| table.is_heeded && files.iter().any(|it| base_name(&it.path) == script);
    let gone = Vec::from_iter(table.scripts().filter(|it| !is_here(it)));
    // Old files are deleted from the first one on, or give way to a baseline. Any other may have a new name, or be a part of others.
    let is_kept =
        |it: &&FileName| it.kind == Kind::Flyway('V') && listed.contains(base_name(&it.path));
    let first = files.iter().find(is_kept);
    let is_explained = |gone: &FileName| {
        let covers = |it: &FileName| it.kind == Kind::Flyway('B') && gone.version <= it.version;
        first.map_or_else(
            || files.iter().any(covers),
            |first| gone.version <= first.version,
        )
    };
    let mut holes = gone.iter().filter_map(|it| FileName::of(it));
    let hole =
        holes.find(|it| table.is_heeded && matches!(it.kind, Kind::Flyway(_)) && !is_explained(it));
    let rival = tables
        .get(1)
        .filter(|_| table.is_heeded && !table.names_a_file);
    // The greatest version that may have run, once a table of another name seems to be about these files.
    let mut reached = None;

    let mut reasons = BTreeMap::new();
    for file in files.iter().filter(|it| !table.has_text_of(folder, it)) {
        let is_listed = table.scripts().any(|it| it == base_name(&file.path));
        let has_run = is_listed && table.is_heeded;
        let reason = if let Some(gone) = gone.first()
            && let Some(existing) = existing_table(ledger, folder, &file.path).await?
        {
            reached = table.last_version().filter(|_| !table.is_heeded);
            format!(
                "it creates the table {existing}, which exists, and may sum up what has run as {gone}"
            )
        } else if reached.as_ref().is_some_and(|it| file.version <= *it) {
            "the table lists its version or a later one".to_owned()
        } else if let Some(hole) = hole.as_ref() {
            format!(
                "{} has run and is gone, so it may have become this one, or a part of it",
                hole.path
            )
        } else if is_listed && !table.is_heeded && !ledger.ignores_other_tools {
            "the table lists its name, with another text".to_owned()
        } else if let Some(rival) = rival.filter(|_| !has_run && file.kind == Kind::Flyway('V')) {
            format!(
                "the table {} may be the one of this folder, so earlier versions may be missing",
                rival.name
            )
        } else {
            if has_run {
                note!(
                    "warning: {} has changed since Flyway ran it, and what was added to it does not run",
                    file.path
                );
            }
            continue;
        };
        if !recorded.contains(&&*file.path) {
            reasons.insert(file.path.clone(), reason);
        }
    }
    let table = table.name.clone();
    Ok((!reasons.is_empty()).then_some(Doubts {
        table,
        reasons,
        listed,
    }))
}

/// Returns a table that a file creates, and that the database has already.
async fn existing_table(
    ledger: &Ledger,
    folder: &Folder,
    path: &str,
) -> anyhow::Result<Option<String>> {
    // The last statement may lack its semicolon.
    let text = folder.read(path).unwrap_or_default() + "\n;";
    let created = serde_json::to_string(&Vec::from_iter(created_tables(&text)))?;
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND lower(name) IN (SELECT value FROM json_each(?))";
    let existing = ledger.client.database(&ledger.database.uuid).prepare(sql);
    let existing = existing.bind(created).first::<String>().await;
    existing.with_context(|| format!("look for the tables that {path} creates"))
}
