//! Logs audit events, with the tracing target `audit`: who created, branched, changed, restored, exported, imported or deleted a
//! database, revoked a token, or was denied access.
//!
//! An action is logged once, when it ends or its request is dropped. Denials are limited to one per request and [`REFUSALS_MAX`] per
//! second, and each reports how many were skipped before it. Events never contain tokens, secret URLs or SQL. Text from clients is
//! truncated and quoted.
//!
//! [`super::audit_trail`] keeps the same entries in files, which administrators can query.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::env::Clock;
use tidemark_protocol::node::OperationResult;
use tidemark_protocol::{DatabaseId, Failure};
use tokio::time::Instant;
use tracing::info;

use super::Owner;
use super::audit_trail::{AuditEntry, AuditFilter, AuditTrail};

/// Log filters select these lines by this target.
const TARGET: &str = "audit";
/// The maximum number of refusals logged per second.
const REFUSALS_MAX: u32 = 20;
const SECOND: Duration = Duration::from_secs(1);
/// A text from a client is truncated to this many characters.
const TEXT_CHARS_MAX: usize = 128;

/// Who sent a request.
#[derive(Clone, Debug)]
pub enum Principal {
    /// Any client of a node that requires no token.
    Anonymous,
    /// A client with an upload or download link.
    Link,
    Token(Arc<Subject>),
    Unauthenticated,
}

/// The holder of a token.
#[derive(Debug)]
pub struct Subject {
    name: String,
    /// The token's identifier, or its place in the token file.
    token: String,
    /// Who owns the transactions that this token opens.
    pub(super) owner: Owner,
    /// Unlike `owner`, this differs between two tokens with the same subject.
    pub(super) tag: TokenTag,
    /// Counts this token's requests in progress.
    pub(super) busy: AtomicUsize,
    /// The token's state in the rate limiter for rows.
    pub(super) rows: AtomicU64,
}

impl Subject {
    /// Describes the token at this place in the token file, counted from 1.
    pub(crate) fn of_file(place: usize, owner: Owner) -> Self {
        Self {
            // The place may differ from node to node.
            tag: TokenTag(owner.short()),
            ..Self::new(Some("token-file"), Some(&place.to_string()), owner)
        }
    }

    /// Describes a token by its subject and its identifier.
    pub(crate) fn new(name: Option<&str>, token: Option<&str>, owner: Owner) -> Self {
        let truncate = |text: Option<&str>| text.map_or_else(String::new, truncate);
        Self {
            name: truncate(name),
            token: truncate(token),
            owner,
            tag: TokenTag(owner.short() ^ token.map_or(0, |id| Owner::of(id).short())),
            busy: AtomicUsize::new(0),
            rows: AtomicU64::new(0),
        }
    }
}

impl Principal {
    fn name(&self) -> &str {
        match self {
            Self::Anonymous => "anybody",
            Self::Link => "link",
            Self::Token(subject) => &subject.name,
            Self::Unauthenticated => "stranger",
        }
    }

    pub(super) fn token(&self) -> Option<&str> {
        match self {
            Self::Token(subject) => Some(&subject.token),
            Self::Anonymous | Self::Link | Self::Unauthenticated => None,
        }
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// The object of an action.
#[derive(Clone, Debug)]
pub struct Object {
    name: String,
    database: Option<DatabaseId>,
    /// The database from which the object was created.
    source: Option<String>,
}

impl Object {
    pub(crate) fn database(name: Option<String>, database: DatabaseId) -> Self {
        Self {
            name: name.unwrap_or_default(),
            database: Some(database),
            source: None,
        }
    }

    /// Describes an object by name only: something other than a database, or a database as the request names it.
    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: truncate(name),
            database: None,
            source: None,
        }
    }

    /// Adds the database that this one is created from.
    pub(crate) fn with_source(self, source: Option<String>) -> Self {
        Self { source, ..self }
    }
}

/// Writes audit events to the log, and to the audit trail if there is one.
#[derive(Clone)]
pub struct Audit(Arc<Sinks>);

struct Sinks {
    refusals: RefusalLimiter,
    table: Option<AuditTrail>,
    clock: Arc<dyn Clock>,
}

