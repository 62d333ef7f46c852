//! Wraps the node, and checks each call against the rights of the current request.
//!
//! Handlers reach the node only through this wrapper, so a handler cannot forget a check. Statements carry their rights
//! with them, and SQLite's authorizer decides what they need (`tidemark_engine`).
//!
//! A client without rights to a database gets the same refusal whether the database exists or not. So `resolve` finds
//! nothing and records the refusal, which then replaces the handler's answer.

mod history;
mod placement;

use std::borrow::Cow;
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::Either;
use tidemark_protocol::cluster::{ClusterMap, Counted};
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::embedded::{Pull, Pulled, Wanted};
use tidemark_protocol::index_advice::IndexAdvice;
use tidemark_protocol::interactive::{Action, Mode, Step, StepResult};
use tidemark_protocol::node::{
    Answer, Branch, CreateDatabase, DatabaseInfo, DatabaseList, DatabaseReplicas, DeletedDatabase,
    EditDatabase, Execute, Executed, Exported, FirstAnswer, HistoryEntry, HistoryQuery, Import,
    ListDatabases, Moment, NodeStatus, Outcome, Preview, RefusedSource, Restore, Restored,
    RevokedToken, Undelete, Verification,
};
use tidemark_protocol::{
    Bookmark, ClusterId, DatabaseId, Failure, FailureKind, Leader, Node, RequestId, Right, Rights,
    Why,
};
use tokio::time::Instant;

use super::audit::{Audit, Object, Principal};
use super::context::{CONTEXT, Searching, rights_by, rights_on, who};
use super::transaction_owners::{Holder, Owners, Transaction};
use super::{Permissions, RateLimit};
use crate::http::paths::no_database;
use crate::limits::Limits;

/// The node, as the current request may use it.
pub(crate) struct AuthorizedNode {
    node: Arc<dyn Node>,
    pub(crate) audit: Audit,
    rate_limit: RateLimit,
    owners: Owners,
    /// Time that SQLite may work on the statements of one request.
    sql_time_max: Option<Duration>,
}

impl AuthorizedNode {
    pub(crate) fn new(node: Arc<dyn Node>, limits: &Limits, audit: Audit) -> Self {
        Self {
            node,
            audit,
            rate_limit: RateLimit::new(limits),
            owners: Owners::default(),
            sql_time_max: limits.sql_time_max,
        }
    }

    /// Returns the leader's operations. A replica has none, and its gateway forwards such requests before they get here.
    fn leader(&self) -> Result<&dyn Leader, Failure> {
        let text = "a replica cannot do this: only the leader can";
        self.node
            .leader()
            .ok_or_else(|| Failure::new(FailureKind::Unavailable, text))
    }

    fn roll_back(&self, (database, name): Transaction) {
        if let Some(leader) = self.node.leader() {
            leader.abandon(database, name);
        }
    }

    fn object(&self, database: DatabaseId) -> Object {
        Object::database(self.node.name(database), database)
    }

    /// Runs `work` on a database, and records an audit event.
    fn audited<T>(
        &self,
        action: &'static str,
        database: DatabaseId,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.audit
            .audited(action, who(), self.object(database), work)
    }

    /// Records in the audit trail that the current request was refused, once per request.
    fn audit_refusal(&self, failure: &Failure, object: impl FnOnce() -> Object) {
        // Without a context there is no request to record.
        let _ = CONTEXT.try_with(|context| {
            if !context.is_refusal_audited.replace(true) {
                self.audit.refuse(&context.who, Some(&object()), failure);
            }
        });
    }

    /// Returns the failure for a request that lacks a right on a database.
    fn lacks(&self, right: Right, database: DatabaseId) -> Failure {
        let failure = Failure::lacks(right);
        self.audit_refusal(&failure, || self.object(database));
        failure
    }

