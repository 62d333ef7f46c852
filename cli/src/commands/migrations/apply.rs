//! Applies the pending migrations.
//!
//! Each migration runs in one transaction, which also inserts its row into the migrations table. Another client or a restore may have
//! changed that table since this client read it. The transaction checks for that first and aborts, and the client plans again.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::json;
use tidemark_migrations::file_name::{FileName, Kind};
use tidemark_migrations::layout::{CHECKSUM_SEPARATOR, MigrationFile};
use tidemark_migrations::{script, sections};
use tidemark_protocol::sql::skip_to_statement;
use tidemark_protocol::{Right, failure_texts};

use super::ledger::{Ledger, ROW_MISSING_ERROR, ROW_MISSING_REASON};
use super::plan::Plan;
use super::rebuilds::{RebuildCheck, UnsafeRebuild};
use super::{Checks, DatabaseArgs, changed_files, checksums, local};
use crate::commands::statements::{FlawedGuard, Installed};
use crate::commands::transfer::{Refused, Target};
use crate::progress;
use crate::terminal::{self, note};

/// Lets an administrator's migration pass the size limit. It does nothing for other tokens.
const IGNORE_SIZE_LIMIT: &str = "PRAGMA ignore_size_limit;";

/// How often `apply` recomputes the pending migrations after concurrent changes, before it gives up.
pub(super) const PLAN_ATTEMPTS_MAX: usize = 20;

/// A migration that is ready to run.
pub(super) struct Migration {
    /// The path of its file.
    pub(super) name: String,
    recorded_as: String,
    /// For a repeatable migration, the names of its earlier runs, which are deleted from the migrations table.
    replaces: Vec<String>,
    /// `None` for a migration that is written in a programming language.
    sql: Option<Sql>,
    /// Whether the SQL mentions the migrations table, and so may change it.
    mentions_ledger: bool,
}

/// The parts of a migration's transaction.
struct Sql {
    /// The statements that run before the check that the migrations table is unchanged.
    head: String,
    /// The file's statements.
    body: String,
    /// A comment, and then one line that records the migration as applied.
    record: String,
    /// The statements that store the checksum. They are appended to the last line of `record`.
    checksum: String,
    rebuild: RebuildCheck,
}

pub(super) enum Applied {
    /// This client applied the migration, which led to this bookmark.
    Now(Option<String>),
    ByAnother,
    /// The migration did not run, because the migrations table changed in a way that needs a new plan.
    Outdated,
}

pub(super) async fn run(
    args: &DatabaseArgs,
    checks: &Checks,
    mut migrations: Vec<Migration>,
    plan: &Plan,
    ledger: &Ledger,
) -> anyhow::Result<()> {
    if let Some(applied) = plan.describe_applied().filter(|_| !args.json) {
        note!("{applied}");
    }
    let mut out = terminal::stdout();
    let (mut applied, mut previous, mut newest) = (Vec::new(), None, None);
    let outcome = async {
        changed_files::check(plan, checks)?;
        changed_files::accept(plan, checks, ledger).await?;
        let mut recorded = plan.recorded();
        for _ in 0..PLAN_ATTEMPTS_MAX {
            let mut rest = &migrations[..];
            while let [migration, later @ ..] = rest {
                if applied.is_empty() {
                    let bookmark = ledger.client.current_bookmark(&ledger.uuid).await?;
                    previous = Some(bookmark.to_string());
                }
                let name = &migration.name;
                match migration
                    .apply(ledger, &args.target, &mut recorded, later)
                    .await?
                {
                    Applied::Outdated => break,
                    Applied::ByAnother => note!("another client has just applied {name}"),
                    Applied::Now(bookmark) => {
                        applied.push(name.clone());
                        newest = bookmark;
                        if !args.json {
                            writeln!(out, "applied {name}")?;
                        }
                    }
                }
                rest = later;
            }
            if rest.is_empty() {
                return Ok(());
            }
            note!(
                "another client has changed the table {}, so the folder is compared with it again",
                ledger.table
            );
            let plan = Plan::read(plan.folder.clone(), ledger).await?;
            (migrations, recorded) = (pending(&plan, ledger, checks).await?, plan.recorded());
            changed_files::check(&plan, checks)?;
        }
        Err(contention_error(&ledger.table))
    };
    // The migrations before a failed one stay applied, so the way to undo them is printed in either case.
    let outcome = outcome.await;
    let previous = previous.filter(|_| !applied.is_empty());
    if args.json {
        let report = json!({
            "database": ledger.name,
            "applied": applied,
            "left_out": Vec::from_iter(plan.layout.left_out.values().flatten()),
            "changed": Vec::from_iter(plan.changed.iter().map(|it| &it.path)),
            "missing": Vec::from_iter(plan.missing()),
            "previous_bookmark": previous,
            "bookmark": newest,
            "error": outcome.as_ref().err().map(|error| format!("{error:#}")),
        });
        writeln!(out, "{report}")?;
    } else if let Some(bookmark) = previous {
        let undo = ["db", "restore", &ledger.name, "--to", &bookmark];
        let undo = args.target.nodes().command_line(&undo);
        writeln!(out, "to undo this and all later writes:\n  {undo}")?;
    } else if outcome.is_ok() {
        writeln!(out, "{} has no pending migrations", ledger.name)?;
    }
    outcome
}

