//! The audit trail: who made, branched, changed, restored, exported, imported or deleted a database, revoked a token, or was refused
//! something, as log lines of the target `audit`.
//!
//! A deed has one line, of the node that does it: when it has ended, or when nobody is left who would hear of the end. A request
//! has one line at most for what it was refused, and all of them together [`REFUSALS_MAX`] a second; the next line says how many
//! were left out. No line has a token, a link or SQL. What clients say of themselves is cut; the log quotes it.
//!
//! The same is kept in a table that administrators can ask: [`super::trail`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::env::Clock;
use tidemark_protocol::{DatabaseId, Failure};
use tokio::time::Instant;
use tracing::info;

use super::Owner;
use super::trail::{AuditEntry, AuditTrail, Wanted};

/// What a filter calls these lines.
const TARGET: &str = "audit";
/// Refusals that are logged in a second.
const REFUSALS_MAX: u32 = 20;
const SECOND: Duration = Duration::from_secs(1);
/// Characters of a text of others.
const TEXT_CHARS_MAX: usize = 128;

/// Whose request it is.
#[derive(Clone, Debug)]
pub(crate) enum Who {
    /// Whoever reaches a node that asks for no token.
    Anybody,
    /// Whoever has a link to a file.
    Link,
    /// Whoever has this token.
    Known(Arc<Subject>),
    /// Whoever has no token that counts.
    Stranger,
}

/// Whom a token is for.
#[derive(Debug)]
pub(crate) struct Subject {
    name: String,
    /// Its identifier, or its place in the file.
    token: String,
    /// Who owns the transactions that this token opens.
    pub(super) owner: Owner,
    /// Requests that are going on by this token.
    pub(super) busy: AtomicUsize,
    /// Rows that were read for it lately, as `pace` counts them.
    pub(super) rows: AtomicU64,
}

impl Subject {
    /// Whoever has the token at this place in the file, from 1 on.
    pub(crate) fn of_file(place: usize, owner: Owner) -> Self {
        Self {
            name: "token-file".to_owned(),
            token: place.to_string(),
            owner,
            busy: AtomicUsize::new(0),
            rows: AtomicU64::new(0),
        }
    }

    /// Whom a signed token names, and its identifier.
    pub(crate) fn signed(name: Option<&str>, token: Option<&str>, owner: Owner) -> Self {
        let cut = |text: Option<&str>| text.map_or_else(String::new, cut);
        Self {
            name: cut(name),
            token: cut(token),
            owner,
            busy: AtomicUsize::new(0),
            rows: AtomicU64::new(0),
        }
    }
}

impl Who {
    fn name(&self) -> &str {
        match self {
            Self::Anybody => "anybody",
            Self::Link => "link",
            Self::Known(subject) => &subject.name,
            Self::Stranger => "stranger",
        }
    }

    fn token(&self) -> Option<&str> {
        match self {
            Self::Known(subject) => Some(&subject.token),
            Self::Anybody | Self::Link | Self::Stranger => None,
        }
    }
}

fn cut(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// What something was done to.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    name: String,
    database: Option<DatabaseId>,
    /// The database that it was made out of.
    source: Option<String>,
}

impl Object {
    /// A database.
    pub(crate) fn database(name: Option<String>, database: DatabaseId) -> Self {
        Self {
            name: name.unwrap_or_default(),
            database: Some(database),
            source: None,
        }
    }

    /// Anything else, or a database by what the request calls it.
    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: cut(name),
            database: None,
            source: None,
        }
    }

    /// Made out of another database.
    pub(crate) fn out_of(self, source: Option<String>) -> Self {
        Self { source, ..self }
    }
}

/// Tells the log, and the table if there is one.
#[derive(Clone)]
pub(crate) struct Audit(Arc<Told>);

struct Told {
    refusals: Refusals,
    table: Option<AuditTrail>,
    clock: Arc<dyn Clock>,
}

/// Something that is being done.
struct Deed {
    audit: Audit,
    action: &'static str,
    who: Who,
    object: Object,
    outcome: &'static str,
}

