//! Authorizes, runs and audits operations on whole databases, as each operation's [`Rule`] specifies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use tidemark_host::Deadline;
use tidemark_protocol::node::{Exposes, OperationResult, Rule, Target};
use tidemark_protocol::{
    Call, DatabaseId, Failure, FailureKind, Operation, RequestId, Retry, Right, Rights,
};
use tidemark_router::outcome::await_outcome;

use super::Caller;
use crate::access::audit::Object;
use crate::http::options::RequestOptions;
use crate::usage;

impl Caller<'_> {
    /// Performs an operation that changes nothing. `T` is the type of its result.
    pub async fn ask<T: TryFrom<OperationResult>>(
        &self,
        operation: Operation,
        options: &RequestOptions,
    ) -> Result<T, Failure> {
        let performed = self
            .perform(operation, options.work_deadline()?, None, None)
            .await;
        performed.map(OperationResult::into_result)
    }

    /// Performs an operation that may change something. A timeout is reported as an unknown outcome.
    pub async fn change<T: TryFrom<OperationResult>>(
        &self,
        operation: Operation,
        options: &RequestOptions,
    ) -> Result<T, Failure> {
        self.run(
            operation,
            options.work_deadline()?,
            options.request,
            options.retry,
        )
        .await
    }

    /// Like [`Self::change`], for a job that has a deadline of its own.
    pub async fn run<T: TryFrom<OperationResult>>(
        &self,
        operation: Operation,
        deadline: Deadline,
        request: Option<RequestId>,
        retry: Option<Retry>,
    ) -> Result<T, Failure> {
        let performed = await_outcome(
            deadline.limit,
            self.perform(operation, deadline, request, retry),
        );
        performed.await.map(OperationResult::into_result)
    }

    fn perform(
        &self,
        mut operation: Operation,
        deadline: Deadline,
        request: Option<RequestId>,
        retry: Option<Retry>,
    ) -> BoxFuture<'_, Result<OperationResult, Failure>> {
        Box::pin(async move {
            let sent = count_output(&mut operation);
            let mut open = None;
            if self.table_tag().is_some() {
                open = self.limit_operation(&mut operation, deadline).await?;
            }
            let rule = operation.rule();
            let database = rule.target.database();
            let mut rights = database.map(|it| self.rights(it));
            if let Target::Template(from) = rule.target {
                // Pass on the permissions for the template, since only the leader can check whether it is suspended.
                rights = Some(self.rights_for_name(&from.template));
            }
            let mut call = deadline.call(rights.unwrap_or(Rights::NONE), request);
            (call.retry, call.since_ms) = (retry, self.since_ms());
            if let Operation::Import(_, _, Some(tables)) = &operation {
                call.request = request.map(|it| tables.request_id(it));
            }
            self.check_rule(rule, call).await?;
            if !operation.only_reads() {
                self.check_may_change()?;
            }
            let event = rule
                .event
                .map(|action| (action, self.object_of(rule.target)));
            let work = self.guard.node.perform(call, operation);
            let mut performed = match event {
                Some((action, object)) => {
                    self.guard
                        .audit
                        .run_audited(action, self.who.clone(), object, work)
                        .await
                }
                None => work.await,
            };
            if let (Some(open), Ok(result)) = (open, &mut performed) {
                open.filter(result);
            }
            let used = match (&performed, sent) {
                (Ok(OperationResult::Answer(import)), _) if !import.repeated => {
                    Some(usage::of_answer(&import.tally, 0))
                }
                (_, sent) => sent.map(|bytes| usage::sent(0, bytes.load(Ordering::Relaxed))),
            };
            if let Some((database, used)) = database.zip(used) {
                self.count_usage(database, &used);
            }
            performed
        })
    }

    async fn check_rule(&self, rule: Rule<'_>, call: Call) -> Result<(), Failure> {
        match rule.target {
            Target::Database(id) | Target::Copy(id, _) | Target::Renamed(id, _) => {
                self.check(id, rule.right)?
            }
            Target::Both(id, other) => {
                self.check(other, rule.right)?;
                self.check(id, rule.right)?
            }
            Target::Name(name) => self.check_name(name, rule.right)?,
            Target::Template(from) => self.check_template(from)?,
            Target::Pattern(pattern) => self.check_pattern(pattern, rule.right)?,
            Target::Cluster(_) | Target::Lineage(_) => self.check_everywhere(rule.right)?,
        }
        match rule.exposes {
            Exposes::Nothing | Exposes::Rows => {}
            Exposes::Past(what) | Exposes::PastRows(what) | Exposes::Pages(what) => {
                self.check_history(what)?
            }
        }
        match rule.target {
            Target::Copy(_, name) => self.check_name(name, Right::Administer),
            Target::Renamed(id, name) => self.check_new_name(id, name, call).await,
            Target::Database(_)
            | Target::Both(..)
            | Target::Name(_)
            | Target::Template(_)
            | Target::Pattern(_)
            | Target::Cluster(_)
            | Target::Lineage(_) => Ok(()),
        }
    }

    /// Authorizes an undeletion under `name`. Renaming needs read permission, since tokens for the new name see the data.
    async fn check_new_name(
        &self,
        database: DatabaseId,
        name: &str,
        call: Call,
    ) -> Result<(), Failure> {
        if !self.rights(database).has(Right::Read) {
            let former = self.guard.node.former_name(call, database).await?;
            if former == name {
                return Ok(());
            }
            if !self.rights_for_name(&former).has(Right::Read) {
                let text = "The token does not have the right 'read' for the deleted database, which a new name \
                            needs: undelete it under its former name, or use a token that may read it";
                let failure = Failure::new(FailureKind::Forbidden, text);
                return Err(self.refuse(failure, || Some(Object::database(Some(former), database))));
            }
        }
        self.check_name(name, Right::Administer)
    }

    /// Returns the object of an operation's audit event.
    fn object_of(&self, target: Target<'_>) -> Object {
        match target {
            Target::Database(id)
            | Target::Both(id, _)
            | Target::Renamed(id, _)
            | Target::Lineage(id) => self.object(id),
            Target::Name(name) | Target::Cluster(name) => Object::named(name),
            Target::Pattern(pattern) => Object::named(&pattern.to_string()),
            Target::Template(from) => {
                Object::named(&from.name).with_source(Some(from.template.clone()))
            }
            Target::Copy(source, name) => {
                Object::named(name).with_source(self.guard.node.name(source))
            }
        }
    }
}

/// Wraps an operation's output, if it has one, to count the bytes written. Returns the counter.
fn count_output(operation: &mut Operation) -> Option<Arc<AtomicU64>> {
    let (Operation::Export(.., output)
    | Operation::ExportPast(.., output)
    | Operation::Pull(.., output)) = operation
    else {
        return None;
    };
    let (sent, mut write) = (
        Arc::<AtomicU64>::default(),
        std::mem::replace(output, Box::new(|_| false)),
    );
    let counted = Arc::clone(&sent);
    *output = Box::new(move |piece| {
        counted.fetch_add(piece.len() as u64, Ordering::Relaxed);
        write(piece)
    });
    Some(sent)
}
