//! Authorization. A `Caller` wraps the node for one request, and checks the token's permissions on each call.
//!
//! A handler cannot skip a check, as it has no other way to run statements ([`sql`]), perform operations ([`operations`]), list
//! databases ([`lists`]) or resolve their names ([`names`]). A token may be limited to some [`tables`].

mod lists;
mod names;
mod operations;
mod read_only;
mod restrictions;
mod sql;
mod tables;

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_host::Deadline;
use tidemark_protocol::pattern::NamePattern;
use tidemark_protocol::template::FromTemplate;
use tidemark_protocol::usage::Usage;
use tidemark_protocol::{
    Call, DatabaseId, Failure, FailureKind, Freshness, Node, Region, RequestId, Right, Rights,
};

use self::restrictions::CachedRights;
pub use self::sql::Purpose;
use super::audit::{Audit, Object, Principal};
use super::keyring::REVOKED;
use super::transaction_owners::Owners;
use super::{Credential, Grants, RateLimit};
use crate::limits::Limits;
use crate::metrics::Route;
use crate::usage::UsageCounter;

/// What the token of a request allows.
#[derive(Clone, Debug)]
pub(crate) enum Permissions {
    /// The request has a token from the token file, or needs none.
    All,
    /// The request has a signed token with these grants.
    Granted(Arc<Grants>),
}

/// The state that all callers share for access control: the node, audit log, usage counter and rate limits.
pub struct Guard {
    node: Arc<dyn Node>,
    pub audit: Audit,
    pub usage: Option<Arc<UsageCounter>>,
    rate_limit: RateLimit,
    owners: Owners,
    /// Time that SQLite may work on the statements of one request.
    sql_time_max: Option<Duration>,
}

impl Guard {
    pub(crate) fn new(
        node: Arc<dyn Node>,
        limits: &Limits,
        audit: Audit,
        usage: Option<Arc<UsageCounter>>,
    ) -> Self {
        Self {
            node,
            audit,
            usage,
            rate_limit: RateLimit::new(limits),
            owners: Owners::default(),
            sql_time_max: limits.sql_time_max,
        }
    }

    /// Returns the caller of a request. If its token was refused, it may do nothing.
    pub(crate) fn caller(
        &self,
        route: Route,
        who: Principal,
        permissions: Result<Permissions, Failure>,
    ) -> Caller<'_> {
        Caller {
            guard: self,
            route,
            who,
            permissions,
            cached: Mutex::new(None),
            found: Mutex::new(None),
            entry: None,
            refused: OnceLock::new(),
            is_refusal_audited: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
        }
    }

    /// Rebuilds a `Caller` from its detached state, in a background task.
    pub fn attach(&self, detached: DetachedCaller) -> Caller<'_> {
        Caller {
            cached: Mutex::new(detached.cached),
            entry: detached.entry,
            ..self.caller(detached.route, detached.who, detached.permissions)
        }
    }

    /// Counts usage of a database. `entry` is the region that forwarded the request, if any.
    pub fn count_usage(&self, database: DatabaseId, entry: Option<&Region>, usage: &Usage) {
        if let Some(counter) = &self.usage {
            counter.count(database, entry, usage, || {
                self.node.name(database).unwrap_or_default()
            });
        }
    }

    /// Charges the rows that a stream has sent to its token, and fails if the token is over its rate limit.
    pub fn count_sent(&self, who: &Principal, rows: u64) -> Result<(), Failure> {
        self.rate_limit.count_sent(who, rows)
    }

    /// Fails unless the token may read history. A change stream needs that, since it includes the old values of rows.
    pub fn check_changes(&self, credential: &Credential) -> Result<(), Failure> {
        if credential.allows_history() {
            return Ok(());
        }
        let failure = history_denied("a stream of changes");
        self.audit.refuse(&credential.who(), None, &failure);
        Err(failure)
    }
}

/// The identity and permissions of one request's sender, with checked access to the node.
pub struct Caller<'g> {
    guard: &'g Guard,
    /// The route determines which permission the request needs on any database that it names.
    pub(crate) route: Route,
    pub(crate) who: Principal,
    permissions: Result<Permissions, Failure>,
    /// Caches a signed token's permissions on the most recently used database.
    cached: Mutex<Option<CachedRights>>,
    /// The database that [`Self::resolve`] has found last.
    found: Mutex<Option<DatabaseId>>,
    /// The region of the node that has forwarded the request.
    entry: Option<Region>,
    /// Set if the request named a database without the required permission. This error replaces the handler's response.
    refused: OnceLock<Failure>,
    /// The audit trail has recorded a refusal of this request.
    is_refusal_audited: AtomicBool,
    /// The request must change nothing.
    is_read_only: AtomicBool,
}

