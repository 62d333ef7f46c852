//! The node as a request sees it that may not do everything.
//!
//! Handlers know no other. Each call looks at what the request in hand may do, which the frame around the handler has
//! found out ([`asking`]): so no handler has to think of it, and one that forgets can do no harm. With statements goes
//! what they may do; SQLite's own words decide there what they are (`tidemark_engine`).
//!
//! Whoever may not use a database is told so whether it exists or not. So `resolve` finds none, notes the refusal, and the
//! frame says that instead of whatever the handler made of it.
//!
//! Traps: outside of a frame nothing is allowed. Work that goes on in a task of its own takes its rights along by
//! [`carry`].

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::future::{Future, Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::Either;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::embedded::{Pull, Pulled, Wanted};
use tidemark_protocol::interactive::{Action, Mode, Step, StepResult};
use tidemark_protocol::node::{
    Answer, Branch, CreateDatabase, DatabaseInfo, DatabaseList, DatabaseReplicas, EditDatabase,
    Execute, Executed, Exported, Import, ListDatabases, NodeStatus, Past, Preview, RefusedSource,
    Restore, Restored, RevokedToken, Undelete, Verification,
};
use tidemark_protocol::{
    Bookmark, ClusterId, DatabaseId, Failure, FailureKind, Leader, Node, RequestId, Right, Rights,
    Why,
};
use tokio::time::Instant;

use super::audit::{Audit, Object, Who};
use super::owners::{Holder, Owners, Transaction};
use super::{Leave, Pace};
use crate::limits::Limits;

tokio::task_local! {
    static ASKING: Asking;
}

/// The request in hand.
struct Asking {
    who: Who,
    leave: Leave,
    /// The least that it needs of whatever database it names.
    need: Right,
    /// What it may do with the database that it named last: asked again for each thing that it does.
    known: Cell<Option<(DatabaseId, Rights)>>,
    refused: OnceCell<Failure>,
    /// The audit trail has told of a refusal.
    told: Cell<bool>,
}

impl Asking {
    fn new(who: Who, leave: Leave, need: Right) -> Self {
        Self {
            who,
            leave,
            need,
            known: Cell::new(None),
            refused: OnceCell::new(),
            told: Cell::new(false),
        }
    }
}

/// Does the work of a request that has this leave and needs this right of the database that it names. If that is missing,
/// the failure is this, whatever comes of the work.
pub(crate) async fn asking<T>(
    who: Who,
    leave: Leave,
    need: Right,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let asking = Asking::new(who, leave, need);
    let work = async {
        let outcome = work.await;
        let refused = ASKING.with(|asking| asking.refused.get().cloned());
        refused.map_or(outcome, Err)
    };
    ASKING.scope(asking, work).await
}

/// Work that goes on after the request, with the same rights.
pub(crate) fn carry<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let asking = ASKING
        .try_with(|asking| Asking::new(asking.who.clone(), asking.leave.clone(), asking.need))
        .unwrap_or_else(|_| Asking::new(Who::Stranger, Leave::Nothing, Right::Administer));
    ASKING.scope(asking, work)
}

/// See the module.
pub(crate) struct Guarded {
    node: Arc<dyn Node>,
    pub(crate) audit: Audit,
    pace: Pace,
    owners: Owners,
    /// Time that SQLite may work on the statements of one request.
    sql_time_max: Option<Duration>,
}

