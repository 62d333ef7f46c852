//! Runs an operation on every database whose name matches a pattern, and collects the outcomes.
//!
//! Unreachable databases are retried in rounds, until `--retry-for` passes without progress. When one database is unreachable, the
//! round skips the others in the same cell (Raft group), because each of them would also wait for a full timeout.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use tidemark_client::{CellId, Client, FailureKind, MatchedDatabase, NodeError};
use tidemark_protocol::pattern::{NamePattern, is_scratch};
use tokio::time::{Instant, sleep};

use super::transfer::OutcomeUnknown;
use crate::access::failure_kinds;
use crate::output::{counted, first_few};
use crate::progress::{Progress, with_spinner};
use crate::terminal;

/// The time between two rounds.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The flags of a command that takes a pattern.
#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Many databases")]
pub(crate) struct MatchingArgs {
    /// Leave out this database, or those of this pattern; may be given several times
    #[arg(long, value_name = "PATTERN")]
    pub(crate) except: Vec<NamePattern>,
    /// How many databases to work on at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// For about how long to try again those that do not answer, once all others are done
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = humantime::parse_duration)]
    retry_for: Duration,
}

/// The databases that matched when the command began.
#[derive(Clone)]
pub(crate) struct Matching {
    pub(crate) client: Client,
    pub(crate) pattern: NamePattern,
    args: MatchingArgs,
    /// The matching databases, sorted by name.
    pub(crate) databases: Vec<MatchedDatabase>,
}

/// The outcome of the work on one database.
pub(crate) enum Outcome<T> {
    Done(T),
    /// A permanent failure, with its message.
    Failed(String),
    /// A failure that a retry may fix, with its message. The work may have taken effect.
    Unreachable(String),
    Deleted,
    /// The command stopped before it reached this database.
    NotTried,
}

/// Each database with its outcome.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(crate) struct Outcomes<T>(pub(crate) Vec<(MatchedDatabase, Outcome<T>)>);

impl MatchingArgs {
    fn leaves_out(&self, name: &str) -> bool {
        self.except.iter().any(|it| it.fits(name))
    }
}

async fn list(client: &Client, pattern: &NamePattern) -> anyhow::Result<Vec<MatchedDatabase>> {
    let text = pattern.to_string();
    let listed = with_spinner(
        "listing the databases",
        client.list_matching_databases(&text),
    )
    .await;
    listed.with_context(|| format!("list the databases of '{pattern}'"))
}

impl Matching {
    /// Lists the databases. Fails if there is none.
    pub(crate) async fn list(
        client: &Client,
        pattern: NamePattern,
        args: &MatchingArgs,
    ) -> anyhow::Result<Self> {
        let matching = Self::list_or_none(client, pattern, args).await?;
        ensure!(
            !matching.databases.is_empty(),
            "no database matches '{}'",
            matching.pattern
        );
        Ok(matching)
    }

    /// Like [`Self::list`], but accepts a pattern that matches nothing.
    pub(crate) async fn list_or_none(
        client: &Client,
        pattern: NamePattern,
        args: &MatchingArgs,
    ) -> anyhow::Result<Self> {
        let mut databases = list(client, &pattern).await?;
        let has_matches = !databases.is_empty();
        for except in &args.except {
            // It may also name a copy of a template that lies outside the pattern.
            ensure!(
                !has_matches
                    || databases.iter().any(|it| except.fits(&it.name))
                    || !list(client, except).await?.is_empty(),
                "--except '{except}' matches no database: correct it, or leave it out"
            );
        }
        databases.retain(|it| !args.leaves_out(&it.name));
        ensure!(
            !has_matches || !databases.is_empty(),
            "--except leaves out all databases of '{pattern}'"
        );
        Ok(Self {
            client: client.clone(),
            args: args.clone(),
            pattern,
            databases,
        })
    }

    /// Fails if a database is a branch of another in the list, and is named as releases until 0.5.0
    /// named scratch branches. Only the user knows whether it is a customer.
    pub(crate) async fn refuse_unmarked_branches(&self) -> anyhow::Result<()> {
        let by_name =
            HashMap::<_, _>::from_iter(self.databases.iter().map(|it| (&*it.name, it.uuid)));
        for MatchedDatabase { name, uuid, .. } in &self.databases {
            let words = name
                .match_indices("-agent-")
                .chain(name.match_indices("-try-"));
            for parent in words.filter_map(|(at, _)| by_name.get(&name[..at])) {
                let found = self.client.describe_database(&uuid.to_string()).await;
                let found = found.with_context(|| format!("look up {name}"))?;
                ensure!(
                    found.parent != Some(parent.to_string()) || is_scratch(name),
                    "{name} is a branch of another database of '{}', and is named like those of an agent or of --try: \
                     delete it, or add --except {name}. If it is a customer, branch it under another name first",
                    self.pattern
                );
            }
        }
        Ok(())
    }

    /// Whether `--except` names a database.
    pub(crate) fn is_left_out(&self, name: &str) -> bool {
        self.args.leaves_out(name)
    }