impl Audit {
    pub(crate) fn new(table: Option<AuditTrail>, clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Told {
            refusals: Refusals::default(),
            table,
            clock,
        }))
    }

    /// Does `work`, and has the trail tell of it.
    ///
    /// Boxes it before anything is awaited: a node's future is large, and each frame around it would hold it once more.
    pub(crate) fn deed<T>(
        &self,
        action: &'static str,
        who: Who,
        object: Object,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> impl Future<Output = Result<T, Failure>> {
        let work = Box::pin(work);
        let mut deed = Deed {
            audit: self.clone(),
            action,
            who,
            object,
            outcome: "unknown",
        };
        async move {
            let done = work.await;
            deed.ends(done.as_ref().err());
            done
        }
    }

    /// Tells what was refused.
    pub(crate) fn refuse(&self, who: &Who, object: Option<&Object>, why: &impl fmt::Display) {
        let Some(left_out) = self.0.refusals.turn() else {
            return;
        };
        let database = object.and_then(|object| object.database);
        let object = object.map(|object| object.name.as_str());
        info!(
            target: TARGET,
            action = "refuse",
            who = who.name(),
            token = who.token(),
            object,
            database = database.map(display),
            why = %why,
            left_out,
        );
        self.0.keep(|| AuditEntry {
            action: "refuse".to_owned(),
            who: who.name().to_owned(),
            token: who.token().map(str::to_owned),
            object: object.map(str::to_owned),
            database,
            why: Some(why.to_string()),
            left_out: Some(left_out).filter(|count| *count > 0),
            ..AuditEntry::default()
        });
    }

    /// The newest entries of the table of those that are wanted, the newest first. None where there is no table.
    pub(crate) async fn tell(&self, wanted: Wanted) -> Result<Vec<AuditEntry>, Failure> {
        match &self.0.table {
            Some(table) => table.tell(wanted).await,
            None => Ok(Vec::new()),
        }
    }
}

impl Deed {
    fn ends(&mut self, failure: Option<&Failure>) {
        self.outcome = failure.map_or("done", |failure| failure.kind.name());
    }
}

impl Drop for Deed {
    fn drop(&mut self) {
        let Self {
            audit,
            action,
            who,
            object:
                Object {
                    name,
                    database,
                    source,
                },
            outcome,
        } = self;
        info!(
            target: TARGET,
            action,
            who = who.name(),
            token = who.token(),
            object = name.as_str(),
            source = source.as_deref(),
            database = database.map(display),
            outcome,
        );
        audit.0.keep(|| AuditEntry {
            action: (*action).to_owned(),
            who: who.name().to_owned(),
            token: who.token().map(str::to_owned),
            object: Some(std::mem::take(name)),
            database: *database,
            source: source.take(),
            outcome: Some((*outcome).to_owned()),
            ..AuditEntry::default()
        });
    }
}

impl fmt::Debug for Audit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Audit(..)")
    }
}

impl Told {
    fn keep(&self, entry: impl FnOnce() -> AuditEntry) {
        if let Some(table) = &self.table {
            table.keep(self.clock.unix_ms(), entry());
        }
    }
}

/// Bounds how many refusals are told.
#[derive(Default)]
struct Refusals(Mutex<Window>);

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    told: u32,
    left_out: u64,
}

impl Refusals {
    /// How many lines were left out before this one. `None`: this one is.
    fn turn(&self) -> Option<u64> {
        // Every use leaves the counts whole.
        let mut window = self.0.lock();
        let now = Instant::now();
        if window.began.is_none_or(|began| now - began >= SECOND) {
            window.began = Some(now);
            window.told = 0;
        }
        if window.told == REFUSALS_MAX {
            window.left_out += 1;
            return None;
        }
        window.told += 1;
        Some(std::mem::take(&mut window.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn flood_of_refusals_is_cut_and_counted() {
        let refusals = Refusals::default();
        let told = (0..1000).filter_map(|_| refusals.turn());
        assert_eq!(told.sum::<u64>(), 0);
        tokio::time::advance(SECOND).await;
        assert_eq!(refusals.turn(), Some(1000 - u64::from(REFUSALS_MAX)));
        assert_eq!(refusals.turn(), Some(0));
    }
}