impl Guarded {
    pub(crate) fn new(node: Arc<dyn Node>, limits: &Limits, audit: Audit) -> Self {
        Self {
            node,
            audit,
            pace: Pace::new(limits),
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

    /// Like [`if_allowed`], for one of the leader's operations.
    fn as_leader<'a, T: Send, F: Future<Output = Result<T, Failure>> + Send>(
        &'a self,
        allowed: Result<(), Failure>,
        work: impl FnOnce(&'a dyn Leader) -> F,
    ) -> Either<F, Ready<Result<T, Failure>>> {
        match allowed.and_then(|()| self.leader()) {
            Ok(leader) => Either::Left(work(leader)),
            Err(failure) => Either::Right(ready(Err(failure))),
        }
    }

    fn roll_back(&self, (database, name): Transaction) {
        if let Some(leader) = self.node.leader() {
            leader.abandon(database, name);
        }
    }

    fn object(&self, database: DatabaseId) -> Object {
        Object::database(self.node.name(database), database)
    }

    /// Does `work` on a database, and has the audit trail tell of it.
    fn deed<T>(
        &self,
        action: &'static str,
        database: DatabaseId,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.audit.deed(action, who(), self.object(database), work)
    }

    /// Has the audit trail tell, once, that the request in hand was refused.
    fn tell_refusal(&self, failure: &Failure, object: impl FnOnce() -> Object) {
        // Outside of a frame nobody asks.
        let _ = ASKING.try_with(|asking| {
            if !asking.told.replace(true) {
                self.audit.refuse(&asking.who, Some(&object()), failure);
            }
        });
    }

    /// The failure of a request that lacks a right to a database.
    fn lacks(&self, right: Right, database: DatabaseId) -> Failure {
        let failure = Failure::lacks(right);
        self.tell_refusal(&failure, || self.object(database));
        failure
    }

    /// What the request in hand may do with a database.
    pub(crate) fn rights(&self, database: DatabaseId) -> Rights {
        let name = || Cow::Owned(self.node.name(database).unwrap_or_default());
        self.rights_of(database, name)
    }

    fn rights_of<'a>(&self, database: DatabaseId, name: impl FnOnce() -> Cow<'a, str>) -> Rights {
        let rights = ASKING.try_with(|asking| match &asking.leave {
            Leave::Everything => Rights::ALL,
            Leave::Nothing => Rights::NONE,
            Leave::Some(grants) => match asking.known.get() {
                Some((known, rights)) if known == database => rights,
                _ => {
                    let rights = grants.of(database, name);
                    asking.known.set(Some((database, rights)));
                    rights
                }
            },
        });
        rights.unwrap_or(Rights::NONE)
    }

    fn check(&self, database: DatabaseId, right: Right) -> Result<(), Failure> {
        if self.rights(database).has(right) {
            Ok(())
        } else {
            Err(self.lacks(right, database))
        }
    }

    /// Whether the request in hand may read more of a database now.
    fn keeps_pace(&self, database: DatabaseId) -> Result<(), Failure> {
        let checked = ASKING.try_with(|asking| self.pace.check(&asking.who, database));
        checked.unwrap_or(Ok(()))
    }

    /// Counts what the request in hand has read of a database.
    fn count(&self, database: DatabaseId, answer: &Answer) {
        // One that is repeated was counted when it was made.
        if !answer.repeated {
            let rows = answer.tally.rows_read;
            let _ = ASKING.try_with(|asking| self.pace.count(&asking.who, database, rows));
        }
    }

    /// Returns the token of the current request as a holder of transactions. `None`: the request has no token.
    fn holder(&self, database: DatabaseId) -> Option<Holder> {
        let Who::Known(subject) = who() else {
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
        is_new.inspect_err(|failure| self.tell_refusal(failure, || self.object(step.database)))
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
                self.tell_refusal(&failure, || Object::database(Some(former), database));
                return Err(failure);
            }
        }
        self.may_make(new_name)
    }

    /// Whether the request in hand may make a database of this name.
    fn may_make(&self, name: &str) -> Result<(), Failure> {
        if rights_on(name).has(Right::Administer) {
            return Ok(());
        }
        let failure = Failure::lacks(Right::Administer);
        self.tell_refusal(&failure, || Object::named(name));
        Err(failure)
    }

    /// Whether the request in hand may do this with every database: what is of the whole cluster.
    pub(crate) fn check_everywhere(&self, right: Right) -> Result<(), Failure> {
        let rights = ASKING.try_with(|asking| match &asking.leave {
            Leave::Everything => Rights::ALL,
            Leave::Nothing => Rights::NONE,
            Leave::Some(grants) => grants.everywhere(),
        });
        if rights.is_ok_and(|rights| rights.has(right)) {
            Ok(())
        } else {
            let text = format!("The token does not have the right '{right}' for all databases");
            let failure = Failure::new(FailureKind::Forbidden, text);
            self.tell_refusal(&failure, || Object::named("*"));
            Err(failure)
        }
    }

