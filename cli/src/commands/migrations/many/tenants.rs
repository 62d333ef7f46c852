//! The databases of a pattern with their template, and the order of a rollout: the canaries, the template, and then all others.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context as _, bail, ensure};
use tidemark_client::{CellId, Client, DatabaseInfo, FailureKind, MatchedDatabase};
use tidemark_protocol::pattern::{NamePattern, PatternError, is_scratch};

use crate::commands::matching::{Matching, MatchingArgs, Outcome, Outcomes};
use crate::commands::sizes;
use crate::output::counted;

pub(super) const TEMPLATE_FAILED: &str = "the command did not finish the template, so it went no further. Mend the cause and run it again";

/// Lists a database's own tables. Those of migration tools are left out, because unrelated databases have them too.
const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%' \
                      AND name NOT LIKE '%migration%' AND name <> 'alembic_version'";

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Many databases")]
pub(in super::super) struct ManyArgs {
    /// Include the template of these databases, so that none is missed that is created meanwhile
    #[arg(long, value_name = "DATABASE")]
    template: Option<String>,
    /// If no database matches, do the template alone, unless another database looks like a copy of it
    #[arg(long, requires = "template")]
    allow_empty: bool,
    #[command(flatten)]
    matching: MatchingArgs,
}

impl ManyArgs {
    /// Whether a flag is given that makes no sense without a pattern.
    pub(in super::super) fn needs_pattern(&self) -> bool {
        self.template.is_some() || !self.matching.except.is_empty()
    }
}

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
    pub(super) max_failures: u32,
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

/// The databases that match a pattern, followed by their template.
#[derive(Clone, derive_more::Deref)]
pub(super) struct Tenants {
    #[deref]
    matching: Matching,
    pub(super) template: Option<MatchedDatabase>,
    /// The number of databases that matched.
    pub(super) matched: usize,
}

/// The outcomes of a rollout.
pub(super) struct Rollout<T> {
    pub(super) outcomes: Outcomes<T>,
    /// Why the rollout is not complete.
    failure: Option<String>,
}

impl Tenants {
    pub(super) async fn list(
        client: &Client,
        pattern: NamePattern,
        args: &ManyArgs,
    ) -> anyhow::Result<Self> {
        let template = match &args.template {
            Some(name) => {
                let found = client.describe_database(name).await;
                let found = found.with_context(|| format!("look up the template {name}"))?;
                Some(matched(&found)?)
            }
            None => None,
        };
        let mut matching = Matching::list_or_none(client, pattern, &args.matching).await?;
        matching.refuse_unmarked_branches().await?;
        let matched = matching.databases.len();
        match &template {
            _ if matched > 0 => {}
            Some(template) if args.allow_empty => refuse_copies(&matching, template).await?,
            Some(_) => bail!(
                "no database matches '{}'. If there is no tenant yet, add --allow-empty",
                matching.pattern
            ),
            None => bail!("no database matches '{}'", matching.pattern),
        }
        if let Some(template) = &template {
            matching.databases.retain(|it| it.uuid != template.uuid);
            matching.databases.push(template.clone());
        }
        Ok(Self {
            matching,
            template,
            matched,
        })
    }

    pub(super) fn is_template(&self, database: &MatchedDatabase) -> bool {
        self.template
            .as_ref()
            .is_some_and(|it| it.uuid == database.uuid)
    }

    /// Returns the databases that a rollout begins with.
    pub(super) fn canaries(&self, args: &RolloutArgs) -> anyhow::Result<Vec<MatchedDatabase>> {
        let Some(wanted) = args.canary.as_ref().filter(|_| self.matched > 0) else {
            return Ok(Vec::new());
        };
        let tenants = self.databases.iter().filter(|it| !self.is_template(it));
        let chosen = tenants
            .enumerate()
            .filter(|(at, it)| wanted.includes(*at, &it.name));
        let canaries = Vec::from_iter(chosen.map(|(_, it)| it.clone()));
        ensure!(
            !canaries.is_empty(),
            "--canary names none of the databases of '{}'",
            self.pattern
        );
        Ok(canaries)
    }

    /// Runs `migrate` on the canaries, on the template, and on all others.
    pub(super) async fn roll_out<T>(
        &self,
        args: &RolloutArgs,
        canaries: &[MatchedDatabase],
        migrate: &impl AsyncFn(&MatchedDatabase) -> anyhow::Result<T>,
    ) -> anyhow::Result<Rollout<T>> {
        let mut outcomes = self
            .each(canaries, "migrating the canaries", 1, migrate)
            .await;
        let failures_max = args.max_failures as usize;
        // A deleted canary counts as failed: it has not shown that the migration works.
        let failure = if outcomes.done().count() < canaries.len() {
            Some(
                "a canary was not migrated, so the command stopped. Mend the cause and apply again"
                    .to_owned(),
            )
        } else if args.canary_only {
            None
        } else if !self
            .run_template_first(&mut outcomes, "migrating", failures_max, migrate)
            .await?
        {
            Some(TEMPLATE_FAILED.to_owned())
        } else {
            (outcomes.count_left() > 0).then(|| {
                let left = counted(outcomes.count_left(), "database");
                format!("{left} may be behind. Mend the cause and apply again, or leave out those that fail with --except")
            })
        };
        if failure.is_some() || args.canary_only {
            self.mark_rest_not_tried(&mut outcomes);
        }
        Ok(Rollout { outcomes, failure })
    }