/// Reads the files of all pending migrations, so that an unreadable one is found before any runs.
pub(super) async fn pending(
    plan: &Plan,
    ledger: &Ledger,
    checks: &Checks,
) -> anyhow::Result<Vec<Migration>> {
    let misnamed = plan.folder.misnamed()?;
    ensure!(
        misnamed.is_empty(),
        "nothing was applied, because these files look like migrations, but their names do not end in .sql: '{}'. Rename them, \
         or move them out of the folder",
        misnamed.join("', '")
    );
    plan.refuse_applied_by_others(ledger, checks.run_doubtful)?;
    if !checks.ignore_missing {
        plan.refuse_renamed(&ledger.table, |file| ledger.baseline_command(file))?;
        plan.refuse_clashes()?;
    }
    let mut skipped = Vec::new();
    for name in &checks.skip_baseline {
        // `--skip-baseline` may name a baseline that would not run anyway, so that scripts can always pass the flag.
        let left_out = plan.layout.left_out.values().flatten();
        let members = plan.layout.migrations.iter().map(|it| &it.file.path);
        let mut files = members.chain(left_out).filter_map(|it| FileName::of(it));
        let is_named = |it: &FileName| Path::new(name).ends_with(&it.path);
        match files.find(|it| it.kind == Kind::Flyway('B') && is_named(it)) {
            Some(baseline) => skipped.push(baseline.path),
            None => bail!("--skip-baseline: the folder has no baseline {name}"),
        }
    }
    let mut unchecked = Vec::new();
    for name in &checks.skip_row_check {
        unchecked.push(&plan.layout.migrations[plan.find(name)?].name);
    }
    // Omit CREATE TABLE if the table exists: even IF NOT EXISTS needs the `schema` permission, which the token may lack.
    let create = plan.entries.is_none().then(|| ledger.create_statement());
    let create = create.unwrap_or_default();
    let prepare = |migration: &MigrationFile, kept: &BTreeSet<&str>| {
        if let Some(rejection_reason) = &migration.rejection_reason {
            bail!("{rejection_reason}");
        }
        let path = &migration.file.path;
        let text = plan.folder.read(path)?;
        let up = sections::up(&text)?;
        if up.leaves_out_unmarked {
            note!("left out (it undoes a migration): the SQL below `-- Down` in {path}");
        }
        let body = script::prepare(&up.sql)?;
        if skip_to_statement(&body).is_empty() {
            note!("warning: {path} is empty: it has no statement to run");
        }
        let skips_checks = unchecked.contains(&&migration.name);
        let check = script::drop_check(&body).filter(|_| !skips_checks);
        let check = check.unwrap_or_default();
        // A node deduplicates imports of identical files. A unique SQL comment keeps two clients' imports apart.
        let unique = ledger.client.new_request_id();
        let record = ledger.record_statements(migration) + &ledger.assert_recorded_sql(kept);
        let mentions_ledger = body.to_lowercase().contains(&ledger.table.to_lowercase());
        let mut checksum = String::new();
        // Also recreate the checksum table after a DROP: an ORM may drop it, because it is not in the model.
        if plan.checksums.is_none() || (mentions_ledger && script::drops_table(&body)) {
            checksum += &checksums::create_statement(&ledger.table);
        }
        // Store no checksum for a repeatable migration, which is meant to change.
        if migration.file.kind != Kind::Flyway('R') {
            checksum += &checksums::store_statement(
                &ledger.table,
                &migration.name,
                &checksums::with_line_ends(&text),
            );
        }
        let sql = Sql {
            head: format!(
                "{IGNORE_SIZE_LIMIT}{}{create}{check}",
                script::CHECK_DOUBLE_QUOTES
            ),
            rebuild: RebuildCheck::new(&body, skips_checks),
            body,
            record: format!("-- {unique}\n{record}"),
            checksum,
        };
        Ok((sql, mentions_ledger))
    };
    let (mut migrations, mut kept) = (Vec::new(), plan.applied());
    for migration in plan.pending() {
        let name = migration.file.path.clone();
        if migration.has_version_gap && skipped.contains(&name) {
            note!("left out (only a new database begins with a baseline): {name}");
            continue;
        }
        kept.insert(&migration.name);
        let sql = (migration.file.kind != Kind::Program).then(|| prepare(migration, &kept));
        let (sql, mentions_ledger) = sql.transpose().with_context(|| name.clone())?.unzip();
        migrations.push(Migration {
            sql,
            mentions_ledger: mentions_ledger == Some(true),
            replaces: migration.earlier_runs.clone(),
            recorded_as: migration.name.clone(),
            name,
        });
    }
    if !migrations.is_empty()
        && let Some(guard) = checks
            .review
            .new_open_guard(&ledger.client, &ledger.uuid)
            .await?
    {
        bail!(
            "nothing was applied, because the migrations would release a guard that may admit everybody. {guard}. Replace the \
             pending migration that has it with a mended one. If another database has applied that file, add a migration that \
             mends it instead. To release it as it is, give --skip-statements-check"
        );
    }
    for warning in &checks.review.warnings {
        note!("warning: {warning}");
    }
    if !migrations.is_empty() {
        check_earlier_guards(plan, checks)?;
    }
    Ok(migrations)
}

