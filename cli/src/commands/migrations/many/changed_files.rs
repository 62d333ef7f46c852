//! Before migrating many databases, checks whether any of them has applied a different version of a migration file.
//!
//! The check spans all databases. Otherwise a file edited in mid-rollout would run unnoticed on those that have not applied it yet.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;

use anyhow::{bail, ensure};
use tidemark_client::MatchedDatabase;
use tidemark_protocol::DatabaseId;

use super::{BulkMigrator, PreparedPlan};
use crate::commands::matching::{Outcome, Outcomes};
use crate::commands::migrations::plan::Plan;
use crate::commands::migrations::{Checks, changed_files};
use crate::output::{counted, first_few};
use crate::terminal::note;

impl BulkMigrator<'_> {
    /// Fails if an applied file was edited. Returns the up-to-date databases.
    pub(super) async fn refuse_changed_files(
        &self,
        checks: &Checks,
        failures_max: usize,
    ) -> anyhow::Result<HashSet<DatabaseId>> {
        let outcomes = self
            .read_plans(&self.matching.databases, failures_max)
            .await;
        // Reread the failed databases without checking their pending files, to still get what they have applied.
        let refused = outcomes
            .iter()
            .filter(|(_, it)| matches!(it, Outcome::Failed(_) | Outcome::NotTried));
        let refused = Vec::from_iter(refused.map(|(it, _)| it.clone()));
        let unchecked = self.without_checks().read_plans(&refused, usize::MAX).await;
        let unread = outcomes.count_left() - refused.len() as u64 + unchecked.count_left();
        for (database, planned) in unchecked.done().filter(|_| !checks.ignore_missing) {
            if let Some((path, old)) = changed_files::find_renamed(&planned.plan)?.pop() {
                bail!(
                    "nothing was applied, because in {}, {}. If it is a new migration, give --ignore-missing",
                    database.name,
                    changed_files::describe_renamed(path, old)
                );
            }
        }
        let all = outcomes.done().chain(unchecked.done());
        let plans = Vec::from_iter(all.map(|(database, it)| (&database.name, &it.plan)));
        let mut changed = BTreeMap::<&str, Vec<_>>::new();
        for &(name, plan) in &plans {
            for file in changed_files::split(plan, checks)?.1 {
                changed.entry(&file.path).or_default().push(name);
            }
        }
        for (path, names) in &changed {
            let count = counted(names.len() as u64, "database");
            note!(
                "another text of {path} was applied to {count}: {}",
                first_few(names)
            );
        }
        let is_any_behind = outcomes.done().any(|(_, it)| !it.migrations.is_empty());
        ensure!(
            changed.is_empty(),
            changed_files::refusal(&Vec::from_iter(changed.into_keys()))
        );
        if is_any_behind && unread > 0 {
            note!(
                "warning: {} could not be checked for changed files beforehand",
                counted(unread, "database")
            );
        }
        let (mut pending, mut finished) = (HashSet::new(), HashSet::new());
        for (database, planned) in outcomes.done() {
            pending.extend(planned.migrations.iter().map(|it| it.name.as_str()));
            let (accepted, _) = changed_files::split(&planned.plan, checks)?;
            if accepted.is_empty() && planned.migrations.is_empty() {
                finished.insert(database.uuid);
            }
        }
        warn_of_line_ends(&plans, &pending);
        Ok(finished)
    }

    async fn read_plans(
        &self,
        databases: &[MatchedDatabase],
        failures_max: usize,
    ) -> Outcomes<Rc<PreparedPlan>> {
        let read =
            async |database: &MatchedDatabase| Ok(self.inspect(database, false).await?.planned);
        let matching = self.matching.without_retries();
        matching
            .each(databases, "reading", failures_max, read)
            .await
    }

    /// Returns the same command, except that it neither reads nor refuses pending files.
    fn without_checks(&self) -> Self {
        Self {
            args: self.args,
            checks: None,
            folder: self.folder.clone(),
            table: self.table.clone(),
            matching: self.matching.clone(),
            plans: RefCell::default(),
        }
    }
}

/// Warns of each pending file whose string literals had different line endings when some databases applied it.
fn warn_of_line_ends(plans: &[(&String, &Plan)], pending: &HashSet<&str>) {
    let mut differing = BTreeMap::<&str, Vec<_>>::new();
    for &(name, plan) in plans {
        for file in &plan.line_end_changes {
            if pending.contains(file.path.as_str()) {
                differing.entry(&file.path).or_default().push(name);
            }
        }
    }
    for (path, names) in &differing {
        note!(
            "warning: the strings in {path} had other line ends (LF or CRLF) when it was applied to {}. The databases that apply it \
             now get different text. To give all the same, save the file with its old line ends, and undo it where the new ones ran",
            first_few(names)
        );
    }
}
