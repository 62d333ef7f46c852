//! `migrations undo` restores a database to its state before a migration, unless that would lose a later write.
//!
//! It searches the transaction history backwards for the migration. Only other migrations and their undos may follow it, and they
//! must cancel out. The restore is conditional, so it fails if a write arrives meanwhile.
//!
//! The migration's transaction is the one that inserted its row into the migrations table. A restore can insert that row too, so two
//! more checks apply: the transaction began no later than the row's `applied_at`, and no earlier state has the row. `applied_at` has
//! whole seconds, so an undo waits for that second to end, and a rerun gets a different timestamp.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::json;
use tidemark_client::{Bookmark, Error, FailureKind, HistoryEntry, HistoryQuery, Past};
use tidemark_migrations::folder::Folder;
use tidemark_protocol::Seq;

use super::apply::{PLAN_ATTEMPTS_MAX, contention_error};
use super::ledger::{Entry, Ledger};
use crate::terminal;

/// How many transactions of the history to fetch, on the first and second attempt. The first usually suffices.
const HISTORY_LIMITS: [usize; 2] = [20, 1000];
const WRITTEN_SINCE: &str = "it was written to after this migration, and an undo would lose that. Write a new migration instead";
const NOT_IN_HISTORY: &str = "its history has no state from just before this migration. That is so if the migration was its first write, \
    is older than the history, or came with a template, a branch, a dump or a baseline. Write a new migration instead";

/// Returns the name under which a file is recorded, without the folder that shell completion may have added.
pub(super) fn recorded_name<'a>(folder: &Folder, file: &'a str) -> &'a str {
    let relative = Path::new(file).strip_prefix(&folder.path).ok();
    relative.and_then(Path::to_str).unwrap_or(file)
}

/// Fails for a name that is probably misspelt. Call this if no database has the migration.
pub(super) fn require_file(folder: &Folder, name: &str) -> anyhow::Result<()> {
    ensure!(
        folder.path.join(name).exists(),
        "'{name}' is neither applied nor a file in '{}': `tidemark migrations list` shows the names",
        folder.path.display()
    );
    Ok(())
}

/// Runs the command on one database.
pub(super) async fn run(
    folder: &Folder,
    ledger: &Ledger,
    file: &str,
    as_json: bool,
) -> anyhow::Result<()> {
    let name = recorded_name(folder, file);
    let is_undone = undo(ledger, name).await?;
    if !is_undone {
        require_file(folder, name)?;
    }
    let line = match (as_json, is_undone) {
        (true, _) => json!({ "migration": name, "undone": is_undone }).to_string(),
        (false, true) => format!("undid {name}"),
        (false, false) => format!("{name} is not applied"),
    };
    Ok(writeln!(terminal::stdout(), "{line}")?)
}

/// Undoes a migration. Returns `false` if the database does not have it.
pub(super) async fn undo(ledger: &Ledger, name: &str) -> anyhow::Result<bool> {
    let (client, uuid) = (&ledger.client, &ledger.uuid);
    for _ in 0..PLAN_ATTEMPTS_MAX {
        let present = client.current_bookmark(uuid).await?;
        let entries = ledger.read().await?.unwrap_or_default();
        let Some(entry) = entries.iter().find(|it| it.name == name) else {
            return Ok(false);
        };
        if let Some(last) = entries.last().filter(|it| it.name != name) {
            bail!(
                "{} was applied after this migration: undo that first",
                last.name
            );
        }
        let own = find_transaction(ledger, entry, present).await?;
        if own.bookmark != present {
            let differences = client
                .preview_restore(uuid, Past::Bookmark(own.bookmark))
                .await?;
            ensure!(differences.is_empty(), WRITTEN_SINCE);
        }
        let is_same_second = client
            .database(uuid)
            .prepare("SELECT CURRENT_TIMESTAMP = ?");
        if is_same_second.bind(&*entry.applied_at).first().await? == Some(true) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let before = own.previous_bookmark;
        match client
            .restore_database_if(uuid, Past::Bookmark(before), present)
            .await
        {
            Ok(_) => return Ok(true),
            // The database was written to meanwhile. Retry, which checks that write.
            Err(Error::Failed {
                kind: FailureKind::BadRequest,
                ..
            }) if client.current_bookmark(uuid).await? != present => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(contention_error(&ledger.table))
}

/// Finds the transaction that has applied a migration. Fails if anything but migrations and their undoing came after it.
async fn find_transaction(
    ledger: &Ledger,
    record: &Entry,
    present: Bookmark,
) -> anyhow::Result<HistoryEntry> {
    let records_at = async |state| {
        let records = ledger.read_at(Some(Past::Bookmark(state))).await;
        records.map(Option::unwrap_or_default)
    };
    // Convert to the history's time format, so that the two can be compared as text.
    let second = record.applied_at.replacen(' ', "T", 1);
    for limit in HISTORY_LIMITS {
        let query = HistoryQuery {
            until: Some(Past::Bookmark(present).into()),
            schema_only: false,
            limit,
        };
        let history = ledger.client.database_history(&ledger.uuid, query).await?;
        let (mut after, mut own, is_whole) =
            (records_at(present).await?, None, history.len() < limit);
        // Skip a database's first transaction: it may hold data from an undelete or a copy, which an undo would lose.
        for transaction in history
            .into_iter()
            .filter(|it| it.previous_bookmark.claimed().seq != Seq::ZERO)
        {
            let before = records_at(transaction.previous_bookmark).await?;
            let is_older = transaction.time < second;
            if own.is_some() {
                ensure!(!before.contains(record), WRITTEN_SINCE);
            } else {
                ensure!(before != after, WRITTEN_SINCE);
                let is_in_time = is_older || transaction.time.starts_with(&second);
                if is_in_time && after.iter().filter(|it| !before.contains(it)).eq([record]) {
                    own = Some(transaction);
                }
            }
            if is_older {
                return own.context(NOT_IN_HISTORY);
            }
            after = before;
        }
        if is_whole {
            return own.context(NOT_IN_HISTORY);
        }
    }
    bail!(NOT_IN_HISTORY)
}