/// Fails if a pending migration has a `require` that admits everybody, although a later one replaces it: `apply` may stop between
/// the two. A new database has no users yet, and must be able to run the whole folder.
fn check_earlier_guards(plan: &Plan, checks: &Checks) -> anyhow::Result<()> {
    let (is_new, mut installed) = (plan.recorded().is_empty(), Vec::new());
    let all = plan.layout.migrations.iter();
    let releases = Vec::from_iter(
        all.filter_map(|it| Some((it, local::statements_in(&plan.folder, &it.file.path)?))),
    );
    for ((migration, sql), (next, _)) in releases.iter().zip(releases.iter().skip(1)) {
        let guards = FlawedGuard::in_migration(sql).into_iter();
        let open = Vec::from_iter(
            guards
                .filter(FlawedGuard::is_error)
                .map(|it| it.to_string()),
        );
        if !plan.is_pending(migration) {
            installed.clone_from(&open);
        }
        let (path, mending) = (&migration.file.path, &next.file.path);
        for guard in open.iter().filter(|_| plan.is_pending(next)) {
            let text = format!(
                "{path} has a guard that admits everybody until {mending} is applied. {guard}"
            );
            ensure!(
                is_new || installed.contains(guard) || checks.skip_statements_check,
                "nothing was applied, because {text}. Replace that file if no database has applied it, or give --skip-statements-check"
            );
            note!("warning: {text}");
        }
    }
    Ok(())
}