    /// Whether the request in hand may do what it wants with the database that it calls so, which is this one.
    fn may_have(&self, name_or_id: &str, found: Option<DatabaseId>) -> bool {
        let allowed = ASKING.try_with(|asking| {
            let rights = match (&asking.leave, found) {
                (Leave::Everything, _) => return true,
                (Leave::Nothing, _) => Rights::NONE,
                // No name looks like an identifier, so what does not is the name.
                (Leave::Some(_), Some(database)) if name_or_id.parse::<DatabaseId>().is_err() => {
                    self.rights_of(database, || Cow::Borrowed(name_or_id))
                }
                (Leave::Some(_), Some(database)) => self.rights(database),
                (Leave::Some(grants), None) => grants.on(&[name_or_id]),
            };
            if rights.has(asking.need) {
                return true;
            }
            // A name that is new here is known to the node that leads, and it checks the token as well.
            let is_unknown_id = found.is_none() && name_or_id.parse::<DatabaseId>().is_ok();
            if !(is_unknown_id && self.node.upstream().is_some()) {
                let failure = Failure::lacks(asking.need);
                self.tell_refusal(&failure, || Object::named(name_or_id));
                // The first one counts; all say the same.
                let _ = asking.refused.set(failure);
            }
            false
        });
        allowed.unwrap_or(false)
    }
}

/// Returns what the current request may do with a database of this name.
fn rights_on(name: &str) -> Rights {
    let rights = ASKING.try_with(|asking| match &asking.leave {
        Leave::Everything => Rights::ALL,
        Leave::Nothing => Rights::NONE,
        Leave::Some(grants) => grants.on(&[name]),
    });
    rights.unwrap_or(Rights::NONE)
}

/// Whose request is in hand.
fn who() -> Who {
    let who = ASKING.try_with(|asking| asking.who.clone());
    who.unwrap_or(Who::Stranger)
}

/// Does it if it is allowed. No `async fn`, which would hold the node's large future twice.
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

/// The methods of [`Node`], each behind its check.
impl Guarded {
    pub(crate) fn execute(
        &self,
        request: Execute,
    ) -> impl Future<Output = Result<Executed, Failure>> + Send {
        let rights = self.rights(request.database);
        let database = request.database;
        let allowed = if rights.has(Right::Read) {
            self.keeps_pace(database)
        } else {
            Err(self.lacks(Right::Read, database))
        };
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
        // SQLite knows what statements need.
        done.inspect_err(move |failure| {
            if failure.kind == FailureKind::Forbidden {
                self.tell_refusal(failure, || self.object(database));
            }
        })
    }

    pub(crate) fn import(
        &self,
        import: Import,
    ) -> impl Future<Output = Result<Answer, Failure>> + Send {
        let rights = self.rights(import.database);
        let allowed = self.check(import.database, Right::Write);
        self.as_leader(allowed, move |leader| {
            let database = import.database;
            let work = leader.import(Import { rights, ..import });
            self.deed("import", database, work)
        })
    }