/// A caller's owned state, which can move to another task: see [`Guard::attach`].
pub struct DetachedCaller {
    route: Route,
    who: Principal,
    permissions: Result<Permissions, Failure>,
    /// Carried along because the database may move to another cell, and then its name cannot be looked up here.
    cached: Option<CachedRights>,
    entry: Option<Region>,
}

impl Caller<'_> {
    pub fn detach(&self) -> DetachedCaller {
        DetachedCaller {
            route: self.route,
            who: self.who.clone(),
            permissions: self.permissions.clone(),
            cached: *self.cached.lock(),
            entry: self.entry.clone(),
        }
    }

    /// Notes the region in which the request has entered the cluster, if another node has forwarded it.
    pub fn with_entry_region(mut self, entry: Option<Region>) -> Self {
        self.entry = entry;
        self
    }

    pub fn count_usage(&self, database: DatabaseId, usage: &Usage) {
        self.guard.count_usage(database, self.entry.as_ref(), usage);
    }

    pub fn is_admitted(&self) -> bool {
        self.permissions.is_ok()
    }

    /// Fails if the token was refused, and records that.
    pub fn check_token(&self) -> Result<(), Failure> {
        let Err(failure) = &self.permissions else {
            return Ok(());
        };
        self.guard.audit.refuse(&self.who, None, failure);
        Err(failure.clone())
    }

    /// Whether the catalogue can reduce this caller's permissions.
    pub(crate) fn has_signed_token(&self) -> bool {
        matches!(self.permissions, Ok(Permissions::Granted(_)))
    }

    /// Fails if the signed token has been revoked since this caller was made, and records that.
    pub(crate) fn check_not_revoked(&self) -> Result<(), Failure> {
        if !self
            .who
            .token()
            .is_some_and(|id| self.guard.node.is_revoked(id))
        {
            return Ok(());
        }
        let failure = Failure::new(FailureKind::Unauthenticated, REVOKED);
        self.guard.audit.refuse(&self.who, None, &failure);
        Err(failure)
    }

    /// Bundles the caller's permissions on a database with the deadline and the request id.
    pub fn call(
        &self,
        database: DatabaseId,
        deadline: Deadline,
        request: Option<RequestId>,
    ) -> Call {
        Call {
            since_ms: self.since_ms(),
            ..deadline.call(self.rights(database), request)
        }
    }

    /// See [`Call::since_ms`].
    pub fn since_ms(&self) -> u64 {
        match &self.permissions {
            Ok(Permissions::Granted(grants)) => grants.since_ms,
            Ok(Permissions::All) | Err(_) => 0,
        }
    }

    pub fn rights(&self, database: DatabaseId) -> Rights {
        let name = || Cow::Owned(self.guard.node.name(database).unwrap_or_default());
        self.rights_of(database, name)
    }

    fn rights_of<'a>(&self, database: DatabaseId, name: impl FnOnce() -> Cow<'a, str>) -> Rights {
        self.rights_by(|grants| {
            let mut cached = self.cached.lock();
            cached.take_if(|known| known.database != database);
            let find = || self.apply_restrictions(grants, database, grants.of(database, name));
            cached.get_or_insert_with(find).rights
        })
    }

    /// Returns the permissions on a database of this name.
    fn rights_for_name(&self, name: &str) -> Rights {
        self.rights_by(|grants| grants.on_name(name))
    }

    /// Returns the caller's permissions. For a signed token, `granted` computes them from its grants.
    fn rights_by(&self, granted: impl FnOnce(&Grants) -> Rights) -> Rights {
        match &self.permissions {
            Ok(Permissions::All) => Rights::ALL,
            Ok(Permissions::Granted(grants)) => granted(grants),
            Err(_) => Rights::NONE,
        }
    }

    pub fn check(&self, database: DatabaseId, right: Right) -> Result<(), Failure> {
        if self.rights(database).has(right) {
            return Ok(());
        }
        Err(self.refuse(self.explain_denial(Failure::lacks(right)), || {
            Some(self.object(database))
        }))
    }

    /// Fails unless the caller has this permission on a database of this name.
    pub fn check_name(&self, name: &str, right: Right) -> Result<(), Failure> {
        if self.rights_for_name(name).has(right) {
            return Ok(());
        }
        Err(self.refuse(Failure::lacks(right), || Some(Object::named(name))))
    }

    /// Returns the template from which the caller's databases are created on first use.
    pub fn template(&self) -> Option<&str> {
        match &self.permissions {
            Ok(Permissions::Granted(grants)) => grants.template.as_deref(),
            Ok(Permissions::All) | Err(_) => None,
        }
    }

    /// Returns the app and the database of an end user.
    pub(crate) fn app_and_database(&self) -> Option<(&str, &str)> {
        let Ok(Permissions::Granted(grants)) = &self.permissions else {
            return None;
        };
        Some((grants.app.as_deref()?, grants.names()?.first()?))
    }

    /// Returns the request that creates a database from the token's template.
    pub(crate) fn first_use(&self, name: &str) -> Result<FromTemplate, Failure> {
        if let Ok(Permissions::Granted(grants)) = &self.permissions
            && let Some(template) = &grants.template
        {
            return FromTemplate::on_first_use(template, name, grants.issued_ms);
        }
        let text = "The token has no template: use one that was made with --template";
        Err(self.refuse(Failure::new(FailureKind::Forbidden, text), || None))
    }

    /// Fails unless the caller may create this database from this template.
    pub(crate) fn check_template(&self, from: &FromTemplate) -> Result<(), Failure> {
        if from.is_first_use && self.template() == Some(&from.template) {
            return self.check_name(&from.name, Right::Read);
        }
        self.check_name(&from.name, Right::Administer)?;
        let on_template = self.rights_by(|grants| grants.on(&[&from.template]));
        if on_template.has(Right::Read) {
            return Ok(());
        }
        let text = format!(
            "The token does not have the right 'read' for the template '{}'",
            from.template
        );
        Err(self.refuse(Failure::new(FailureKind::Forbidden, text), || {
            Some(Object::named(&from.template))
        }))
    }

    /// Fails unless the caller has this permission on every name that the pattern can match.
    fn check_pattern(&self, pattern: &NamePattern, right: Right) -> Result<(), Failure> {
        if self
            .rights_by(|grants| grants.on_all_of(pattern))
            .has(right)
        {
            return Ok(());
        }
        let text = format!(
            "The token does not have the right '{right}' for every name that '{pattern}' can match"
        );
        let failure = Failure::new(FailureKind::Forbidden, text);
        Err(self.refuse(failure, || Some(Object::named(&pattern.to_string()))))
    }

    /// Fails unless the caller has this permission on all databases, as operations on the whole cluster require.
    pub fn check_everywhere(&self, right: Right) -> Result<(), Failure> {
        if self.rights_by(Grants::everywhere).has(right) {
            return Ok(());
        }
        let text = format!("The token does not have the right '{right}' for all databases");
        let failure = Failure::new(FailureKind::Forbidden, text);
        Err(self.refuse(failure, || Some(Object::named("*"))))
    }

    /// Fails unless the token may read history. `what` names the feature that exposes past states or deleted values.
    pub fn check_history(&self, what: &str) -> Result<(), Failure> {
        match &self.permissions {
            Ok(Permissions::All) => Ok(()),
            Ok(Permissions::Granted(grants)) if grants.allows_history => Ok(()),
            Ok(Permissions::Granted(_)) | Err(_) => Err(self.refuse(history_denied(what), || None)),
        }
    }

    /// Like [`Self::check_history`], for a state that may be as old as `since_ms`.
    pub fn check_history_since(&self, since_ms: u64, what: &str) -> Result<(), Failure> {
        if since_ms >= self.since_ms() {
            return self.check_history(what);
        }
        let text = format!("The token is newer than the one that has asked for {what}");
        Err(self.refuse(Failure::new(FailureKind::Forbidden, text), || None))
    }

    /// Fails if a read requests a past state, and the token may not read history.
    pub fn check_freshness(&self, freshness: Freshness) -> Result<(), Failure> {
        match freshness {
            Freshness::At(_) => self.check_history("reading a past state"),
            Freshness::Any | Freshness::Linearizable | Freshness::MaxStaleness(_) => Ok(()),
        }
    }

    /// Fails if the token or the database is over the rate limit.
    pub fn check_rate(&self, database: DatabaseId) -> Result<(), Failure> {
        self.guard.rate_limit.check(&self.who, database)
    }

    /// Charges rows to the rate limits of the token and of the database.
    pub fn count_rows(&self, database: DatabaseId, rows: u64) {
        self.guard.rate_limit.count(&self.who, database, rows);
    }

    /// Records a refusal in the audit trail, once per request, and returns it.
    fn refuse(&self, failure: Failure, object: impl FnOnce() -> Option<Object>) -> Failure {
        if !self.is_refusal_audited.swap(true, Ordering::Relaxed) {
            self.guard
                .audit
                .refuse(&self.who, object().as_ref(), &failure);
        }
        failure
    }

    fn object(&self, database: DatabaseId) -> Object {
        Object::database(self.guard.node.name(database), database)
    }
}

fn history_denied(what: &str) -> Failure {
    let text = format!(
        "The token opens only the present state, so it does not allow {what}: use a token that was made without --no-history"
    );
    Failure::new(FailureKind::Forbidden, text)
}
