//! Performs the gateway's operations at a voter.

use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use tidemark_engine::VERIFY_TIMEOUT;
use tidemark_host::Deadline;
use tidemark_protocol::node::{DatabaseReplicas, Integrity, OperationResult, Verification};
use tidemark_protocol::{Admin, Call, DatabaseId, Failure, Operation};

use super::Primary;
use super::replicas::ReplicasRequest;
use crate::failures::within;
use crate::leader::pull_timed_out;
use crate::pipeline::DatabaseHandle;

type Work<'w> = Pin<Box<dyn Future<Output = Result<OperationResult, Failure>> + Send + 'w>>;

#[async_trait]
impl Admin for Primary {
    async fn perform(&self, call: Call, operation: Operation) -> Result<OperationResult, Failure> {
        self.dispatch(call, operation).await
    }
}

impl Primary {
    /// Dispatches an operation. Reads are cancelled at the deadline. Changes must not stop halfway, so they check it themselves.
    fn dispatch(&self, call: Call, operation: Operation) -> Work<'_> {
        let (deadline, request) = (Deadline::of(&call), call.request);
        let leader = move || self.confirmed_leader(deadline);
        match operation {
            Operation::Create(create) => {
                boxed(async move { leader().await?.create(create, request).await })
            }
            Operation::CreateFrom(from) => {
                boxed(async move { leader().await?.create_from(from, call).await })
            }
            Operation::Delete(id) => {
                boxed(async move { leader().await?.delete(id, request).await })
            }
            Operation::Edit(id, edit) => {
                boxed(async move { leader().await?.edit(id, edit, request).await })
            }
            Operation::Move(id, action) => boxed(async move {
                leader().await?;
                self.moves.act_once(id, action, request, deadline).await
            }),
            Operation::Verify(id) => boxed(self.verify_copy(id)),
            Operation::CheckIntegrity(id) => boxed(self.check_integrity(id, deadline)),
            Operation::Replicas(id) => boxed(self.replicas_of(id)),
            Operation::SuggestIndexes(id, sql) => boxed(async move {
                within(deadline, leader().await?.suggest_indexes(id, sql, deadline)).await?
            }),
            Operation::Import(id, file) => boxed(async move {
                let answer = leader().await?.import(id, file, call).await?;
                self.ok_unless_replaced(answer).await
            }),
            Operation::Export(id, options, output) => boxed(async move {
                self.resources.check_rejoined()?;
                self.export_database(id, options, deadline, output).await
            }),
            Operation::ExportPast(id, at, options, output) => boxed(async move {
                let leader = leader().await?;
                let export = leader.export_past(id, at, options, deadline, output);
                within(deadline, export).await?
            }),
            Operation::Pull(id, wanted, output) => boxed(async move {
                let pulled = deadline.timeout(async {
                    let leader = self.require_leader().await?;
                    leader.pull(id, wanted, output, deadline).await
                });
                pulled.await.map_err(|_| pull_timed_out(deadline.limit))?
            }),
            Operation::BookmarkAt(id, at) => boxed(async move {
                within(deadline, leader().await?.bookmark_at(id, at, deadline)).await?
            }),
            Operation::History(id, query) => boxed(async move {
                within(deadline, leader().await?.list_history(id, query, deadline)).await?
            }),
            Operation::Preview(id, to) => boxed(async move {
                let leader = leader().await?;
                within(deadline, leader.preview(id, to, deadline)).await?
            }),
            Operation::Compare(id, other, query) => boxed(async move {
                let leader = leader().await?;
                within(deadline, leader.compare(id, other, query, deadline)).await?
            }),
            Operation::Restore(id, to, if_newest) => boxed(async move {
                let leader = leader().await?;
                let restored = leader.restore(id, to, if_newest, call).await;
                let outcome = restored.as_ref().map(|it| it.bookmark.claimed());
                let database = self.catalogue.local(id);
                leader.await_holders(database, outcome, &call).await?;
                self.ok_unless_replaced(restored?).await
            }),
            Operation::Undelete(id, name) => {
                boxed(async move { leader().await?.undelete(id, name, call).await })
            }
            Operation::Branch(id, at, name) => {
                boxed(async move { leader().await?.branch(id, at, name, call).await })
            }
            Operation::Match(pattern, after) => boxed(async move {
                let leader = leader().await?;
                within(deadline, leader.cluster.matching(&pattern, &after)).await?
            }),
            Operation::Revoke(token) => boxed(async move { leader().await?.revoke(token).await }),
            Operation::FindErasure(database) => boxed(async move {
                within(deadline, leader().await?.find_erasure(&database, deadline)).await?
            }),
            Operation::Erase(id, branches) => {
                boxed(async move { leader().await?.erase(id, branches, deadline).await })
            }
            Operation::ListReplicas => boxed(async move {
                within(
                    deadline,
                    self.query_replica_lists(ReplicasRequest::List, deadline),
                )
                .await?
            }),
            Operation::ForgetReplica(node) => {
                boxed(self.query_replica_lists(ReplicasRequest::Forget(node), deadline))
            }
            Operation::RemoveRemains(erasure) => {
                boxed(async move { within(deadline, self.remains(&erasure)).await? })
            }
        }
    }

    /// Returns this voter's copy of a database, even of one that is hidden from clients.
    async fn copy_to_check(&self, database: DatabaseId) -> Result<Arc<DatabaseHandle>, Failure> {
        let local = self.catalogue.local(database);
        let is_listed = self
            .catalogue
            .get()
            .is_some_and(|it| it.get(local).is_some());
        if database != DatabaseId::CATALOGUE && !is_listed {
            return Err(Failure::no_database(database));
        }
        self.databases.handle(local).await
    }

    async fn check_integrity(
        &self,
        database: DatabaseId,
        deadline: Deadline,
    ) -> Result<Integrity, Failure> {
        let handle = self.copy_to_check(database).await?;
        let until = Deadline::after(VERIFY_TIMEOUT.min(deadline.remaining())).expires;
        let threads = &*self.context.environment.threads;
        Ok(handle
            .database()
            .check_integrity(threads, until.into_std())
            .await)
    }

    async fn verify_copy(&self, database: DatabaseId) -> Result<Verification, Failure> {
        let handle = self.copy_to_check(database).await?;
        let source = Arc::clone(handle.database());
        let verified = self
            .context
            .on_sql_thread(move || tidemark_replication::read::verify(&source));
        verified.await?
    }

    async fn replicas_of(&self, database: DatabaseId) -> Result<DatabaseReplicas, Failure> {
        let tracker = &self.tracker;
        if !(tracker.serves() && tracker.contact.is_certainly_fresh(&self.consensus).await) {
            return Err(tracker.no_leader());
        }
        let handle = self
            .databases
            .handle(self.catalogue.local(database))
            .await?;
        let position = handle.database().position().unwrap_or(handle.durable());
        Ok(DatabaseReplicas {
            uuid: database,
            position,
            replicas: self
                .context
                .feed
                .replicas_of(self.catalogue.local(database), position),
        })
    }
}

/// Boxes an operation's future, so that the dispatcher's stack frame does not hold all of these large futures at once.
fn boxed<'w, T: Into<OperationResult>>(
    work: impl Future<Output = Result<T, Failure>> + Send + 'w,
) -> Work<'w> {
    let work = Box::pin(work);
    Box::pin(async move { work.await.map(T::into) })
}