    /// Returns the current request's rights on a database.
    pub(crate) fn rights(&self, database: DatabaseId) -> Rights {
        let name = || Cow::Owned(self.node.name(database).unwrap_or_default());
        self.rights_of(database, name)
    }

    fn rights_of<'a>(&self, database: DatabaseId, name: impl FnOnce() -> Cow<'a, str>) -> Rights {
        rights_by(|context, grants| match context.cached.get() {
            Some((cached, rights)) if cached == database => rights,
            _ => {
                let rights = grants.of(database, name);
                context.cached.set(Some((database, rights)));
                rights
            }
        })
    }

    pub(crate) fn check(&self, database: DatabaseId, right: Right) -> Result<(), Failure> {
        if self.rights(database).has(right) {
            Ok(())
        } else {
            Err(self.lacks(right, database))
        }
    }

    /// Fails if the current request's token or its database is over the rate limit.
    pub(crate) fn check_rate(&self, database: DatabaseId) -> Result<(), Failure> {
        let checked = CONTEXT.try_with(|context| self.rate_limit.check(&context.who, database));
        checked.unwrap_or(Ok(()))
    }

    /// Counts the rows that the current request has read.
    fn count(&self, database: DatabaseId, answer: &Answer) {
        // A repeated answer was counted the first time.
        if !answer.repeated {
            self.count_rows(database, answer.tally.rows_read);
        }
    }

    /// Counts rows that a stream has sent for its token, and fails if that is over its rate.
    pub(crate) fn count_sent(&self, who: &Principal, rows: u64) -> Result<(), Failure> {
        self.rate_limit.count_sent(who, rows)
    }

    /// Counts rows for the current request's token and for its database.
    pub(crate) fn count_rows(&self, database: DatabaseId, rows: u64) {
        let _ = CONTEXT.try_with(|context| self.rate_limit.count(&context.who, database, rows));
    }

    /// Returns the token of the current request as a holder of transactions. `None`: the request has no token.
    fn holder(&self, database: DatabaseId) -> Option<Holder> {
        let Principal::Token(subject) = who() else {
            return None;
        };
        Some(Holder {
            owner: subject.owner,
            rights: self.rights(database),
        })
    }

    /// Records the holder of a transaction, unless it belongs to another. Returns whether it was recorded before.
    fn claim(&self, transaction: Transaction, holder: Holder) -> Result<bool, Failure> {
        let undo = |transaction| self.roll_back(transaction);
        self.owners.claim(transaction, holder, undo)
    }

    /// Refuses a step in another token's transaction. Returns whether the step begins one that had no owner.
    fn may_take(&self, step: &Step, holder: Holder) -> Result<bool, Failure> {
        let transaction = (step.database, step.transaction);
        let is_new = if matches!(step.action, Action::Begin { .. }) {
            self.claim(transaction, holder).map(|was_known| !was_known)
        } else {
            self.owners.check(transaction, holder).map(|_| false)
        };
        is_new.inspect_err(|failure| self.audit_refusal(failure, || self.object(step.database)))
    }

    /// Checks an undeletion under `new_name`. Rights follow names, so a new name gives the content to other tokens, as a
    /// branch does. It needs the same rights as a branch.
    async fn may_rename(&self, undelete: &Undelete, new_name: &str) -> Result<(), Failure> {
        let database = undelete.database;
        if !self.rights(database).has(Right::Read) {
            let former = self
                .leader()?
                .former_name(database, undelete.deadline)
                .await?;
            if former == new_name {
                return Ok(());
            }
            if !rights_on(&former).has(Right::Read) {
                let text = "The token does not have the right 'read' for the deleted database, which a new name \
                            needs: undelete it under its former name, or use a token that may read it";
                let failure = Failure::new(FailureKind::Forbidden, text);
                self.audit_refusal(&failure, || Object::database(Some(former), database));
                return Err(failure);
            }
        }
        self.may_create(new_name)
    }

    /// Fails unless the current request may create a database with this name.
    pub(crate) fn may_create(&self, name: &str) -> Result<(), Failure> {
        if rights_on(name).has(Right::Administer) {
            return Ok(());
        }
        let failure = Failure::lacks(Right::Administer);
        self.audit_refusal(&failure, || Object::named(name));
        Err(failure)
    }

    /// Fails unless the current request has this right on all databases, as operations on the whole cluster require.
    pub(crate) fn check_everywhere(&self, right: Right) -> Result<(), Failure> {
        if rights_by(|_, grants| grants.everywhere()).has(right) {
            Ok(())
        } else {
            let text = format!("The token does not have the right '{right}' for all databases");
            let failure = Failure::new(FailureKind::Forbidden, text);
            self.audit_refusal(&failure, || Object::named("*"));
            Err(failure)
        }
    }

    /// Whether the current request has the right that it needs on `name_or_id`, which resolved to `found`.
    fn may_have(&self, name_or_id: &str, found: Option<DatabaseId>) -> bool {
        let allowed = CONTEXT.try_with(|context| {
            let rights = match (&context.permissions, found) {
                (Permissions::All, _) => return true,
                (Permissions::None, _) => Rights::NONE,
                // No name looks like a UUID, so this text is the name.
                (Permissions::Granted(_), Some(database))
                    if name_or_id.parse::<DatabaseId>().is_err() =>
                {
                    self.rights_of(database, || Cow::Borrowed(name_or_id))
                }
                (Permissions::Granted(_), Some(database)) => self.rights(database),
                (Permissions::Granted(grants), None) => grants.on(&[name_or_id]),
            };
            if rights.has(context.need) {
                return true;
            }
            if Searching::is_on() && found.is_none_or(|it| self.node.name(it).is_none()) {
                return false;
            }
            // The leader may know a database that this node does not know yet, and it checks the token too.
            let is_unknown_id = found.is_none() && name_or_id.parse::<DatabaseId>().is_ok();
            if !(is_unknown_id && self.node.upstream().is_some()) {
                // All refusals of a request are equal, so the first one is kept.
                let _ = context.refused.set(self.refuse_name(name_or_id));
            }
            false
        });
        allowed.unwrap_or(false)
    }
}

