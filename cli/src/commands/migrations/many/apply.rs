//! `migrations apply` for a pattern: first the canaries, then the template, and then all others.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::io::Write as _;

use serde_json::json;
use tidemark_client::MatchedDatabase;
use tidemark_protocol::DatabaseId;

use super::{BulkMigrator, Inspection, RolloutArgs};
use crate::commands::migrations::apply::{Applied, PLAN_ATTEMPTS_MAX, contention_error};
use crate::commands::migrations::{Checks, changed_files};
use crate::output::counted;
use crate::terminal;

/// What a command has applied so far.
#[derive(Default)]
struct Tally {
    /// The number of databases for each file.
    files: BTreeMap<String, u64>,
    /// The databases that were found behind. A try whose answer was lost may have brought one up to date.
    behind: HashSet<DatabaseId>,
}

impl BulkMigrator<'_> {
    pub(in super::super) async fn apply(
        &self,
        args: &RolloutArgs,
        checks: &Checks,
    ) -> anyhow::Result<()> {
        let canaries = self.matching.canaries(args)?;
        let failures_max = args.max_failures as usize;
        let finished = self.refuse_changed_files(checks, failures_max).await?;
        let tally = RefCell::<Tally>::default();
        let migrate = async |database: &MatchedDatabase| match finished.contains(&database.uuid) {
            true => Ok(()),
            false => self.migrate(database, checks, &tally).await,
        };
        let rollout = self.matching.roll_out(args, &canaries, &migrate).await?;

        let (outcomes, tally) = (&rollout.outcomes, tally.take());
        let above_limit = match tally.behind.is_empty() {
            true => Vec::new(),
            false => rollout.warn_above_limit(&self.matching.client).await,
        };
        let applied = outcomes
            .done()
            .filter(|(it, ())| tally.behind.contains(&it.uuid))
            .count();
        let current = outcomes.done().count() - applied;
        let mut out = terminal::stdout();
        if self.args.json {
            let mut report = json!({
                "pattern": self.matching.pattern.to_string(),
                "databases": outcomes.len(),
                "current": current,
                "applied": applied,
                "files": tally.files,
                "others": outcomes.unfinished_as_json(),
            });
            if !above_limit.is_empty() {
                report["above_size_limit"] = above_limit.into();
            }
            writeln!(out, "{report}")?;
        } else {
            for (file, count) in &tally.files {
                writeln!(out, "applied {file} to {}", counted(*count, "database"))?;
            }
            let counts = format!("{current} current, {applied} applied");
            writeln!(out, "{}", outcomes.report(&counts))?;
        }
        rollout.finish()
    }

    async fn migrate(
        &self,
        database: &MatchedDatabase,
        checks: &Checks,
        tally: &RefCell<Tally>,
    ) -> anyhow::Result<()> {
        // On a retry, use an import: the earlier request may have timed out because the migration is slow.
        let was_tried = tally.borrow().behind.contains(&database.uuid);
        'plans: for _ in 0..PLAN_ATTEMPTS_MAX {
            let Inspection {
                mut ledger,
                planned,
                ..
            } = self.inspect(database, false).await?;
            changed_files::check(&planned.plan, checks)?;
            changed_files::accept(&planned.plan, checks, &ledger).await?;
            ledger.sends_scripts &= !was_tried;
            let (mut recorded, mut rest) = (planned.plan.recorded(), &planned.migrations[..]);
            while let [migration, later @ ..] = rest {
                tally.borrow_mut().behind.insert(database.uuid);
                match migration
                    .apply(&ledger, &self.args.target, &mut recorded, later)
                    .await?
                {
                    Applied::Outdated => continue 'plans,
                    Applied::ByAnother => {}
                    Applied::Now(_) => {
                        *tally
                            .borrow_mut()
                            .files
                            .entry(migration.name.clone())
                            .or_default() += 1
                    }
                }
                rest = later;
            }
            return Ok(());
        }
        Err(contention_error(&self.table))
    }
}
