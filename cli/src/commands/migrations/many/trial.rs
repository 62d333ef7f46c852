//! `migrations apply --try` for a pattern: tries the databases on which a migration is most likely to be slow or to fail.

use std::cmp::Reverse;
use std::io::Write as _;

use anyhow::{bail, ensure};
use serde_json::json;
use tidemark_client::MatchedDatabase;
use tidemark_protocol::pattern::TRIAL_MARK;

use super::list::{Group, groups};
use super::{BulkMigrator, Inspection};
use crate::commands::migrations::Checks;
use crate::commands::migrations::trial::{self, Interrupted};
use crate::output::counted;
use crate::terminal;

/// The trial covers this many of the largest databases, plus up to this many with other schemas or migrations.
const SAMPLE_SIZE: usize = 5;

impl BulkMigrator<'_> {
    pub(in super::super) async fn try_on_branches(&self, checks: &Checks) -> anyhow::Result<()> {
        self.refuse_changed_files(checks, usize::MAX).await?;
        let outcomes = self.read_states().await;
        let mut groups = groups(&outcomes);
        groups.retain(|it| !it.state.pending.is_empty());
        let behind: usize = groups.iter().map(|it| it.databases.len()).sum();
        let _once = terminal::deduplicate_notes();
        let (mut out, mut reports, mut failed) = (terminal::stdout(), Vec::new(), Vec::new());
        let chosen = choose_sample(&groups);
        for database in &chosen {
            let name = &database.name;
            let tried = async {
                let Inspection {
                    ledger, planned, ..
                } = self.inspect(database, false).await?;
                let (migrations, recorded) = (&planned.migrations, planned.plan.recorded());
                let prefix = format!("{TRIAL_MARK}{}-", trial::stem(name));
                let changes =
                    trial::try_on_branch(&prefix, migrations, recorded, &ledger, &self.args.target)
                        .await?;
                anyhow::Ok((
                    Vec::from_iter(migrations.iter().map(|it| it.name.clone())),
                    changes,
                ))
            };
            match tried.await {
                Err(error) if error.is::<Interrupted>() => bail!(error),
                Err(error) => {
                    failed.push(&**name);
                    match self.args.json {
                        true => {
                            reports.push(json!({ "database": name, "error": format!("{error:#}") }))
                        }
                        false => writeln!(out, "failed on {name}: {error:#}")?,
                    }
                }
                Ok((files, changes)) if self.args.json => {
                    reports.push(json!({ "database": name, "tried": files, "changes": changes }));
                }
                Ok((files, _)) if files.is_empty() => {
                    writeln!(out, "another client has just migrated {name}")?
                }
                Ok((files, changes)) => {
                    writeln!(
                        out,
                        "tried {} on {name}\n{}",
                        files.join(", "),
                        trial::show(changes)
                    )?;
                }
            }
        }
        if self.args.json {
            let (pattern, others) = (
                self.matching.pattern.to_string(),
                outcomes.unfinished_as_json(),
            );
            let report = json!({ "pattern": pattern, "behind": behind, "trials": reports, "others": others });
            writeln!(out, "{report}")?;
        } else {
            write!(out, "{}", outcomes.describe_unfinished())?;
            let all = counted(outcomes.len() as u64, "database");
            writeln!(
                out,
                "{all}: {behind} behind, {} of them tried; nothing was applied",
                chosen.len()
            )?;
        }
        ensure!(
            failed.is_empty(),
            "the trial failed on {}",
            failed.join(", ")
        );
        let unread = outcomes.count_left();
        ensure!(
            unread == 0,
            "{} could not be read",
            counted(unread, "database")
        );
        Ok(())
    }
}

/// Returns the largest databases, and then the largest of each group that has none of those.
fn choose_sample<'o>(groups: &[Group<'o>]) -> Vec<&'o MatchedDatabase> {
    let numbered = groups.iter().enumerate();
    let all = numbered.flat_map(|(group, it)| {
        it.databases
            .iter()
            .map(move |(database, bytes)| (group, *database, *bytes))
    });
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, database, bytes)| (Reverse(*bytes), &database.name));
    let (mut chosen, mut has_group) = (Vec::new(), vec![false; groups.len()]);
    for (group, database, _) in all {
        let is_new = !std::mem::replace(&mut has_group[group], true);
        if chosen.len() < SAMPLE_SIZE || (is_new && chosen.len() < 2 * SAMPLE_SIZE) {
            chosen.push(database);
        }
    }
    chosen
}