/// Runs `work` if it is allowed. An `async fn` would hold the node's large future twice.
fn if_allowed<T, F: Future<Output = Result<T, Failure>> + Send>(
    allowed: Result<(), Failure>,
    work: impl FnOnce() -> F,
) -> impl Future<Output = Result<T, Failure>> + Send
where
    T: Send,
{
    match allowed {
        Ok(()) => Either::Left(work()),
        Err(failure) => Either::Right(ready(Err(failure))),
    }
}

/// The methods of [`Node`] and [`Leader`], each behind its check.
impl AuthorizedNode {
    pub(crate) fn execute(
        &self,
        request: Execute,
    ) -> impl Future<Output = Result<Executed, Failure>> + Send {
        let rights = self.rights(request.database);
        let database = request.database;
        let allowed = if rights.has(Right::Read) {
            self.check_rate(database)
        } else {
            Err(self.lacks(Right::Read, database))
        };
        let allowed = allowed.and_then(|()| self.check_freshness(request.freshness));
        let run_max = self.sql_time_max;
        let done = if_allowed(allowed, move || {
            self.node.execute(Execute {
                rights,
                run_max,
                // Only writes are remembered: a token that cannot write would get the answer to another token's write.
                request: request.request.filter(|_| rights.has(Right::Write)),
                ..request
            })
        });
        let done = done.inspect_ok(move |executed| {
            if let Executed::Answer(answer) = executed {
                self.count(database, answer);
            }
        });
        // Only SQLite knows which rights the statements need.
        done.inspect_err(move |failure| {
            if failure.kind == FailureKind::Forbidden {
                self.audit_refusal(failure, || self.object(database));
            }
        })
    }

