//! `migrations apply --try`: applies the migrations to a temporary branch, and shows what they changed there.

use std::collections::BTreeSet;
use std::io::Write as _;

use anyhow::{Context as _, ensure};
use serde::Serialize;
use serde_json::json;
use tidemark_client::{FailureKind, Past, RestoreChanges};
use tidemark_protocol::node::{Difference, SchemaChange};
use tidemark_protocol::pattern::TRIAL_MARK;

use super::apply::{Applied, Migration};
use super::ledger::Ledger;
use super::{DatabaseArgs, checksums};
use crate::commands::db::{INDEX_DIFFERS, row_cells};
use crate::commands::transfer::Target;
use crate::terminal::note;
use crate::{output, progress, terminal};

/// How many bytes of the database's name are kept in the branch's name.
const NAME_BYTES_KEPT: usize = 100;

/// What the migrations do to one table, index, view or trigger.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    #[serde(rename = "type")]
    kind: String,
    name: String,
    schema: Option<&'static str>,
    rows_added: u64,
    rows_deleted: u64,
    rows_changed: u64,
    /// Its rows could not be compared.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    uncounted: bool,
    /// More of its rows may be changed than were counted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    uncounted_updates: bool,
    /// The three numbers of rows, each if it is known.
    #[serde(skip)]
    known_counts: [Option<u64>; 3],
}

/// The user has pressed Ctrl-C.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub(super) struct Interrupted;

pub(super) async fn run(
    args: &DatabaseArgs,
    migrations: &[Migration],
    recorded: BTreeSet<String>,
    ledger: &Ledger,
) -> anyhow::Result<()> {
    let database = &ledger.name;
    let mut changes = Vec::new();
    if !migrations.is_empty() {
        let prefix = format!("{}-{TRIAL_MARK}", stem(database));
        let tried = try_on_branch(&prefix, migrations, recorded, ledger, &args.target).await;
        changes =
            tried.with_context(|| format!("the trial failed, and {database} is unchanged"))?;
    }
    let names: Vec<&str> = migrations.iter().map(|it| it.name.as_str()).collect();
    let mut out = terminal::stdout();
    if args.json {
        let report = json!({ "database": database, "tried": names, "changes": changes });
        return Ok(writeln!(out, "{report}")?);
    }
    if names.is_empty() {
        return Ok(writeln!(out, "{database} has no pending migrations")?);
    }
    for name in names {
        writeln!(out, "tried {name}")?;
    }
    writeln!(out, "{}", show(changes))?;
    writeln!(out, "{database} is unchanged; to apply, leave out --try")?;
    Ok(())
}

/// Shortens the name of a database, so that there is room for the rest of its branch's name.
pub(super) fn stem(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_KEPT)]
}

/// Makes a branch whose name begins with `prefix`, tries the migrations, and deletes the branch, also after an error or Ctrl-C.
pub(super) async fn try_on_branch(
    prefix: &str,
    migrations: &[Migration],
    recorded: BTreeSet<String>,
    ledger: &Ledger,
    target: &Target,
) -> anyhow::Result<Vec<Change>> {
    let (client, name) = (&ledger.client, format!("{prefix}{:08x}", fastrand::u32(..)));
    let stop = tidemark_server::stop_token()?;
    // Ctrl-C does not end this wait, because the branch could then appear after its deletion.
    let branch = client.branch_database(&ledger.uuid, &name, None);
    let context = || format!("create the branch {name}");
    let changes = match progress::with_spinner("creating a branch", branch).await {
        Ok(database) => {
            let branch = Ledger {
                name: database.name,
                uuid: database.uuid,
                ..ledger.clone()
            };
            let tried =
                stop.run_until_cancelled(apply_and_diff(migrations, recorded, &branch, target));
            tried.await.unwrap_or_else(|| Err(Interrupted.into()))
        }
        Err(error) if error.may_have_happened() => Err(error).with_context(context),
        Err(error) if error.kind() == Some(FailureKind::Forbidden) => {
            let rights = format!("--try needs the rights schema and administer on '{prefix}*'");
            return Err(error).context(rights);
        }
        Err(error) => return Err(error).with_context(context),
    };
    match progress::with_spinner("deleting the branch", client.delete_database(&name)).await {
        Err(error) if error.kind() != Some(FailureKind::NoDatabase) => {
            let delete = target.nodes().command_line(&["db", "delete", &name]);
            note!("the branch may be left; to delete it:\n  {delete}");
            changes.and(Err(error).context("delete the branch"))
        }
        Ok(()) | Err(_) => changes,
    }
}

async fn apply_and_diff(
    migrations: &[Migration],
    mut recorded: BTreeSet<String>,
    branch: &Ledger,
    target: &Target,
) -> anyhow::Result<Vec<Change>> {
    let uuid = &branch.uuid;
    // This request waits until the branch is copied.
    let slow_client = target.client(tidemark_protocol::contract::DEADLINE_MAX)?;
    let before =
        progress::with_spinner("copying the database", slow_client.current_bookmark(uuid)).await;
    let before = before.with_context(|| format!("read the branch {}", branch.name))?;
    for (index, migration) in migrations.iter().enumerate() {
        let applied = migration.apply(branch, target, &mut recorded, &migrations[index + 1..]);
        ensure!(
            !matches!(applied.await?, Applied::Outdated),
            "another client has just applied other migrations: try again"
        );
    }
    let preview = slow_client.restore_changes(uuid, Past::Bookmark(before));
    let found = progress::with_spinner("comparing", preview).await;
    let mut found = found.context("the migrations ran, but the comparison failed")?;
    let own_tables = [branch.table.clone(), checksums::table(&branch.table)];
    found.differences.retain(|it| {
        !own_tables
            .iter()
            .any(|own| own.eq_ignore_ascii_case(&it.name))
            && !it.name.starts_with("sqlite_")
    });
    Ok(found
        .differences
        .iter()
        .map(|it| Change::new(it, &found))
        .collect())
}

impl Change {
    fn new(difference: &Difference, all: &RestoreChanges) -> Self {
        let known_counts @ [added, _, changed] = all.known_counts(difference);
        Self {
            uncounted: added.is_none(),
            uncounted_updates: added.is_some() && changed.is_none(),
            known_counts,
            kind: difference.kind.clone(),
            name: difference.name.clone(),
            schema: match difference.schema {
                SchemaChange::Same => None,
                SchemaChange::Changed => Some("altered"),
                SchemaChange::OnlyNow => Some("created"),
                SchemaChange::OnlyThen => Some("dropped"),
            },
            rows_added: difference.rows_only_now,
            rows_deleted: difference.rows_only_then,
            rows_changed: difference.rows_changed,
        }
    }
}

pub(super) fn show(changes: Vec<Change>) -> String {
    if changes.is_empty() {
        return "no table or row would change".to_owned();
    }
    let mut table = output::blank_table();
    table.set_header(["type", "name", "schema", "adds", "deletes", "changes"]);
    for change in changes {
        let rows = row_cells(change.known_counts);
        let schema = match change.schema {
            None if change.known_counts == [Some(0); 3] => INDEX_DIFFERS,
            schema => schema.unwrap_or_default(),
        };
        let names = [&*change.kind, &change.name, schema].map(terminal::escape);
        table.add_row(names.into_iter().chain(rows));
    }
    output::render_table(table)
}