    /// Returns the databases that match now.
    pub(crate) async fn list_again(&self) -> anyhow::Result<Vec<MatchedDatabase>> {
        let mut databases = list(&self.client, &self.pattern).await?;
        databases.retain(|it| !self.is_left_out(&it.name));
        Ok(databases)
    }

    /// Returns a copy that does not retry unreachable databases.
    pub(crate) fn without_retries(&self) -> Self {
        let mut copy = self.clone();
        copy.args.retry_for = Duration::ZERO;
        copy
    }

    /// Runs `work` on each database, with retries. Starts no new work once `failures_max` have failed.
    pub(crate) async fn each<T>(
        &self,
        databases: &[MatchedDatabase],
        doing: &str,
        failures_max: usize,
        work: impl AsyncFn(&MatchedDatabase) -> anyhow::Result<T>,
    ) -> Outcomes<T> {
        let progress = Progress::items(doing, databases.len() as u64).hide_others();
        let _once = terminal::deduplicate_notes();
        let mut outcomes = Vec::from_iter(databases.iter().map(|_| Outcome::NotTried));
        let mut left = Vec::from_iter(0..databases.len());
        let (failures, mut progressed_at) = (Cell::new(0), Instant::now());
        loop {
            let silent = UnreachableCells::default();
            // Returns the outcome, and whether `work` was called.
            let attempt = async |database: &MatchedDatabase| {
                if failures.get() >= failures_max {
                    return (Outcome::NotTried, false);
                }
                if let Some(error) = silent.errors.borrow().get(&database.cell).cloned() {
                    return (Outcome::Unreachable(error), false);
                }
                let began = Instant::now();
                let outcome = match work(database).await {
                    Ok(done) => Outcome::Done(done),
                    Err(error) => silent.classify_error(database, &error, began.elapsed()),
                };
                failures.set(failures.get() + usize::from(matches!(outcome, Outcome::Failed(_))));
                if !matches!(outcome, Outcome::Unreachable(_)) {
                    progress.inc(1);
                }
                (outcome, true)
            };
            let attempt = &attempt;
            let mut round = stream::iter(std::mem::take(&mut left))
                .map(|at| async move { (at, attempt(&databases[at]).await) })
                .buffer_unordered(self.args.concurrency.into());
            let mut retry_last = Vec::new();
            while let Some((at, (outcome, was_tried))) = round.next().await {
                match outcome {
                    Outcome::Unreachable(_) if was_tried => retry_last.push(at),
                    Outcome::Unreachable(_) => left.push(at),
                    Outcome::Done(_) | Outcome::Failed(_) => progressed_at = Instant::now(),
                    Outcome::Deleted | Outcome::NotTried => {}
                }
                // `NotTried` must not overwrite the outcome of an earlier round.
                if !matches!(outcome, Outcome::NotTried) {
                    outcomes[at] = outcome;
                }
            }
            // Retry the failed attempts last, so that one broken database does not block the rest of its cell.
            left.append(&mut retry_last);
            self.mark_deleted(databases, &mut outcomes).await;
            left.retain(|at| matches!(outcomes[*at], Outcome::Unreachable(_)));
            // Expect the next round to take as long as this one's slowest failure. Stop unless half of that fits in `--retry-for`.
            if left.is_empty()
                || failures.get() >= failures_max
                || progressed_at.elapsed() + silent.longest_wait.get() / 2 >= self.args.retry_for
            {
                let mut outcomes = Vec::from_iter(databases.iter().cloned().zip(outcomes));
                // Omit databases that never came to exist: their creation failed, or another database got the name.
                outcomes.retain(|(it, outcome)| {
                    !(it.is_being_created && matches!(outcome, Outcome::Deleted))
                });
                return Outcomes(outcomes);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Changes the errors of databases that no longer exist to `Deleted`. They stay errors if the home cell is unreachable.
    async fn mark_deleted<T>(&self, databases: &[MatchedDatabase], outcomes: &mut [Outcome<T>]) {
        let is_error = |it: &Outcome<T>| matches!(it, Outcome::Failed(_) | Outcome::Unreachable(_));
        if !outcomes.iter().any(is_error) {
            return;
        }
        let pattern = self.pattern.to_string();
        let Ok(listed) = self.client.list_matching_databases(&pattern).await else {
            return;
        };
        let listed: HashSet<_> = listed.iter().map(|it| it.uuid).collect();
        for (database, outcome) in databases.iter().zip(outcomes) {
            // A template need not match the pattern, so its absence from the list proves nothing.
            let is_gone = self.pattern.matches(&database.name) && !listed.contains(&database.uuid);
            if is_error(outcome) && is_gone {
                *outcome = Outcome::Deleted;
            }
        }
    }
}

/// The cells that were overloaded or unreachable in one retry round. The round skips their remaining databases.
#[derive(Default)]
struct UnreachableCells {
    errors: RefCell<HashMap<CellId, String>>,
    longest_wait: Cell<Duration>,
}

impl UnreachableCells {
    /// Classifies a failed attempt. If the error is transient, marks the database's cell as unreachable.
    fn classify_error<T>(
        &self,
        database: &MatchedDatabase,
        error: &anyhow::Error,
        waited: Duration,
    ) -> Outcome<T> {
        let text = format!("{error:#}").replace(&database.uuid.to_string(), "UUID");
        // Retry "no such database": the listing includes databases that are still being created or were just deleted.
        if is_missing(error) {
            return Outcome::Unreachable(text);
        }
        if !is_transient(error) {
            return Outcome::Failed(text);
        }
        self.longest_wait.set(self.longest_wait.get().max(waited));
        // Use the cell's first error for all its databases, so that the report groups them.
        let mut errors = self.errors.borrow_mut();
        Outcome::Unreachable(errors.entry(database.cell).or_insert(text).clone())
    }
}

fn is_missing(error: &anyhow::Error) -> bool {
    failure_kinds(error).any(|kind| kind == FailureKind::NoDatabase)
}

/// Whether the error comes from a node or a cell that is busy or unreachable.
fn is_transient(error: &anyhow::Error) -> bool {
    let is_silent =
        |cause: &NodeError| matches!(cause, NodeError::Unanswered(_) | NodeError::Broken(_));
    let mut causes = error.chain();
    failure_kinds(error).any(FailureKind::retryable)
        || error.is::<OutcomeUnknown>()
        || causes.any(|cause| {
            let rejection = cause.downcast_ref::<Box<tidemark_client::Rejection>>();
            cause.downcast_ref().is_some_and(is_silent)
                || rejection.is_some_and(|it| it.is_temporary())
        })
}

impl<T> Outcome<T> {
    /// Returns this outcome's label in reports, or `None` for `Done`.
    fn label(&self) -> Option<&'static str> {
        match self {
            Self::Done(_) => None,
            Self::Failed(_) => Some("failed"),
            Self::Unreachable(_) => Some("unreachable"),
            Self::Deleted => Some("deleted"),
            Self::NotTried => Some("not tried"),
        }
    }

    fn error(&self) -> Option<&str> {
        match self {
            Self::Failed(error) | Self::Unreachable(error) => Some(error),
            Self::Done(_) | Self::Deleted | Self::NotTried => None,
        }
    }
}

impl<T> Outcomes<T> {
    /// Returns the databases whose work is done, with its results.
    pub(crate) fn done(&self) -> impl Iterator<Item = (&MatchedDatabase, &T)> {
        self.iter().filter_map(|(database, outcome)| match outcome {
            Outcome::Done(done) => Some((database, done)),
            Outcome::Failed(_) | Outcome::Unreachable(_) | Outcome::Deleted | Outcome::NotTried => {
                None
            }
        })
    }

    /// Counts the databases that exist, and whose work is not known to be done.
    pub(crate) fn count_left(&self) -> u64 {
        let is_left = |it: &Outcome<T>| !matches!(it, Outcome::Done(_) | Outcome::Deleted);
        self.iter().filter(|(_, it)| is_left(it)).count() as u64
    }

    /// Groups the names of the databases whose work is not done, by the kind of outcome and the error.
    fn groups(&self) -> BTreeMap<(&'static str, Option<&str>), Vec<&str>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (database, outcome) in self.iter() {
            if let Some(label) = outcome.label() {
                groups
                    .entry((label, outcome.error()))
                    .or_default()
                    .push(&*database.name);
            }
        }
        groups
    }

    /// Returns the counts of the outcomes other than done, such as `, 2 failed, 1 deleted`.
    pub(crate) fn unfinished_counts(&self) -> String {
        let mut counts = BTreeMap::<_, usize>::new();
        for ((label, _), names) in self.groups() {
            *counts.entry(label).or_default() += names.len();
        }
        counts.iter().fold(String::new(), |text, (label, count)| {
            format!("{text}, {count} {label}")
        })
    }

    /// Returns lines that name the databases whose work is not done, and say why. All that have failed are named.
    pub(crate) fn describe_unfinished(&self) -> String {
        let mut text = String::new();
        for ((label, error), names) in self.groups() {
            let count = counted(names.len() as u64, "database");
            let names = match label {
                "failed" => names.join(", "),
                _ => first_few(&names),
            };
            let _ = writeln!(text, "{label}, {count}: {names}"); // Writing to a String cannot fail.
            text.extend(error.map(|error| format!("  {error}\n")));
        }
        text
    }

    /// Returns [`Self::describe_unfinished`], and a last line that counts all databases. `done` has the counts of the others.
    pub(crate) fn report(&self, done: &str) -> String {
        let (unfinished, others) = (self.describe_unfinished(), self.unfinished_counts());
        let all = counted(self.len() as u64, "database");
        format!("{unfinished}{all}: {done}{others}")
    }

    /// Like [`Self::describe_unfinished`], as JSON and with all names.
    pub(crate) fn unfinished_as_json(&self) -> serde_json::Value {
        let groups = self.groups().into_iter();
        serde_json::Value::from_iter(groups.map(|((label, error), names)| {
            serde_json::json!({ "outcome": label, "error": error, "databases": names })
        }))
    }
}
