//! Performs the gateway's operations at a voter.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidemark_engine::VERIFY_TIMEOUT;
use tidemark_host::Deadline;
use tidemark_protocol::node::{DatabaseReplicas, Integrity, OperationResult, Verification};
use tidemark_protocol::placement::MoveAction;
use tidemark_protocol::{Admin, Call, DatabaseId, Failure, Operation};

use super::Primary;
use super::replicas::ReplicasRequest;
use crate::failures::within;
use crate::leader::{Leader, Pending, pull_timed_out};
use crate::pipeline::DatabaseHandle;

/// The work of an operation. The futures are boxed, so that no stack frame holds all of these large ones at once.
enum Work<'w> {
    /// Reports on this node's own files.
    AtAnyNode(BoxFuture<'w, Result<OperationResult, Failure>>),
    AtLeader(LeaderWork<'w>),
}

type LeaderWork<'w> =
    Box<dyn FnOnce(Leader<'w>) -> BoxFuture<'w, Pending<OperationResult>> + Send + 'w>;

#[async_trait]
impl Admin for Primary {
    async fn perform(&self, call: Call, operation: Operation) -> Result<OperationResult, Failure> {
        // Clients poll these two, so the lease confirms the term for them.
        let is_polled = matches!(operation, Operation::Pull(..) | Operation::Replicas(_));
        // A creation finds its earlier try by itself, since that may have gone to another cell.
        let stores_answer = matches!(
            operation,
            Operation::Delete(_)
                | Operation::Edit(..)
                | Operation::Restore(..)
                | Operation::Move(_, MoveAction::Start(_) | MoveAction::Cancel)
        );
        let work = match self.dispatch(call, operation) {
            Work::AtAnyNode(work) => return work.await,
            Work::AtLeader(work) => work,
        };
        let deadline = Deadline::of(&call);
        let leader = match is_polled {
            true => within(deadline, self.require_leader()).await??,
            false => self.confirmed_leader(deadline).await?,
        };
        let request = call.request.filter(|_| stores_answer);
        let pending = match Box::pin(leader.check_not_answered(request)).await {
            Ok(()) => work(leader).await,
            Err(failure) => Pending::unconfirmed(Err(failure)),
        };
        let (result, _) = leader.release(pending.for_operation(), &call).await?;
        Ok(result)
    }
}

impl Primary {
    /// Dispatches an operation. Reads are cancelled at the deadline. Changes must not stop halfway, so they check it themselves.
    fn dispatch(&self, call: Call, operation: Operation) -> Work<'_> {
        let (deadline, request) = (Deadline::of(&call), call.request);
        match operation {
            Operation::Create(create) => {
                change(move |leader| async move { leader.create(create, request).await })
            }
            Operation::CreateFrom(from) => {
                change(move |leader| async move { leader.create_from(from, call).await })
            }
            Operation::Delete(id) => {
                change(move |leader| async move { leader.delete(id, request).await })
            }
            Operation::Edit(id, edit) => {
                change(move |leader| async move { leader.edit(id, edit, request).await })
            }
            Operation::Move(id, action @ MoveAction::Status) => {
                read(move |_| self.moves.act_once(id, action, request, deadline))
            }
            Operation::Move(id, action) => {
                change(move |_| self.moves.act_once(id, action, request, deadline))
            }
            Operation::Verify(id) => at_any_node(self.verify_copy(id)),
            Operation::CheckIntegrity(id) => at_any_node(self.check_integrity(id, deadline)),
            Operation::Replicas(id) => read(move |_| self.replicas_of(id)),
            Operation::SuggestIndexes(id, sql) => read(move |leader| async move {
                within(deadline, leader.suggest_indexes(id, sql, deadline)).await?
            }),
            Operation::Import(id, file, tables) => {
                at_leader(move |leader| async move { leader.import(id, file, tables, call).await })
            }
            Operation::Export(id, options, output) => at_any_node(async move {
                self.resources.check_rejoined()?;
                self.export_database(id, options, call, output).await
            }),
            Operation::ExportPast(id, at, options, output) => change(move |leader| async move {
                let export = leader.export_past(id, at, options, call, output);
                within(deadline, export).await?
            }),
            Operation::Pull(id, wanted, output) => change(move |leader| async move {
                let pulled = deadline.timeout(leader.pull(id, wanted, output, call));
                pulled.await.map_err(|_| pull_timed_out(deadline.limit))?
            }),
            Operation::BookmarkAt(id, at) => read(move |leader| async move {
                within(deadline, leader.bookmark_at(id, at, call)).await?
            }),
            Operation::History(id, query) => read(move |leader| async move {
                within(deadline, leader.list_history(id, query, call)).await?
            }),
            Operation::Preview(id, to) => {
                read(
                    move |leader| async move { within(deadline, leader.preview(id, to, call)).await? },
                )
            }
            Operation::Compare(id, other, query) => read(move |leader| async move {
                within(deadline, leader.compare(id, other, query, call)).await?
            }),
            Operation::Restore(id, to, if_newest) => {
                at_leader(
                    move |leader| async move { leader.restore(id, to, if_newest, call).await },
                )
            }
            Operation::Revert(id, revert) => {
                at_leader(move |leader| async move { leader.revert(id, revert, call).await })
            }
            Operation::PreviewRevert(id, revert) => {
                at_leader(
                    move |leader| async move { leader.preview_revert(id, revert, call).await },
                )
            }
            Operation::Undelete(id, name) => {
                change(move |leader| async move { leader.undelete(id, name, call).await })
            }
            Operation::Branch(id, at, name) => {
                change(move |leader| async move { leader.branch(id, at, name, call).await })
            }
            Operation::Match(pattern, after) => read(move |leader| async move {
                within(deadline, leader.cluster.matching(&pattern, &after)).await?
            }),
            Operation::Revoke(token) => {
                change(move |leader| async move { leader.revoke(token).await })
            }
            Operation::FindErasure(database) => read(move |leader| async move {
                within(deadline, leader.find_erasure(&database, deadline)).await?
            }),
            Operation::Erase(id, branches) => {
                change(move |leader| async move { leader.erase(id, branches, deadline).await })
            }
            Operation::ListReplicas => read(move |leader| async move {
                let lists = self.query_replica_lists(leader, ReplicasRequest::List, deadline);
                within(deadline, lists).await?
            }),
            Operation::ForgetReplica(node) => change(move |leader| {
                self.query_replica_lists(leader, ReplicasRequest::Forget(node), deadline)
            }),
            Operation::RemoveRemains(erasure) => {
                at_any_node(async move { within(deadline, self.remains(&erasure)).await? })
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

fn at_any_node<'w, T: Into<OperationResult> + 'w>(
    work: impl Future<Output = Result<T, Failure>> + Send + 'w,
) -> Work<'w> {
    Work::AtAnyNode(Box::pin(work.map(|result| result.map(T::into))))
}

fn at_leader<'w, T, F>(work: impl FnOnce(Leader<'w>) -> F + Send + 'w) -> Work<'w>
where
    T: Into<OperationResult> + 'w,
    F: Future<Output = Pending<T>> + Send + 'w,
{
    Work::AtLeader(Box::new(move |leader| {
        Box::pin(work(leader).map(|pending| pending.map(T::into)))
    }))
}

/// Work that succeeds by a commit, or finds nothing to change in a term that was confirmed before it began.
///
/// A download also runs as such work. The term is confirmed before its first byte, so an election need not spoil it.
fn change<'w, T, F>(work: impl FnOnce(Leader<'w>) -> F + Send + 'w) -> Work<'w>
where
    T: Into<OperationResult> + 'w,
    F: Future<Output = Result<T, Failure>> + Send + 'w,
{
    at_leader(move |leader| work(leader).map(Pending::confirmed_if_ok))
}

/// Work that commits nothing.
fn read<'w, T, F>(work: impl FnOnce(Leader<'w>) -> F + Send + 'w) -> Work<'w>
where
    T: Into<OperationResult> + 'w,
    F: Future<Output = Result<T, Failure>> + Send + 'w,
{
    at_leader(move |leader| work(leader).map(Pending::unconfirmed))
}

#[cfg(test)]
mod tests;
