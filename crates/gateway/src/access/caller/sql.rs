//! Runs a caller's statements. Each request carries the caller's permissions, which SQLite's authorizer checks.

use std::future::ready;

use futures_util::future::Either;
use futures_util::{FutureExt, TryFutureExt};
use tidemark_host::Deadline;
use tidemark_protocol::connection_state::TokenTag;
use tidemark_protocol::interactive::{Action, Mode, Step, StepResult};
use tidemark_protocol::node::Answer;
use tidemark_protocol::sql::begins_with_write;
use tidemark_protocol::usage::Usage;
use tidemark_protocol::{
    DatabaseId, Execute, Executed, Failure, FailureKind, RequestId, Right, Statement, Why,
};

use super::{Caller, read_only};
use crate::access::audit::Principal;
use crate::access::transaction_owners::{Holder, Transaction};
use crate::http::options::RequestOptions;
use crate::usage;

/// Whose statements are run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Client,
    /// The gateway's internal statements, which do not count as usage.
    Gateway,
}

impl Caller<'_> {
    /// Builds a request for [`Self::execute`], with the read consistency and deadline of `options`.
    pub fn statements(
        &self,
        database: DatabaseId,
        statements: Vec<Statement>,
        request: Option<RequestId>,
        options: &RequestOptions,
    ) -> Result<Execute, Failure> {
        let mut call = self.call(database, options.left()?, request);
        (call.retry, call.ticket) = (options.retry, options.ticket);
        Ok(Execute {
            read: options.read,
            freshness: options.freshness,
            on_miss: options.on_miss,
            form: options.form,
            ..Execute::new(call, database, statements)
        })
    }

    pub fn execute(
        &self,
        request: Execute,
    ) -> impl Future<Output = Result<Executed, Failure>> + Send {
        self.execute_for(Purpose::Client, request)
    }

    pub fn execute_for(
        &self,
        purpose: Purpose,
        mut request: Execute,
    ) -> impl Future<Output = Result<Executed, Failure>> + Send {
        let database = request.database;
        assert_eq!(
            request.call.rights,
            self.rights(database),
            "another caller's call"
        );
        if let Some(tables) = self.tables(database) {
            request.call.request = request.call.request.map(|it| tables.request_id(it));
            request.tables = Some(tables);
        }
        let has_given_up = self.give_up_writing(&mut request.call);
        let rights = request.call.rights;
        let allowed = match rights.has(Right::Read) {
            true => self.check_rate(database),
            false => self.check(database, Right::Read),
        };
        let allowed = allowed.and_then(|()| self.check_freshness(request.freshness));
        request.run_max = request
            .run_max
            .into_iter()
            .chain(self.guard.sql_time_max)
            .min();
        // Drop the request id of a token that cannot write, or it could get the stored answer to another token's write.
        let dropped_id = request.call.request.take_if(|_| !rights.has(Right::Write));
        // This may be the retry of a write that has committed before a suspension. An error such as "table already exists" would
        // tell the client that it has failed.
        let is_suspended_write = dropped_id.is_some()
            && self.has_lost_right(Right::Write)
            && request
                .statements
                .iter()
                .any(|it| begins_with_write(&it.sql));
        let done = if_allowed(allowed, move || self.guard.node.execute(request));
        let done = done.then(move |executed| match &executed {
            Ok(Executed::Answer(answer)) if purpose == Purpose::Client => {
                self.count(database, answer);
                if self.has_signed_token() && !answer.tally.wrote && !answer.repeated {
                    return Either::Right(self.release_read(database, executed).boxed());
                }
                Either::Left(ready(executed))
            }
            Ok(_) | Err(_) => Either::Left(ready(executed)),
        });
        // Audit permission errors afterwards, since SQLite's authorizer only finds them while preparing the statements.
        done.map_err(move |failure| {
            let mut failure = read_only::explain(failure, has_given_up);
            if is_suspended_write && failure.kind == FailureKind::Sql {
                failure = Failure::lacks(Right::Write);
            }
            if purpose == Purpose::Client {
                self.count_failure(database, &failure);
            }
            match failure.kind == FailureKind::Forbidden {
                true => self.refuse(self.explain_denial(failure), || Some(self.object(database))),
                false => failure,
            }
        })
    }

    /// Returns the answer to a read if the token may still have it. The leader decides if this node cannot tell.
    async fn release_read(
        &self,
        database: DatabaseId,
        executed: Result<Executed, Failure>,
    ) -> Result<Executed, Failure> {
        match self.check_after_read(database).await {
            Ok(()) => executed,
            Err(it) if it.kind == FailureKind::Unavailable => Ok(Executed::Forward(Why::Behind)),
            Err(failure) => Err(failure),
        }
    }

    /// Authorizes and runs one action of an interactive transaction. Beginning a write transaction needs write permission, because it
    /// blocks other writers.
    pub fn step(&self, mut step: Step) -> impl Future<Output = Result<StepResult, Failure>> + Send {
        let database = step.database;
        let rights = self.rights(database);
        assert_eq!(step.call.rights, rights, "another caller's call");
        let writes = matches!(
            step.action,
            Action::Begin {
                mode: Mode::Write,
                ..
            }
        );
        let right = if writes { Right::Write } else { Right::Read };
        let mut allowed = self.check(database, right);
        if writes {
            allowed = allowed.and_then(|()| self.check_may_change());
        }
        if let (Action::Run(_), Some(max)) = (&step.action, self.guard.sql_time_max)
            && max < step.call.limit
        {
            step.call = Deadline::after(max).call(rights, None);
        }
        if let Action::Run(run) = &mut step.action {
            (run.tables, run.hides_traces) = (self.tables(database), self.since_ms() > 0);
        }
        let has_given_up = self.give_up_writing(&mut step.call);
        // The rate limit does not stop an open transaction, since other writers may be waiting for it to end.
        let allowed = allowed.and_then(|()| match step.action {
            Action::Begin { .. } => self.check_rate(database),
            Action::Run { .. } | Action::Commit | Action::RollBack => Ok(()),
        });
        let (transaction, holder) = ((database, step.transaction), self.holder(database));
        let ends = matches!(step.action, Action::Commit | Action::RollBack);
        let is_new = allowed
            .and_then(|()| holder.map_or(Ok(false), |holder| self.check_owner(&step, holder)));
        let (is_new, allowed) = (matches!(is_new, Ok(true)), is_new.map(drop));
        let done = if_allowed(allowed, move || self.guard.node.step(step));
        let done = done.map_ok(move |mut result| {
            if let StepResult::Refused { failure, .. } = &mut result {
                self.count_failure(database, failure);
                *failure = self.explain_denial(read_only::explain(failure.clone(), has_given_up));
            }
            result
        });
        done.inspect_ok(move |result| {
            if let StepResult::Answer(answer) = result {
                self.count(database, answer);
            }
            let Some(holder) = holder else { return };
            match result {
                StepResult::Answer(_) if ends => self.guard.owners.release(transaction),
                // Update the holder, whose permissions may have grown. If another token owns the transaction, it stays the owner.
                StepResult::Answer(_) => drop(self.claim(transaction, holder)),
                StepResult::Ended(_) => self.guard.owners.release(transaction),
                // Undo the ownership only if this call recorded it. A partitioned leader may still have the transaction open.
                StepResult::Forward(_) if is_new => self.guard.owners.release(transaction),
                StepResult::Forward(_) | StepResult::Refused { .. } | StepResult::OutOfOrder => {}
            }
        })
    }

    /// Rolls back a transaction, unless it belongs to another token.
    pub fn abandon(&self, database: DatabaseId, transaction: RequestId) {
        let (name, holder) = ((database, transaction), self.holder(database));
        if holder.is_none_or(|holder| {
            self.guard
                .owners
                .check(name, self.unrestricted(holder))
                .is_ok()
        }) {
            self.guard.node.abandon(database, transaction);
            self.guard.owners.release(name);
        }
    }

    /// Whether the caller has the right to write, and has not given it up for this request.
    pub fn may_write(&self, database: DatabaseId) -> bool {
        self.rights(database).has(Right::Write) && self.check_may_change().is_ok()
    }

    /// Returns the tag of the caller's token. All requests without a token have the same one.
    pub fn token_tag(&self) -> TokenTag {
        match &self.who {
            Principal::Token(subject) => subject.tag,
            Principal::Anonymous | Principal::Link | Principal::Unauthenticated => {
                TokenTag::default()
            }
        }
    }

    /// Tells the leader of a `PRAGMA foreign_keys`, unless the caller could drop no table. Returns why to forward, if it must.
    pub async fn note_foreign_keys(
        &self,
        database: DatabaseId,
        are_on: bool,
        options: &RequestOptions,
    ) -> Result<Option<Why>, Failure> {
        if !self.may_write(database) || !self.rights(database).has(Right::Schema) {
            return Ok(None);
        }
        let (node, call) = (&self.guard.node, self.call(database, options.left()?, None));
        node.note_foreign_keys(call, database, self.token_tag(), are_on)
            .await
    }

    /// Returns the caller as a holder of transactions. `None`: the request has no token.
    fn holder(&self, database: DatabaseId) -> Option<Holder> {
        let Principal::Token(subject) = &self.who else {
            return None;
        };
        Some(Holder {
            owner: subject.owner,
            rights: self.rights(database),
            table_tag: self.table_tag(),
        })
    }

    /// Records the holder of a transaction, unless another token owns it. Returns whether it was already recorded.
    fn claim(&self, transaction: Transaction, holder: Holder) -> Result<bool, Failure> {
        let undo = |(database, name)| self.guard.node.abandon(database, name);
        self.guard.owners.claim(transaction, holder, undo)
    }

    /// Fails if another token owns the transaction. Returns true if this call began it and recorded its owner.
    fn check_owner(&self, step: &Step, holder: Holder) -> Result<bool, Failure> {
        let transaction = (step.database, step.transaction);
        let owners = &self.guard.owners;
        let is_new = match step.action {
            Action::Begin { .. } => self.claim(transaction, holder).map(|was_known| !was_known),
            // Check the restricted permissions: the transaction may have written before its database was suspended.
            Action::Commit => owners
                .check(transaction, holder)
                .map(|_| false)
                .map_err(|it| self.explain_denial(it)),
            Action::Run(_) | Action::RollBack => owners
                .check(transaction, self.unrestricted(holder))
                .map(|_| false),
        };
        is_new.map_err(|failure| self.refuse(failure, || Some(self.object(step.database))))
    }

    /// Returns `holder` with its permissions as granted, so that it still owns its transaction after a suspension.
    fn unrestricted(&self, holder: Holder) -> Holder {
        let rights = self.cached.lock().map_or(holder.rights, |it| it.granted);
        Holder { rights, ..holder }
    }

    /// Counts a request for the rate limit and for the usage.
    fn count(&self, database: DatabaseId, answer: &Answer) {
        // A replayed answer was counted the first time. BEGIN and COMMIT do not count as statements.
        if !answer.repeated && answer.tally.statements > 0 {
            self.count_rows(database, answer.tally.rows_read);
            self.count_usage(
                database,
                &usage::of_answer(&answer.tally, answer.results.len()),
            );
        }
    }

    /// Counts a failure that the statements themselves have caused.
    fn count_failure(&self, database: DatabaseId, failure: &Failure) {
        if matches!(
            failure.kind,
            FailureKind::Sql | FailureKind::TooLarge | FailureKind::Deadline
        ) {
            let mut usage = Usage::default();
            usage.failures = 1;
            self.count_usage(database, &usage);
        }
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
