//! `migrations apply` for a pattern: first the canaries, then the template, and then all others.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::io::Write as _;

use anyhow::ensure;
use serde_json::json;
use tidemark_client::MatchedDatabase;
use tidemark_protocol::DatabaseId;
use tidemark_protocol::pattern::{NamePattern, PatternError};

use super::{BulkMigrator, Inspection, TEMPLATE_FAILED};
use crate::commands::migrations::apply::{Applied, PLAN_ATTEMPTS_MAX, contention_error};
use crate::commands::migrations::{Checks, changed_files};
use crate::output::counted;
use crate::terminal;

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Many databases")]
pub(in super::super) struct RolloutArgs {
    /// Begin with so many databases, or with those of this pattern, and stop if any of them fails
    #[arg(long, value_name = "WHICH", value_parser = Canaries::parse)]
    pub(in super::super) canary: Option<Canaries>,
    /// Stop after the canaries
    #[arg(long, requires = "canary")]
    canary_only: bool,
    /// Stop once so many databases have failed
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    max_failures: u32,
}

#[derive(Clone, Debug)]
pub(in super::super) enum Canaries {
    /// The first databases by name, so that a repeated command takes the same.
    First(usize),
    Named(NamePattern),
}

impl Canaries {
    fn parse(text: &str) -> Result<Self, PatternError> {
        let number = text.parse().map(Self::First);
        number.or_else(|_| text.parse().map(Self::Named))
    }

    fn includes(&self, at: usize, name: &str) -> bool {
        match self {
            Self::First(count) => at < *count,
            Self::Named(pattern) => pattern.matches(name),
        }
    }
}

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
        let tenants = self
            .matching
            .databases
            .iter()
            .filter(|it| !self.is_template(it));
        let mut canaries = Vec::new();
        if let Some(wanted) = &args.canary {
            let chosen = tenants
                .enumerate()
                .filter(|(at, it)| wanted.includes(*at, &it.name));
            canaries.extend(chosen.map(|(_, it)| it.clone()));
            ensure!(
                !canaries.is_empty(),
                "--canary names none of the databases of '{}'",
                self.matching.pattern
            );
        }
        let failures_max = args.max_failures as usize;
        let finished = self.refuse_changed_files(checks, failures_max).await?;
        let tally = RefCell::<Tally>::default();
        let migrate = async |database: &MatchedDatabase| match finished.contains(&database.uuid) {
            true => Ok(()),
            false => self.migrate(database, checks, &tally).await,
        };
        let mut outcomes = self
            .matching
            .each(&canaries, "migrating the canaries", 1, &migrate)
            .await;
        // A deleted canary counts as failed: it has not shown that the files work.
        let have_canaries_failed = outcomes.done().count() < canaries.len();
        let mut is_template_done = true;
        if have_canaries_failed || args.canary_only {
            self.mark_rest_not_tried(&mut outcomes);
        } else {
            is_template_done = self
                .run_template_first(&mut outcomes, "migrating", failures_max, &migrate)
                .await?;
        }

        let tally = tally.take();
        let applied = outcomes
            .done()
            .filter(|(it, ())| tally.behind.contains(&it.uuid))
            .count();
        let current = outcomes.done().count() - applied;
        let mut out = terminal::stdout();
        if self.args.json {
            let report = json!({
                "pattern": self.matching.pattern.to_string(),
                "databases": outcomes.len(),
                "current": current,
                "applied": applied,
                "files": tally.files,
                "others": outcomes.unfinished_as_json(),
            });
            writeln!(out, "{report}")?;
        } else {
            for (file, count) in &tally.files {
                writeln!(out, "applied {file} to {}", counted(*count, "database"))?;
            }
            write!(out, "{}", outcomes.describe_unfinished())?;
            let (all, others) = (
                counted(outcomes.len() as u64, "database"),
                outcomes.unfinished_counts(),
            );
            writeln!(out, "{all}: {current} current, {applied} applied{others}")?;
        }
        let left = counted(outcomes.count_left(), "database");
        ensure!(
            !have_canaries_failed,
            "a canary was not migrated, so the command stopped. Mend the cause and apply again"
        );
        ensure!(is_template_done, TEMPLATE_FAILED);
        ensure!(
            args.canary_only || outcomes.count_left() == 0,
            "{left} may be behind. Mend the cause and apply again, or leave out those that fail with --except"
        );
        Ok(())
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
            changed_files::check(&planned.plan, checks, !planned.migrations.is_empty())?;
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