    pub(crate) async fn import(&self, import: Import) -> Result<Answer, Failure> {
        let (database, rights) = (import.database, self.rights(import.database));
        self.check(database, Right::Write)?;
        let work = self.leader()?.import(Import { rights, ..import });
        self.audited("import", database, work).await
    }

    /// A write transaction blocks other writers, so beginning one needs the right to write. The node checks the
    /// statements of all other transactions.
    pub(crate) fn step(
        &self,
        step: Step,
    ) -> impl Future<Output = Result<StepResult, Failure>> + Send {
        let database = step.database;
        let rights = self.rights(database);
        let writes = matches!(
            step.action,
            Action::Begin {
                mode: Mode::Write,
                ..
            }
        );
        let right = if writes { Right::Write } else { Right::Read };
        let allowed = self.check(database, right);
        let deadline = match step.action {
            Action::Run { .. } => step
                .deadline
                .min(self.sql_time_max.unwrap_or(Duration::MAX)),
            Action::Begin { .. } | Action::Commit | Action::RollBack => step.deadline,
        };
        // The rate limit does not stop a transaction that has begun, since others wait for its end.
        let allowed = allowed.and_then(|()| match step.action {
            Action::Begin { .. } => self.check_rate(database),
            Action::Run { .. } | Action::Commit | Action::RollBack => Ok(()),
        });
        let (transaction, holder) = ((database, step.transaction), self.holder(database));
        let ends = matches!(step.action, Action::Commit | Action::RollBack);
        let is_new =
            allowed.and_then(|()| holder.map_or(Ok(false), |holder| self.may_take(&step, holder)));
        let (is_new, allowed) = (matches!(is_new, Ok(true)), is_new.map(drop));
        let done = if_allowed(allowed, move || match self.node.leader() {
            Some(leader) => Either::Left(leader.step(Step {
                rights,
                deadline,
                ..step
            })),
            None => Either::Right(ready(Ok(StepResult::Forward(Why::NotLeading)))),
        });
        done.inspect_ok(move |result| {
            if let StepResult::Answer(answer) = result {
                self.count(database, answer);
            }
            let Some(holder) = holder else { return };
            match result {
                StepResult::Answer(_) if ends => self.owners.release(transaction),
                // The holder may have more rights by now. Should another token have the name, it keeps it.
                StepResult::Answer(_) => drop(self.claim(transaction, holder)),
                StepResult::Ended(_) => self.owners.release(transaction),
                // A leader that is out of touch forwards too, and keeps what was open before.
                StepResult::Forward(_) if is_new => self.owners.release(transaction),
                StepResult::Forward(_) | StepResult::Refused { .. } | StepResult::OutOfOrder => {}
            }
        })
    }

    /// Undoes a transaction, unless it belongs to another token.
    pub(crate) fn abandon(&self, database: DatabaseId, transaction: RequestId) {
        let (name, holder) = ((database, transaction), self.holder(database));
        if holder.is_none_or(|holder| self.owners.check(name, holder).is_ok()) {
            self.roll_back(name);
            self.owners.release(name);
        }
    }

    pub(crate) async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure> {
        if self.may_have(name_or_id, self.node.resolve(name_or_id)) {
            self.node.database(name_or_id).await
        } else {
            Ok(None)
        }
    }

    pub(crate) fn resolve(&self, name_or_id: &str) -> Option<DatabaseId> {
        let found = self.node.resolve(name_or_id);
        let allowed = self.may_have(name_or_id, found);
        found.filter(|_| allowed)
    }

    /// Returns the failure for a database that this node could not resolve. A node that is not ready does not know all
    /// databases, and must not claim that one is missing: clients would believe it.
    pub(crate) fn missing(&self, name_or_id: &str) -> Failure {
        match self.ready() {
            // The search for the cell decides whether the database exists.
            _ if Searching::is_on() => no_database(name_or_id),
            Err(not_ready) => not_ready,
            // The node became ready after the first lookup.
            Ok(()) if self.resolve(name_or_id).is_some() => {
                Failure::new(FailureKind::Unavailable, "the node is still starting")
            }
            Ok(()) => no_database(name_or_id),
        }
    }