    /// Runs `work` on the template database, if any, and then on the databases that have no outcome yet. If the template fails, skips
    /// the others and returns `false`.
    pub(super) async fn run_template_first<T>(
        &self,
        outcomes: &mut Outcomes<T>,
        doing: &str,
        failures_max: usize,
        work: &impl AsyncFn(&MatchedDatabase) -> anyhow::Result<T>,
    ) -> anyhow::Result<bool> {
        let mut databases = self.databases.clone();
        if let Some(template) = &self.template {
            let (only, doing) = (
                std::slice::from_ref(template),
                format!("{doing} the template"),
            );
            let of_template = self.each(only, &doing, 1, work).await;
            let is_done = of_template.done().count() == 1;
            outcomes.extend(of_template.0);
            if !is_done {
                self.mark_rest_not_tried(outcomes);
                return Ok(false);
            }
            // List again, to include databases that were created from the template before `work` changed it.
            databases = self.list_again().await?;
        }
        let others = without_outcome(&databases, outcomes);
        outcomes.extend(self.each(&others, doing, failures_max, work).await.0);
        Ok(true)
    }

    /// Marks the databases that have no outcome yet as `NotTried`.
    pub(super) fn mark_rest_not_tried<T>(&self, outcomes: &mut Outcomes<T>) {
        let others = without_outcome(&self.databases, outcomes);
        outcomes.extend(others.into_iter().map(|it| (it, Outcome::NotTried)));
    }
}

impl<T> Rollout<T> {
    /// Returns the names of the migrated databases that are above their size limit, and warns of them.
    pub(super) async fn warn_above_limit(&self, client: &Client) -> Vec<String> {
        let done = self.outcomes.done().map(|(it, _)| it.uuid.to_string());
        let done = HashSet::<String>::from_iter(done);
        sizes::warn_above_limit(client, |it| done.contains(&it.uuid)).await
    }

    /// Fails unless every database that the rollout was meant for is migrated.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        self.failure.map_or(Ok(()), |failure| bail!(failure))
    }
}

/// Returns those of these databases that have no outcome yet.
fn without_outcome<T>(
    databases: &[MatchedDatabase],
    outcomes: &Outcomes<T>,
) -> Vec<MatchedDatabase> {
    let known: HashSet<_> = outcomes.iter().map(|(it, _)| it.uuid).collect();
    let others = databases.iter().filter(|it| !known.contains(&it.uuid));
    others.cloned().collect()
}

/// Fails if a database outside the pattern is a copy of the template, or has most of its tables: the pattern is then misspelt.
async fn refuse_copies(matching: &Matching, template: &MatchedDatabase) -> anyhow::Result<()> {
    let client = &matching.client;
    let tables_of = async |uuid: String| {
        let tables = client.database(uuid).prepare(TABLES).all::<String>().await;
        tables.map(|it| BTreeSet::from_iter(it.rows))
    };
    let uuid = template.uuid.to_string();
    let own = tables_of(uuid.clone()).await.context("read the template")?;
    for other in client
        .list_databases()
        .await
        .context("list the databases")?
    {
        if other.uuid == uuid
            || is_scratch(&other.name)
            || matching.pattern.matches(&other.name)
            || matching.is_left_out(&other.name)
        {
            continue;
        }
        let is_copy = other.parent.as_ref() == Some(&uuid)
            || match tables_of(other.uuid.clone()).await {
                Ok(tables) => 2 * tables.intersection(&own).count() > own.len(),
                Err(error)
                    if matches!(
                        error.kind(),
                        Some(FailureKind::Forbidden | FailureKind::NoDatabase)
                    ) =>
                {
                    false
                }
                Err(error) => {
                    return Err(error)
                        .with_context(|| format!("compare {} with the template", other.name));
                }
            };
        ensure!(
            !is_copy,
            "no database matches '{}', but {name} looks like a copy of {}. Correct the pattern, or add --except {name}",
            matching.pattern,
            template.name,
            name = other.name
        );
    }
    Ok(())
}

fn matched(found: &DatabaseInfo) -> anyhow::Result<MatchedDatabase> {
    Ok(MatchedDatabase {
        uuid: found.uuid.parse()?,
        name: found.name.clone(),
        cell: found.cell.unwrap_or(CellId::HOME),
        is_being_created: false,
    })
}
