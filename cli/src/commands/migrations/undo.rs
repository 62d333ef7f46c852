//! `migrations undo` restores the state before a migration, but only if that loses no write.
//!
//! It finds the migration's own transaction in the history. That is the first one to have the record, around the time that the
//! record gives. A later one may bring the record too, if it is a restore, but that can bring rows as well. The present state must
//! have the content that this transaction left. The leader then restores only if the present state is still the newest.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use anyhow::{bail, ensure};
use serde_json::json;
use tidemark_client::{Bookmark, Error, FailureKind, HistoryEntry, HistoryQuery, Past};
use tidemark_protocol::Seq;

use super::apply::{PLANS_MAX, keeps_changing};
use super::folder::Folder;
use super::ledger::{Entry, Ledger};
use crate::terminal;

/// The numbers of transactions to look through. Most databases need only the first, short list.
const LOOKED_AT: [usize; 2] = [20, 1000];
const WRITTEN_SINCE: &str = "it was written to after this migration, and an undo would lose that. Write a new migration instead";
const NOT_IN_HISTORY: &str = "its history has no state from before this migration, as in a copy or a branch that began with it. Write a new migration instead";
/// Returns the content that the preview of a restore does not compare.
const COUNTERS: &str = "SELECT json_array((SELECT json_group_object(name, seq) FROM sqlite_sequence), user_version, application_id) \
    FROM pragma_user_version, pragma_application_id";

/// Returns the name under which a file is recorded. The shell may have put the folder before it.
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
    for _ in 0..PLANS_MAX {
        let present = client.current_bookmark(uuid).await?;
        let entries = ledger.read().await?.unwrap_or_default();
        let Some(entry) = entries.iter().find(|it| it.name == name) else {
            return Ok(false);
        };
        let own = find_transaction(ledger, entry, present).await?;
        ensure!(
            has_content_of(ledger, own.bookmark, present).await?,
            WRITTEN_SINCE
        );
        let before = own.previous_bookmark;
        match client
            .restore_database_if(uuid, Past::Bookmark(before), present)
            .await
        {
            Ok(_) => return Ok(true),
            // The next round finds out what was written meanwhile.
            Err(Error::Failed {
                kind: FailureKind::BadRequest,
                ..
            }) if client.current_bookmark(uuid).await? != present => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(keeps_changing(&ledger.table))
}

/// Finds the transaction that has applied a migration.
async fn find_transaction(
    ledger: &Ledger,
    migration: &Entry,
    present: Bookmark,
) -> anyhow::Result<HistoryEntry> {
    // The history has the time at which a transaction began. Both times sort as text, and the record's has whole seconds.
    let second = migration.applied_at.replacen(' ', "T", 1);
    let is_older = |it: &HistoryEntry| it.time < second;
    let is_younger = |it: &HistoryEntry| it.time > second && !it.time.starts_with(&second);
    for limit in LOOKED_AT {
        let query = HistoryQuery {
            until: Some(Past::Bookmark(present).into()),
            schema_only: false,
            limit,
        };
        let mut history = ledger.client.database_history(&ledger.uuid, query).await?;
        match history.iter().position(is_older) {
            Some(at) => history.truncate(at + 1),
            None if history.len() == limit => continue,
            None => {}
        }
        for transaction in history.into_iter().rev().take_while(|it| !is_younger(it)) {
            let after = names_at(ledger, transaction.bookmark).await?;
            if after.contains(&migration.name) {
                // A copy or a branch begins with its rows too.
                ensure!(
                    transaction.previous_bookmark.claimed().seq != Seq::ZERO,
                    NOT_IN_HISTORY
                );
                let before = names_at(ledger, transaction.previous_bookmark).await?;
                ensure!(
                    after.difference(&before).eq([&migration.name]),
                    NOT_IN_HISTORY
                );
                return Ok(transaction);
            }
        }
        bail!(NOT_IN_HISTORY);
    }
    bail!(WRITTEN_SINCE)
}

/// Whether the present state has the same schema and rows as a past one. It may, after later migrations were undone.
async fn has_content_of(
    ledger: &Ledger,
    past: Bookmark,
    present: Bookmark,
) -> anyhow::Result<bool> {
    if past == present {
        return Ok(true);
    }
    let (client, uuid) = (&ledger.client, &ledger.uuid);
    let counters = client.database(uuid).prepare(COUNTERS);
    let counters_at = |state| counters.clone().at(Past::Bookmark(state)).first::<String>();
    Ok(counters_at(past).await? == counters_at(present).await?
        && client
            .preview_restore(uuid, Past::Bookmark(past))
            .await?
            .is_empty())
}

async fn names_at(ledger: &Ledger, state: Bookmark) -> anyhow::Result<BTreeSet<String>> {
    let entries = ledger.read_at(Some(Past::Bookmark(state))).await?;
    Ok(entries.into_iter().flatten().map(|it| it.name).collect())
}