    /// Resolves a name or UUID, and fails if there is no such database.
    pub(crate) fn resolved(&self, name_or_id: &str) -> Result<DatabaseId, Failure> {
        match self.resolve(name_or_id) {
            Some(DatabaseId::CATALOGUE) => Err(no_database(name_or_id)),
            None => Err(self.missing(name_or_id)),
            Some(id) => Ok(id),
        }
    }

    /// Lists only the databases on which the request has some right.
    pub(crate) async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure> {
        if self.sees_all() {
            return self.node.databases(list).await;
        }
        let all = ListDatabases {
            name: list.name,
            offset: 0,
            limit: u64::MAX,
        };
        let mut databases = self.node.databases(all).await?.databases;
        databases.retain(|it| self.rights_of(it.uuid, || Cow::Borrowed(&it.name)) != Rights::NONE);
        let total = databases.len() as u64;
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let databases = databases.into_iter();
        let page = databases.skip(count(list.offset)).take(count(list.limit));
        Ok(DatabaseList {
            databases: page.collect(),
            total,
        })
    }

    /// Returns the answer to an earlier try of a request, if the current request has the right that the first one needed.
    pub(crate) async fn first_answer(
        &self,
        request: RequestId,
    ) -> Result<Option<FirstAnswer>, Failure> {
        let Some(leader) = self.node.leader() else {
            return Ok(None);
        };
        Ok(leader.first_answer(request).await?.filter(|first| {
            let is_restore = matches!(first.outcome, Outcome::AlreadyRestored(_));
            let right = if is_restore {
                Right::Schema
            } else {
                Right::Administer
            };
            rights_by(|_, grants| grants.on(&[&first.name, &first.uuid.to_string()])).has(right)
        }))
    }

    pub(crate) async fn create(&self, create: CreateDatabase) -> Result<DatabaseInfo, Failure> {
        self.may_create(&create.name)?;
        let object = Object::named(&create.name);
        let work = self.leader()?.create(create);
        self.audit.audited("create", who(), object, work).await
    }

    pub(crate) async fn delete(
        &self,
        database: DatabaseId,
        request: Option<RequestId>,
    ) -> Result<(), Failure> {
        self.check(database, Right::Administer)?;
        let work = self.leader()?.delete(database, request);
        self.audited("delete", database, work).await
    }

    pub(crate) async fn edit(
        &self,
        database: DatabaseId,
        edit: EditDatabase,
    ) -> Result<DatabaseInfo, Failure> {
        self.check(database, Right::Administer)?;
        let work = self.leader()?.edit(database, edit);
        self.audited("change", database, work).await
    }

    pub(crate) async fn verify(&self, database: DatabaseId) -> Result<Verification, Failure> {
        self.check(database, Right::Administer)?;
        self.node.verify(database).await
    }

    pub(crate) async fn export(
        &self,
        database: DatabaseId,
        options: DumpOptions,
        deadline: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        self.check(database, Right::Read)?;
        let work = self.node.export(database, options, deadline, output);
        self.audited("export", database, work).await
    }

    /// Fetching a whole file is audited as an export. The pulls that follow come every few seconds, and are not
    /// audited.
    pub(crate) async fn pull(&self, pull: Pull, output: DumpOutput) -> Result<Pulled, Failure> {
        self.check(pull.database, Right::Read)?;
        // Pages keep the bytes of deleted rows.
        self.check_history("an embedded replica")?;
        let work = self.leader()?.pull(pull, output);
        match pull.wanted {
            Wanted::File { .. } => self.audited("export", pull.database, work).await,
            Wanted::Generation | Wanted::Frames { .. } => work.await,
        }
    }