impl Migration {
    /// Runs this migration if the migrations table matches `recorded`, and updates `recorded`. `later` are the migrations after it.
    pub(super) async fn apply(
        &self,
        ledger: &Ledger,
        target: &Target,
        recorded: &mut BTreeSet<String>,
        later: &[Self],
    ) -> anyhow::Result<Applied> {
        let name = &self.name;
        let Some(Sql {
            head,
            body,
            record,
            checksum,
            rebuild,
        }) = &self.sql
        else {
            bail!(
                "{name} is a program, which only its own tool can run: replace it with SQL, or do its work yourself and \
                 record it with `{}`",
                ledger.baseline_command(name)
            );
        };
        let mut checksum = Some(checksum.as_str());
        let (client, uuid) = (&ledger.client, &ledger.uuid);
        let before = match local::mentions_statements(body) {
            true => Some(Installed::read(client, uuid).await?),
            false => None,
        };
        // The loop ends: each retry either drops the checksum, or follows another client applying one of our migrations.
        while !recorded.contains(&self.recorded_as) {
            let unchanged = ledger.assert_unchanged_sql(recorded);
            let store = checksum.unwrap_or_default();
            let script =
                |searches: &str| format!("{head}{unchanged}{body}\n{searches}{record}{store}\n");
            let send = |sql: String| async move { ledger.run(target, name, &sql).await };
            let running = rebuild.run((client, uuid), script, send);
            let error = match progress::with_spinner(format!("applying {name}"), running).await {
                Ok((bookmark, warnings)) => {
                    for warning in warnings {
                        note!("warning: {name}: {warning}");
                    }
                    if checksum.is_none() {
                        note!(
                            "warning: {name} gets no checksum, because the token lacks the right 'schema' to create the table {}",
                            checksums::table(&ledger.table)
                        );
                    }
                    if let Some(before) = &before
                        && let Some(changes) = before.changes(client, uuid).await
                    {
                        note!("{name} {changes}");
                    }
                    recorded.retain(|it| !self.replaces.contains(it));
                    recorded.insert(self.recorded_as.clone());
                    if self.mentions_ledger && !later.is_empty() {
                        *recorded = ledger.names().await?;
                        ensure!(
                            recorded.contains(&self.recorded_as),
                            missing_row_message(name)
                        );
                    }
                    return Ok(Applied::Now(bookmark));
                }
                Err(error) => error,
            };
            if !error.is::<Refused>() && !error.is::<UnsafeRebuild>() {
                return Err(error.context(format!("apply {name} (it is safe to try again)")));
            }
            // The token lacks permission to create the checksum table. Retry without storing the checksum.
            if failure_texts::is_missing_right(&error.to_string(), Right::Schema)
                && checksum.take().is_some()
            {
                continue;
            }
            // Reread the migrations table, to distinguish a concurrent change to it from an error in the file.
            let now = ledger.names().await;
            let now = now.with_context(|| format!("{name} did not run ({error})"))?;
            if now == *recorded {
                ensure!(
                    !error.is::<UnsafeRebuild>(),
                    "{name} was not applied: {error}. To apply it as it is, give --skip-row-check {name}"
                );
                return Err(self.error_with_location(&script(""), &error.to_string()));
            }
            let ours = || std::iter::once(self).chain(later);
            let (gone, new) = (&*recorded - &now, &now - &*recorded);
            // A missing row suggests a restore, unless a migration edited the table or the row was a repeatable migration's.
            let may_have_deleted =
                ours().any(|it| it.mentions_ledger && new.contains(&it.recorded_as));
            if let Some(gone) = gone
                .iter()
                .find(|it| !may_have_deleted && !it.contains(CHECKSUM_SEPARATOR))
            {
                bail!(missing_row_message(gone));
            }
            let is_foreseen = !new.is_empty()
                && new
                    .iter()
                    .all(|new| ours().any(|it| it.recorded_as == *new))
                && gone
                    .iter()
                    .all(|gone| ours().any(|it| it.replaces.contains(gone)));
            if !is_foreseen {
                return Ok(Applied::Outdated);
            }
            *recorded = now;
        }
        Ok(Applied::ByAnother)
    }

    /// Rewrites the node's error to name the file and line. Its statement number is dropped, as it counts our added statements.
    fn error_with_location(&self, sql: &str, refusal: &str) -> anyhow::Error {
        let name = &self.name;
        if let Some(harm) = failure_texts::why_check_drops_failed(refusal) {
            return anyhow!(
                "{name} was rolled back: {harm}. To keep the rows that refer to a rebuilt table, begin the file with \
                 `PRAGMA foreign_keys=OFF;` and copy none of them back. If they should go or get other references, make that \
                 change before the drop. To apply it as it is, give --skip-row-check {name}; rows go only after \
                 `tidemark db edit DATABASE --drop-protection false`"
            );
        }
        let location = failure_texts::split_location(refusal);
        let message = without_offset(location.map_or(refusal, |(message, ..)| message));
        match location {
            // Show no line number for the last line, which this command appended. Foreign key violations are reported on it.
            Some((_, line, statement)) if line != sql.lines().count() => {
                anyhow!("{name}, line {line}: {message}, in {statement}")
            }
            Some(_) if message.starts_with(ROW_MISSING_ERROR) => {
                anyhow!("{name} was rolled back, because {ROW_MISSING_REASON}")
            }
            Some(_) | None => anyhow!("{name}: {message}"),
        }
    }
}

pub(super) fn contention_error(table: &str) -> anyhow::Error {
    anyhow!("other clients keep changing the table {table}: try again when they are done")
}

fn missing_row_message(name: &str) -> String {
    format!(
        "{name} is no longer recorded as applied, so the database may have been restored meanwhile. No further migration has \
         run: check the database, and apply again"
    )
}

/// Removes the offset from the node's error, because it also counts the statements that were added.
fn without_offset(message: &str) -> String {
    match message.rsplit_once(" at offset ") {
        Some((before, after)) => [
            before,
            after.trim_start_matches(|it: char| it.is_ascii_digit()),
        ]
        .concat(),
        None => message.to_owned(),
    }
}
