//! Gives moves between cells access to this voter's databases.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use tidemark_consensus::{Command, Proposed, TableSnapshot};
use tidemark_engine::Database;
use tidemark_host::DiskPath;
use tidemark_moves::{HeldDatabase, Hold, MovableCopies};
use tidemark_protocol::{Failure, LocalId, Statement, Term, Transaction};
use tidemark_replication::Revocation;
use tokio::sync::oneshot;

use crate::catalogue::is_pending;
use crate::failures::{shut_down, unknown};
use crate::history::PastStates;
use crate::membership::Membership;
use crate::pipeline::{DatabaseAdmission, DatabaseHandle, WriterHold};

#[derive(Debug)]
pub(crate) struct VoterCopies {
    pub(crate) history: Arc<PastStates>,
    pub(crate) membership: Arc<Membership>,
}

/// Pauses a database's writes, and keeps replicas from reading it under a lease.
#[derive(Debug)]
struct HoldWithoutLeases(Box<dyn Hold>, Revocation);

impl Hold for HoldWithoutLeases {
    fn set_in_doubt(&self, is_in_doubt: bool) {
        self.0.set_in_doubt(is_in_doubt);
        self.1.set_in_doubt(is_in_doubt);
    }
}

impl VoterCopies {
    async fn handle(&self, database: LocalId) -> Result<Arc<DatabaseHandle>, Failure> {
        let catalogue = || self.history.catalogue.require();
        catalogue()?
            .get(database)
            .ok_or_else(|| Failure::no_database(database.uuid_if_first()))?;
        let handle = self.history.databases.handle(database).await?;
        handle.caught_up().await?;
        match is_pending(&*catalogue()?, &handle) {
            true => Err(Failure::unfilled(database.uuid_if_first())),
            false => Ok(handle),
        }
    }
}

#[async_trait]
impl MovableCopies for VoterCopies {
    async fn open(&self, database: LocalId) -> Result<Arc<Database>, Failure> {
        Ok(Arc::clone(self.handle(database).await?.database()))
    }

    fn has_older_writers(&self) -> bool {
        let options = &self.history.config.databases.engine;
        options.has_older_writers.load(Ordering::Relaxed)
    }

    fn directory(&self, database: LocalId) -> DiskPath {
        self.history.databases.directory(database)
    }

    async fn requests(&self, database: LocalId) -> Result<TableSnapshot, Failure> {
        let handle = self.handle(database).await?;
        handle.requests().await.ok_or_else(shut_down)
    }

    async fn hold(&self, term: Term, database: LocalId) -> Result<HeldDatabase, Failure> {
        // Revoke first, so that writes do not pause while the leader waits for a holder.
        let leases = &self.history.catalogue.shipper.leases;
        let revocation = leases.revoke(database).await;
        let held = WriterHold::take(self.handle(database).await?, term).await?;
        let hold = Box::new(HoldWithoutLeases(held.hold, revocation));
        Ok(HeldDatabase { hold, ..held })
    }

    /// Proposes a transaction to Raft, bypassing the database's writer, which applies it later as a follower would.
    async fn commit(&self, term: Term, record: Transaction, is_last: bool) -> Result<(), Failure> {
        let (context, bytes) = (&self.history.databases.context, record.encoded().len());
        if self.history.consensus.is_interleaved(bytes) {
            context.disk_room.refresh().await;
        }
        let admission = DatabaseAdmission::new(Arc::clone(context), record.header().database);
        admission
            .reserve_space(bytes, !is_last)
            .map_err(|refusal| {
                let text = format!("the target cannot keep the pages: {refusal}");
                match is_last || refusal.kind.retryable() {
                    true => Failure::unavailable(text),
                    false => Failure::too_large(text),
                }
            })?;
        let (done, outcome) = oneshot::channel();
        // Ignore a failed send: the caller may have been cancelled.
        let done = |outcome| drop(done.send(outcome));
        self.history
            .consensus
            .propose(term, Command::Transaction(record), done);
        match outcome.await.unwrap_or(Proposed::Unknown) {
            Proposed::Committed { .. } => Ok(()),
            Proposed::Refused(why) => Err(Failure::unavailable(why.to_string())),
            Proposed::Unknown => Err(unknown(None, "contact with the log was lost")),
        }
    }

    async fn write_within(
        &self,
        term: Term,
        jurisdiction: &str,
        statements: Vec<Statement>,
    ) -> Result<(), Failure> {
        let _placement = self
            .membership
            .check_jurisdiction(jurisdiction, term)
            .await?;
        self.history.catalogue.write(statements, None, term).await?;
        self.history.catalogue.refresh_after_write().await
    }

    async fn record_removal(&self, database: LocalId) -> Result<Vec<Statement>, Failure> {
        self.history.record_removal(database).await
    }
}