    pub(crate) async fn bookmark_at(
        &self,
        database: DatabaseId,
        moment: Moment,
        deadline: Duration,
    ) -> Result<Bookmark, Failure> {
        self.check(database, Right::Read)?;
        self.check_history("looking up a past state")?;
        let leader = self.leader()?;
        leader.bookmark_at(database, moment, deadline).await
    }

    pub(crate) async fn history(
        &self,
        database: DatabaseId,
        query: HistoryQuery,
        deadline: Duration,
    ) -> Result<Vec<HistoryEntry>, Failure> {
        self.check(database, Right::Read)?;
        self.check_history("listing the history")?;
        self.leader()?.history(database, query, deadline).await
    }

    pub(crate) async fn export_past(
        &self,
        database: DatabaseId,
        at: Moment,
        options: DumpOptions,
        deadline: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        self.check(database, Right::Read)?;
        self.check_history("reading a past state")?;
        let work = self
            .leader()?
            .export_past(database, at, options, deadline, output);
        self.audited("export", database, work).await
    }

    /// Lists only the deleted databases that the request may undelete.
    pub(crate) async fn deleted(
        &self,
        deadline: Duration,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        let mut deleted = self.leader()?.deleted(deadline).await?;
        deleted.retain(|it| !it.is_undeleted && self.may_undelete(it));
        Ok(deleted)
    }

    /// A right on its former name does not count. Another owner may have that name now.
    fn may_undelete(&self, deleted: &DeletedDatabase) -> bool {
        self.rights(deleted.uuid).has(Right::Administer)
    }

    /// Finds the database that an undeletion means. Of several with one name, that is the one deleted last.
    pub(crate) async fn resolve_deleted(
        &self,
        name_or_id: &str,
        deadline: Duration,
    ) -> Result<DatabaseId, Failure> {
        if let Ok(database) = name_or_id.parse() {
            return Ok(database);
        }
        if rights_on(name_or_id).has(Right::Administer) {
            let mut deleted = self.leader()?.deleted_named(name_or_id, deadline).await?;
            deleted.retain(|it| self.may_undelete(it));
            // A retry must still find the database that its first try has undeleted.
            if let Some(found) = deleted.iter().min_by_key(|it| it.is_undeleted) {
                return Ok(found.uuid);
            }
            if self.node.resolve(name_or_id).is_none() {
                // Only a token that sees all deleted databases hears that there is none.
                self.check_everywhere(Right::Administer)?;
            }
        }
        self.resolved(name_or_id)
    }

    /// A restore changes rows and schema, so it needs the right to change the schema.
    pub(crate) async fn restore(&self, restore: Restore) -> Result<Restored, Failure> {
        self.check(restore.database, Right::Schema)?;
        self.check_history("a restore")?;
        let work = self.leader()?.restore(restore);
        self.audited("restore", restore.database, work).await
    }

    pub(crate) async fn suggest_indexes(
        &self,
        database: DatabaseId,
        sql: String,
        deadline: Duration,
    ) -> Result<IndexAdvice, Failure> {
        self.check(database, Right::Read)?;
        let leader = self.leader()?;
        leader.suggest_indexes(database, sql, deadline).await
    }

    /// A preview reveals row counts, so it needs the right to read.
    pub(crate) async fn preview(
        &self,
        database: DatabaseId,
        to: Moment,
        deadline: Duration,
    ) -> Result<Preview, Failure> {
        self.check(database, Right::Read)?;
        self.check_history("the preview of a restore")?;
        self.leader()?.preview(database, to, deadline).await
    }

    pub(crate) async fn undelete(&self, mut undelete: Undelete) -> Result<DatabaseInfo, Failure> {
        let (database, begun) = (undelete.database, Instant::now());
        self.check(database, Right::Administer)?;
        self.check_history("an undeletion")?;
        if let Some(new_name) = &undelete.new_name {
            self.may_rename(&undelete, new_name).await?;
        }
        undelete.deadline = undelete.deadline.saturating_sub(begun.elapsed());
        let work = self.leader()?.undelete(undelete);
        self.audited("undelete", database, work).await
    }

