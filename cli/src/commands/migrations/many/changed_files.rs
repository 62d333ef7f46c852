//! Before a rollout writes anything, it looks for databases that have applied another text of a file.
//!
//! A check in each database would not do: one that is behind cannot know which text the canaries have tried.

use std::collections::{BTreeMap, HashSet};

use anyhow::ensure;
use tidemark_client::MatchedDatabase;
use tidemark_protocol::DatabaseId;

use super::Many;
use crate::commands::migrations::{Checks, changed_files};
use crate::output::{counted, first_few};
use crate::terminal::note;

impl Many<'_> {
    /// Fails if a file has changed and any database is behind. Returns the databases in which there is nothing to do.
    pub(super) async fn refuse_changed_files(
        &self,
        checks: &Checks,
        failures_max: usize,
    ) -> anyhow::Result<HashSet<DatabaseId>> {
        let look =
            async |database: &MatchedDatabase| Ok(self.look_at(database, false).await?.planned);
        let matching = self.matching.without_retries();
        let outcomes = matching
            .each(&matching.databases, "reading", failures_max, look)
            .await;
        let (mut changed, mut finished) = (BTreeMap::<&str, Vec<_>>::new(), HashSet::new());
        for (database, planned) in outcomes.done() {
            let (accepted, others) = changed_files::split(&planned.plan, checks)?;
            for file in others {
                changed.entry(&file.path).or_default().push(&database.name);
            }
            if accepted.is_empty() && planned.migrations.is_empty() {
                finished.insert(database.uuid);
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
        let unread = outcomes.count_left();
        ensure!(
            changed.is_empty() || (!is_any_behind && unread == 0),
            changed_files::refusal(&Vec::from_iter(changed.into_keys()))
        );
        if is_any_behind && unread > 0 {
            note!(
                "warning: {} could not be checked for changed files beforehand",
                counted(unread, "database")
            );
        }
        Ok(finished)
    }
}
