//! Applies the pending migrations.
//!
//! A migration and its record are one import, and so one transaction. If two clients apply the same migration, the second
//! record violates the table's unique key, and that client's whole transaction is rolled back.

use std::io::Write as _;

use anyhow::{Context as _, anyhow};
use serde_json::json;

use super::folder::Folder;
use super::ledger::Ledger;
use super::{DatabaseArgs, script};
use crate::commands::transfer::{Refused, Target};
use crate::progress;
use crate::terminal::{self, note};

/// A migration that is ready to run. Its SQL includes its record.
pub(super) struct Migration {
    pub(super) name: String,
    sql: String,
}

pub(super) enum Applied {
    /// This client applied the migration, which led to this bookmark.
    Now(Option<String>),
    ByAnother,
}

pub(super) async fn run(args: &DatabaseArgs) -> anyhow::Result<()> {
    let (folder, ledger) = args.open().await?;
    let database = &ledger.database;
    let mut out = terminal::stdout();
    let (mut applied, mut previous, mut newest) = (Vec::new(), None, None);
    let migrations = pending(&folder, &ledger).await?;
    let outcome = async {
        for migration in &migrations {
            if applied.is_empty() {
                let bookmark = ledger.client.current_bookmark(&database.uuid).await?;
                previous = Some(bookmark.to_string());
            }
            let name = &migration.name;
            match migration.apply(&ledger, &args.target).await? {
                Applied::ByAnother => note!("another client has just applied {name}"),
                Applied::Now(bookmark) => {
                    applied.push(name);
                    newest = bookmark;
                    if !args.json {
                        writeln!(out, "applied {name}")?;
                    }
                }
            }
        }
        anyhow::Ok(())
    };
    // The migrations before a failed one stay applied, so the way to undo them is printed in either case.
    let outcome = outcome.await;
    let previous = previous.filter(|_| !applied.is_empty());
    if args.json {
        let report = json!({
            "database": database.name,
            "applied": applied,
            "previous_bookmark": previous,
            "bookmark": newest,
            "error": outcome.as_ref().err().map(|error| format!("{error:#}")),
        });
        writeln!(out, "{report}")?;
    } else if let Some(bookmark) = previous {
        let undo = ["db", "restore", &database.name, "--to", &bookmark];
        let undo = args.target.nodes().command_line(&undo);
        writeln!(out, "to undo this and all later writes:\n  {undo}")?;
    } else if outcome.is_ok() {
        writeln!(out, "{} has no pending migrations", database.name)?;
    }
    outcome
}

/// Reads the files of all pending migrations, so that an unreadable one is found before any runs.
pub(super) async fn pending(folder: &Folder, ledger: &Ledger) -> anyhow::Result<Vec<Migration>> {
    let mut names = folder.names()?;
    let entries = ledger.read().await?;
    names.retain(|name| entries.iter().flatten().all(|entry| entry.name != *name));
    // Even with IF NOT EXISTS, this needs a right that a migration of rows does not need.
    let create = entries.is_none().then(|| ledger.create_statement());
    let create = create.unwrap_or_default();
    let read = |name: String| {
        let body = script::prepare(&folder.read(&name)?).with_context(|| name.clone())?;
        // A node treats identical files as one import. The comment keeps those of two clients apart.
        let unique = ledger.client.new_request_id();
        let record = ledger.record_statement(&name);
        let sql = format!("{create}{body}\n-- {unique}\n{record}\n");
        Ok(Migration { name, sql })
    };
    names.into_iter().map(read).collect()
}

impl Migration {
    pub(super) async fn apply(&self, ledger: &Ledger, target: &Target) -> anyhow::Result<Applied> {
        let name = &self.name;
        let endpoint = target.endpoint(&ledger.client, &ledger.database.uuid)?;
        let running = endpoint.run_sql(&self.sql);
        let error = match progress::during(format!("applying {name}"), running).await {
            Ok(bookmark) => return Ok(Applied::Now(bookmark)),
            Err(error) => error,
        };
        if !error.is::<Refused>() {
            return Err(error.context(format!("apply {name} (it is safe to try again)")));
        }
        if let Ok(Some(entries)) = ledger.read().await
            && entries.iter().any(|entry| entry.name == *name)
        {
            return Ok(Applied::ByAnother);
        }
        Err(self.locate(&error.to_string()))
    }

    /// Names the place of an error by its line. The node's statement number also counts the statements that were added.
    fn locate(&self, refusal: &str) -> anyhow::Error {
        let name = &self.name;
        let (message, place) = refusal
            .split_once(", in statement ")
            .unwrap_or((refusal, ""));
        let place = place.split_once(" on line ");
        match place.and_then(|(_, rest)| rest.split_once(": ")) {
            // The last line is the record. Foreign keys are checked there.
            Some((line, statement)) if line.parse() != Ok(self.sql.lines().count()) => {
                anyhow!("{name}, line {line}: {message}, in {statement}")
            }
            Some(_) | None => anyhow!("{name}: {message}"),
        }
    }
}