    /// A branch reads one database and creates another.
    pub(crate) async fn branch(&self, branch: Branch) -> Result<DatabaseInfo, Failure> {
        self.check(branch.source, Right::Read)?;
        self.check_history("a branch")?;
        self.may_create(&branch.name)?;
        let object = Object::named(&branch.name).out_of(self.node.name(branch.source));
        let work = self.leader()?.branch(branch);
        self.audit.audited("branch", who(), object, work).await
    }

    pub(crate) async fn replicas(&self, database: DatabaseId) -> Result<DatabaseReplicas, Failure> {
        self.check(database, Right::Read)?;
        self.leader()?.replicas(database).await
    }

    /// This needs no right: it is part of checking the token.
    pub(crate) fn is_revoked(&self, token: &str) -> bool {
        self.node.is_revoked(token)
    }

    pub(crate) fn revoked(&self) -> Vec<RevokedToken> {
        if self.check_everywhere(Right::Administer).is_ok() {
            self.node.revoked()
        } else {
            Vec::new()
        }
    }

    pub(crate) async fn revoke(&self, token: RevokedToken) -> Result<(), Failure> {
        self.check_everywhere(Right::Administer)?;
        let object = Object::named(&token.id);
        let work = self.leader()?.revoke(token);
        self.audit.audited("revoke", who(), object, work).await
    }

    /// Leaves out the databases on which the request has no right.
    pub(crate) async fn status(&self) -> NodeStatus {
        let mut status = self.node.status().await;
        let databases = &mut status.databases;
        databases.retain(|database| self.rights(database.uuid) != Rights::NONE);
        status
    }

    /// Draws the map of the cluster. `url` is this node's.
    pub(crate) async fn map(&self, url: Option<&str>) -> ClusterMap {
        let (summary, commits) = (self.node.summary().await, self.commits().await);
        ClusterMap::drawn(&summary, commits, self.node.cluster(), url)
            .with_children(&self.node.children())
    }

    pub(crate) fn parent(&self) -> Option<String> {
        self.node.parent()
    }

    /// Whether the request has a right on every database.
    pub(crate) fn sees_all(&self) -> bool {
        rights_by(|_, grants| grants.everywhere()) != Rights::NONE
    }

    /// Counts the transactions of the databases on which the request has a right.
    async fn commits(&self) -> u64 {
        if self.sees_all() {
            return self.node.commits(Counted::All).await;
        }
        let permissions = CONTEXT.try_with(|context| context.permissions.clone());
        let Ok(Permissions::Granted(grants)) = permissions else {
            return 0;
        };
        let Some(names) = grants.names() else {
            let matches = |id, name: &str| grants.of(id, || name.into()) != Rights::NONE;
            return self.node.commits(Counted::Matching(&matches)).await;
        };
        let resolve = |name| self.node.resolve(name);
        let mut listed: Vec<_> = names.into_iter().filter_map(resolve).collect();
        listed.retain(|database| self.rights(*database) != Rights::NONE);
        listed.sort_unstable();
        listed.dedup();
        self.node.commits(Counted::Listed(&listed)).await
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.node.cluster()
    }

    pub(crate) fn upstream(&self) -> Option<String> {
        self.node.upstream()
    }

    pub(crate) fn refused(&self) -> Vec<RefusedSource> {
        self.node.refused()
    }

    pub(crate) fn election_wait(&self) -> Duration {
        self.node.election_wait()
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.node.has_caught_up()
    }

    pub(crate) fn keeps_up(&self) -> Result<(), Failure> {
        self.node.keeps_up()
    }

    pub(crate) fn ready(&self) -> Result<(), Failure> {
        self.node.ready()
    }
}
