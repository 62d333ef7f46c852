//! Finds the files whose SQL has changed since they were applied. No migration runs until the user has dealt with them.

use anyhow::{Context as _, ensure};
use tidemark_migrations::file_name::{FileName, Kind};

use super::ledger::Ledger;
use super::plan::Plan;
use super::undo::recorded_name;
use super::{Checks, checksums};
use crate::terminal::note;

#[derive(Debug)]
pub(super) struct ChangedFile {
    pub(super) path: String,
    pub(super) recorded_as: String,
    /// The file's current checksum.
    checksum: String,
    /// Whether only the line endings inside string literals differ.
    pub(super) only_line_ends: bool,
}

/// Returns the applied files that differ from their stored checksum. Files without one are skipped.
pub(super) fn find(plan: &Plan) -> anyhow::Result<Vec<ChangedFile>> {
    let mut changed = Vec::new();
    for migration in plan
        .layout
        .migrations
        .iter()
        .filter(|it| !plan.is_pending(it))
    {
        let Some(stored) = plan
            .checksums
            .as_ref()
            .and_then(|it| it.get(&migration.name))
        else {
            continue;
        };
        let text = plan.folder.read(&migration.file.path)?;
        let checksum = checksums::with_line_ends(&text);
        if checksum != *stored {
            changed.push(ChangedFile {
                path: migration.file.path.clone(),
                recorded_as: migration.name.clone(),
                checksum,
                only_line_ends: stored.starts_with(&checksums::of(&text)),
            });
        }
    }
    Ok(changed)
}

/// Finds the pending files that seem to be applied under another name, with other SQL. Returns each path with the recorded name.
pub(super) fn find_renamed(plan: &Plan) -> anyhow::Result<Vec<(&str, &str)>> {
    let mut renamed = Vec::new();
    for name in plan.missing() {
        let stored = plan.checksums.as_ref().and_then(|it| it.get(name));
        let old = FileName::of(name).filter(|it| it.kind != Kind::Down);
        let (Some(stored), Some(old)) = (stored, old) else {
            continue;
        };
        let (mut alike, mut is_unchanged) = (Vec::new(), false);
        for migration in plan.pending() {
            if !migration.has_version_gap && old.may_be_renamed_to(&migration.file) {
                let path = migration.file.path.as_str();
                is_unchanged |= stored.starts_with(&checksums::of(&plan.folder.read(path)?));
                alike.push((path, name));
            }
        }
        if !is_unchanged {
            renamed.extend(alike);
        }
    }
    Ok(renamed)
}

/// Returns the advice for a file that [`find_renamed`] has found.
pub(super) fn describe_renamed(path: &str, old: &str) -> String {
    format!(
        "{path} seems to be {old}, which is applied already, but its SQL differs. If you renamed and edited that file, give it its \
         old name and text again, or take its work back with `tidemark migrations undo {old}`"
    )
}

/// Returns the changed files that `--accept-changed` names, and then the others.
pub(super) fn split<'p>(
    plan: &'p Plan,
    checks: &Checks,
) -> anyhow::Result<(Vec<&'p ChangedFile>, Vec<&'p ChangedFile>)> {
    let mut named = Vec::new();
    for name in &checks.accept_changed {
        let index = plan.find(recorded_name(&plan.folder, name));
        named.push(&plan.layout.migrations[index.context("--accept-changed")?].name);
    }
    Ok(plan
        .changed
        .iter()
        .partition(|it| named.contains(&&it.recorded_as)))
}

/// Fails if a file has changed, unless `--accept-changed` names it.
pub(super) fn check(plan: &Plan, checks: &Checks) -> anyhow::Result<()> {
    let (_, others) = split(plan, checks)?;
    let paths = Vec::from_iter(others.iter().map(|it| &*it.path));
    ensure!(paths.is_empty(), refusal(&paths));
    Ok(())
}

/// Stores the present checksums of the files that `--accept-changed` names.
pub(super) async fn accept(plan: &Plan, checks: &Checks, ledger: &Ledger) -> anyhow::Result<()> {
    for ChangedFile {
        path,
        recorded_as,
        checksum,
        ..
    } in split(plan, checks)?.0
    {
        let sql = checksums::store_statement(&ledger.table, recorded_as, checksum);
        let stored = ledger.client.database(&ledger.uuid).exec(sql).await;
        stored.with_context(|| format!("store the checksum of {path}"))?;
        note!("accepted the new text of {path}, without running it again");
    }
    Ok(())
}

pub(super) fn refusal(paths: &[&str]) -> String {
    format!(
        "nothing was applied, because {} changed after being applied. Put the old text back, and make the change in a new \
         migration. Or take the old text's work back with `tidemark migrations undo`, so that the new text runs. If it need not run \
         where the old one has, give --accept-changed {}",
        paths.join(", "),
        paths.join(" --accept-changed ")
    )
}