    /// A transaction that is begun to write holds up those who write: it is for whoever may write as well. What others may do
    /// in theirs the node looks at.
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
        // One that has begun may go on: others wait for its end.
        let allowed = allowed.and_then(|()| match step.action {
            Action::Begin { .. } => self.keeps_pace(database),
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

    /// Only those of which the request may do anything.
    pub(crate) async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure> {
        let sees_all = ASKING.try_with(|asking| matches!(asking.leave, Leave::Everything));
        if sees_all.unwrap_or(false) {
            return self.node.databases(list).await;
        }
        let all = ListDatabases {
            name: list.name,
            offset: 0,
            limit: u64::MAX,
        };
        let mut databases = self.node.databases(all).await?.databases;
        databases.retain(|database| self.rights(database.uuid) != Rights::NONE);
        let total = databases.len() as u64;
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let databases = databases.into_iter();
        let page = databases.skip(count(list.offset)).take(count(list.limit));
        Ok(DatabaseList {
            databases: page.collect(),
            total,
        })
    }

    pub(crate) fn create(
        &self,
        create: CreateDatabase,
    ) -> impl Future<Output = Result<DatabaseInfo, Failure>> + Send {
        let allowed = self.may_make(&create.name);
        let object = Object::named(&create.name);
        self.as_leader(allowed, move |leader| {
            self.audit
                .deed("create", who(), object, leader.create(create))
        })
    }

    pub(crate) fn delete(
        &self,
        database: DatabaseId,
        request: Option<RequestId>,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        let allowed = self.check(database, Right::Administer);
        self.as_leader(allowed, move |leader| {
            self.deed("delete", database, leader.delete(database, request))
        })
    }

    pub(crate) fn edit(
        &self,
        database: DatabaseId,
        edit: EditDatabase,
    ) -> impl Future<Output = Result<DatabaseInfo, Failure>> + Send {
        let allowed = self.check(database, Right::Administer);
        self.as_leader(allowed, move |leader| {
            self.deed("change", database, leader.edit(database, edit))
        })
    }

    pub(crate) fn verify(
        &self,
        database: DatabaseId,
    ) -> impl Future<Output = Result<Verification, Failure>> + Send {
        let allowed = self.check(database, Right::Administer);
        if_allowed(allowed, move || self.node.verify(database))
    }

    pub(crate) fn export(
        &self,
        database: DatabaseId,
        options: DumpOptions,
        deadline: Duration,
        output: DumpOutput,
    ) -> impl Future<Output = Result<Exported, Failure>> + Send {
        let allowed = self.check(database, Right::Read);
        if_allowed(allowed, move || {
            let work = self.node.export(database, options, deadline, output);
            self.deed("export", database, work)
        })
    }

    /// A whole copy is an export. What follows it comes every few seconds, and is no news.
    pub(crate) fn pull(
        &self,
        pull: Pull,
        output: DumpOutput,
    ) -> impl Future<Output = Result<Pulled, Failure>> + Send {
        let allowed = self.check(pull.database, Right::Read);
        self.as_leader(allowed, move |leader| {
            let work = leader.pull(pull, output);
            match pull.wanted {
                Wanted::File { .. } => Either::Left(self.deed("export", pull.database, work)),
                Wanted::Generation | Wanted::Frames { .. } => Either::Right(work),
            }
        })
    }

    pub(crate) fn bookmark_at(
        &self,
        database: DatabaseId,
        time_ms: u64,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bookmark, Failure>> + Send {
        let allowed = self.check(database, Right::Read);
        self.as_leader(allowed, move |leader| {
            leader.bookmark_at(database, time_ms, deadline)
        })
    }

    /// Rows and schema become others.
    pub(crate) fn restore(
        &self,
        restore: Restore,
    ) -> impl Future<Output = Result<Restored, Failure>> + Send {
        let allowed = self.check(restore.database, Right::Schema);
        self.as_leader(allowed, move |leader| {
            self.deed("restore", restore.database, leader.restore(restore))
        })
    }

    /// It tells what rows there are.
    pub(crate) fn preview(
        &self,
        database: DatabaseId,
        to: Past,
        deadline: Duration,
    ) -> impl Future<Output = Result<Preview, Failure>> + Send {
        let allowed = self.check(database, Right::Read);
        self.as_leader(allowed, move |leader| {
            leader.preview(database, to, deadline)
        })
    }

    pub(crate) async fn undelete(&self, mut undelete: Undelete) -> Result<DatabaseInfo, Failure> {
        let (database, begun) = (undelete.database, Instant::now());
        self.check(database, Right::Administer)?;
        if let Some(new_name) = &undelete.new_name {
            self.may_rename(&undelete, new_name).await?;
            undelete.deadline = undelete.deadline.saturating_sub(begun.elapsed());
        }
        let work = self.leader()?.undelete(undelete);
        self.deed("undelete", database, work).await
    }

    /// Reads one database and makes another.
    pub(crate) fn branch(
        &self,
        branch: Branch,
    ) -> impl Future<Output = Result<DatabaseInfo, Failure>> + Send {
        let allowed = self.check(branch.source, Right::Read);
        let allowed = allowed.and_then(|()| self.may_make(&branch.name));
        let object = Object::named(&branch.name).out_of(self.node.name(branch.source));
        self.as_leader(allowed, move |leader| {
            self.audit
                .deed("branch", who(), object, leader.branch(branch))
        })
    }

    pub(crate) fn replicas(
        &self,
        database: DatabaseId,
    ) -> impl Future<Output = Result<DatabaseReplicas, Failure>> + Send {
        let allowed = self.check(database, Right::Read);
        self.as_leader(allowed, move |leader| leader.replicas(database))
    }

    /// Looked up before it is known what the request may do.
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

    pub(crate) fn revoke(
        &self,
        token: RevokedToken,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        let allowed = self.check_everywhere(Right::Administer);
        let object = Object::named(&token.id);
        self.as_leader(allowed, move |leader| {
            self.audit
                .deed("revoke", who(), object, leader.revoke(token))
        })
    }

    /// Without the databases that are none of the request's business.
    pub(crate) async fn status(&self) -> NodeStatus {
        let mut status = self.node.status().await;
        let databases = &mut status.databases;
        databases.retain(|database| self.rights(database.uuid) != Rights::NONE);
        status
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

    pub(crate) fn ready(&self) -> Result<(), Failure> {
        self.node.ready()
    }
}