/// An action in progress. Dropping it writes its entry.
struct AuditEvent {
    audit: Audit,
    action: &'static str,
    who: Principal,
    object: Object,
    outcome: &'static str,
}

impl Audit {
    pub(crate) fn new(table: Option<AuditTrail>, clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Sinks {
            refusals: RefusalLimiter::default(),
            table,
            clock,
        }))
    }

    /// Runs `work`, and records it as an audit event.
    ///
    /// `work` is a large future. It is boxed first, so that the enclosing futures do not grow by its size.
    pub(crate) fn run_audited(
        &self,
        action: &'static str,
        who: Principal,
        object: Object,
        work: impl Future<Output = Result<OperationResult, Failure>>,
    ) -> impl Future<Output = Result<OperationResult, Failure>> {
        let work = Box::pin(work);
        let mut event = AuditEvent {
            audit: self.clone(),
            action,
            who,
            object,
            outcome: "unknown",
        };
        async move {
            let done = work.await;
            event.set_outcome(done.as_ref().err());
            if let Ok(OperationResult::Database(info)) = &done {
                // Take the name from the result: a database that is being undeleted has none until then.
                event.object.name.clone_from(&info.name);
            }
            if let Ok(OperationResult::Erasure(erasure)) = &done {
                event.object.name.clone_from(&erasure.database.name);
                let (audit, who) = (event.audit.clone(), event.who.clone());
                // Write this entry first, because the entries of many branches may fill the trail's queue.
                drop(event);
                let others = erasure.erased.iter();
                for other in others.filter(|it| it.uuid != erasure.database.uuid) {
                    drop(AuditEvent {
                        audit: audit.clone(),
                        action,
                        who: who.clone(),
                        object: Object::database(Some(other.name.clone()), other.uuid),
                        outcome: "done",
                    });
                }
            }
            done
        }
    }

    pub fn refuse(&self, who: &Principal, object: Option<&Object>, why: &impl fmt::Display) {
        let Some(left_out) = self.0.refusals.admit() else {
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
        self.0.append(|| AuditEntry {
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

    /// Returns the newest matching entries, newest first. Without an audit trail there are none.
    pub async fn query(&self, filter: AuditFilter) -> Result<Vec<AuditEntry>, Failure> {
        match &self.0.table {
            Some(table) => table.query(filter).await,
            None => Ok(Vec::new()),
        }
    }
}

impl AuditEvent {
    fn set_outcome(&mut self, failure: Option<&Failure>) {
        self.outcome = failure.map_or("done", |failure| failure.kind.name());
    }
}

impl Drop for AuditEvent {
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
        audit.0.append(|| AuditEntry {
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

impl Sinks {
    fn append(&self, entry: impl FnOnce() -> AuditEntry) {
        if let Some(table) = &self.table {
            table.append(self.clock.unix_ms(), entry());
        }
    }
}

/// Bounds how many refusals are recorded.
#[derive(Default)]
struct RefusalLimiter(Mutex<Window>);

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    recorded: u32,
    left_out: u64,
}

impl RefusalLimiter {
    /// Rate-limits the logging of a refusal. Returns how many were skipped before it, or `None` to skip it too.
    fn admit(&self) -> Option<u64> {
        let mut window = self.0.lock();
        let now = Instant::now();
        if window.began.is_none_or(|began| now - began >= SECOND) {
            window.began = Some(now);
            window.recorded = 0;
        }
        if window.recorded == REFUSALS_MAX {
            window.left_out += 1;
            return None;
        }
        window.recorded += 1;
        Some(std::mem::take(&mut window.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn flood_of_refusals_is_cut_and_counted() {
        let refusals = RefusalLimiter::default();
        let recorded = (0..1000).filter_map(|_| refusals.admit());
        assert_eq!(recorded.sum::<u64>(), 0);
        tokio::time::advance(SECOND).await;
        assert_eq!(refusals.admit(), Some(1000 - u64::from(REFUSALS_MAX)));
        assert_eq!(refusals.admit(), Some(0));
    }
}
