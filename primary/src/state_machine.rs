//! Raft's state machine. It passes each committed transaction to its database, in log order.
//!
//! Each transaction names its *base*, the database position on which it was executed. If that is not the committed position, every
//! node skips the transaction. This discards writes that were built on a transaction which never committed.
//!
//! After a restart or a snapshot install, the committed positions come from the [`Manifest`]; an unlisted database starts empty. So a
//! replay skips the same transactions as the first run. The files may be further ahead, and the writer ignores what they already
//! have.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tidemark_consensus::{
    Command, Committed, LogIndex, Machine, MachineError, Manifest, ManifestFile, Persisting,
    is_copy,
};
use tidemark_engine::genesis_position;
use tidemark_history::Archive;
use tidemark_host::on_thread;
use tidemark_protocol::{LocalId, Position, Transaction};

use crate::databases::{Databases, DatabasesError, Installer};
use crate::pipeline::DatabaseHandle;

/// The default number of databases that checkpoint concurrently before a Raft log purge. It is low so that checkpoints leave disk
/// bandwidth for the Raft log, and each finishes quickly.
const CONCURRENCY_MIN: usize = 2;
/// The most databases that checkpoint concurrently. Each takes a SQL thread and file handles.
const CONCURRENCY_MAX: usize = 32;
/// More databases checkpoint together if it would otherwise take more rounds than this.
const ROUNDS_MAX: usize = 100;
/// After this time, checkpoints run at full concurrency, because one may be waiting for a long write while the Raft log grows.
const FULL_CONCURRENCY_DELAY: Duration = Duration::from_secs(5);
/// The action that the error names if a database does not become durable.
const PERSIST: &str = "persist a database";

#[derive(Debug)]
pub(crate) struct StateMachine {
    file: Arc<ManifestFile>,
    databases: Arc<Databases>,

    /// This is `None` if the voter keeps no history.
    archive: Option<Arc<Archive>>,
    installer: Installer,
    committed: Manifest,
}

/// A database has no writer at the moment, so its durable position is unknown.
#[derive(Debug, thiserror::Error)]
#[error("database {database} is not open, expected at {committed}")]
struct NotOpen {
    database: LocalId,
    committed: Position,
}

/// A database could not be made durable up to its committed position.
#[derive(Debug, thiserror::Error)]
#[error(
    "database {database} is durable at {durable}, expected {committed}: its copy is being closed or deleted, or is damaged"
)]
struct NotDurable {
    database: LocalId,
    durable: Position,
    committed: Position,
}

impl StateMachine {
    /// Starts from the persisted manifest. All databases of the node must be known already.
    pub(crate) fn new(
        (file, committed): (ManifestFile, Manifest),
        databases: Arc<Databases>,

        archive: Option<Arc<Archive>>,
        installer: Installer,
    ) -> Self {
        for database in committed.positions.keys() {
            // A database without files was deleted after the manifest was saved, so the replay can skip it.
            if !databases.has(*database) {
                databases.mark_gone(*database);
            }
        }
        databases.begin_at(&committed);
        Self {
            file: Arc::new(file),
            databases,
            archive,
            installer,
            committed,
        }
    }

    async fn apply_transaction(&mut self, transaction: Transaction) -> Result<(), MachineError> {
        let header = *transaction.header();
        let known = self.committed.positions.get(&header.database);
        let committed = known.copied().unwrap_or_else(genesis_position);
        if committed != header.base {
            if self.databases.is_gone(header.database) {
                // The mismatch is expected: a deleted database's earlier transactions were skipped too.
                return Ok(());
            }
            tracing::warn!(
                database = %header.database, base = %header.base, %committed,
                "a transaction does not start at the committed position and changes nothing"
            );
            // Do not open the database. A deleted one would get files again, and a closed one has no waiting writer.
            if let Some(handle) = self.databases.get(header.database) {
                handle.refused(header.next, "its database moved on without it");
            }
            return Ok(());
        }
        let handle = match self.databases.open_current(header.database).await {
            Ok(handle) => handle,
            Err(DatabasesError::Gone { .. }) => {
                self.committed.positions.remove(&header.database);
                return Ok(());
            }
            Err(error) => return Err(MachineError::new("open a database", error)),
        };
        let positions = &mut self.committed.positions;
        if positions.insert(header.database, header.next).is_none() {
            self.databases.note_installed([header.database]);
        }
        if is_copy(&transaction) {
            Box::pin(self.apply_copy(&handle, header.next)).await;
            return Ok(());
        }
        if let Some(archive) = &self.archive {
            // Archive before the files change, because the history may still need to copy their current state.
            archive.record(&handle, &transaction).await;
        }
        // Queue for the writer before the feed, so that the writer has every transaction that a replica can show.
        handle.enqueue_committed(transaction.clone()).await;
        self.databases.context.feed.push(transaction);
        Ok(())
    }

    /// Commits the initial state of a branch, which each voter should have copied locally. A voter that has not must fetch it.
    async fn apply_copy(&self, handle: &DatabaseHandle, first: Position) {
        let database = handle.id();
        // A repair needs the committed position, also if the copy was made and is damaged since.
        handle.set_committed(first);
        if !handle.durable().reached(&first) {
            tracing::warn!(%database, "this voter has not made its copy of a new database");
            handle.mark_damaged();
        }
        if let Some(archive) = &self.archive {
            archive.record_gap_if_no_history(database).await;
        }
        self.databases.context.feed.skip_to(database, first);
    }
}

/// Calls [`Databases::persist`], and checks that the files have reached `committed`.
///
/// For a database that was deleted meanwhile, waits for its removal instead. Startup skips the databases of the manifest that have no
/// files.
async fn persist_database(
    databases: &Databases,
    database: LocalId,
    committed: Option<Position>,
) -> Result<(), MachineError> {
    let failure = match (databases.persist(database).await, committed) {
        (Err(error), _) => MachineError::new(PERSIST, error),
        (Ok(_), None) => return Ok(()),
        (Ok(Some(durable)), Some(committed)) if durable.reached(&committed) => return Ok(()),
        (Ok(Some(durable)), Some(committed)) => {
            let behind = NotDurable {
                database,
                durable,
                committed,
            };
            MachineError::new(PERSIST, behind)
        }
        (Ok(None), Some(committed)) => MachineError::new(
            PERSIST,
            NotOpen {
                database,
                committed,
            },
        ),
    };
    match databases.wait_removed(database).await {
        true => Ok(()),
        false => Err(failure),
    }
}

/// Runs the futures, `at_once` at a time, and [`CONCURRENCY_MAX`] after [`FULL_CONCURRENCY_DELAY`].
async fn run_throttled<F: Future>(
    mut waiting: impl Iterator<Item = F>,
    at_once: usize,
) -> Vec<F::Output> {
    let mut running: FuturesUnordered<_> = waiting.by_ref().take(at_once).collect();
    let mut answers = Vec::new();
    let mut late = pin!(tokio::time::sleep(FULL_CONCURRENCY_DELAY).fuse());
    loop {
        tokio::select! {
            biased;
            () = &mut late => running.extend(waiting.by_ref().take(CONCURRENCY_MAX - at_once)),
            answer = running.next() => {
                let Some(answer) = answer else { return answers };
                answers.push(answer);
                running.extend(waiting.next());
            }
        }
    }
}

/// Saves a manifest durably, after the WALs that it relies on. Uses a SQL thread, because a slow disk would block a Tokio worker and delay Raft heartbeats.
async fn save(
    file: Arc<ManifestFile>,
    databases: Arc<Databases>,
    index: Option<LogIndex>,
    manifest: Bytes,
) -> Result<(), MachineError> {
    let threads = Arc::clone(&databases.context.environment.threads);
    let save = move || {
        databases
            .sync_listed()
            .and_then(|()| file.save(index, &manifest))
    };
    let saved = on_thread(&*threads, save).await;
    let saved = saved.unwrap_or_else(|| Err(io::Error::other("the thread panicked")));
    saved.map_err(|error| MachineError::new("write the manifest (the file `chain`)", error))
}

#[async_trait]
impl Machine for StateMachine {
    async fn apply(&mut self, entries: Vec<Committed>) -> Result<(), MachineError> {
        crate::sabotage::wait_before_apply().await;
        // An installation that has failed is not tried again if the log serves instead.
        (self.databases.context.is_installing).store(false, Ordering::SeqCst);
        for entry in entries {
            if self.committed.index >= Some(entry.index) {
                continue;
            }
            self.committed.index = Some(entry.index);
            match entry.command {
                Command::Transaction(transaction) => self.apply_transaction(transaction).await?,
            }
        }
        Ok(())
    }

    async fn install(&mut self, bytes: Bytes, source: &str) -> Result<(), MachineError> {
        let failed = |error| MachineError::new("take over a peer's databases", error);
        let manifest = Manifest::decode(&bytes)
            .map_err(|error| MachineError::new("read a peer's manifest", error))?;
        let is_installing = &self.databases.context.is_installing;
        is_installing.store(true, Ordering::SeqCst);
        let taken = self.installer.install(&manifest, &self.committed, source);
        taken.await.map_err(failed)?;
        is_installing.store(false, Ordering::SeqCst);
        fail::fail_point!("primary::before_chain");
        save(
            Arc::clone(&self.file),
            Arc::clone(&self.databases),
            manifest.index,
            bytes,
        )
        .await?;
        self.committed = manifest;
        if let Some(archive) = &self.archive {
            archive
                .skip_to(self.committed.index.map(|index| index.0))
                .await;
        }
        Ok(())
    }

    fn position(&self, database: LocalId) -> Option<Position> {
        self.committed.positions.get(&database).copied()
    }

    fn persist(&mut self) -> Persisting {
        let databases = &self.databases;
        databases.unlist_gone(&mut self.committed);
        let committed = self.committed.clone();
        let file = Arc::clone(&self.file);
        // A database that is being replaced, or whose replacement failed, may still need its part of the Raft log.
        let (open, find_missing) = databases.open_and_check(committed.clone());
        let at_once = open
            .len()
            .div_ceil(ROUNDS_MAX)
            .clamp(CONCURRENCY_MIN, CONCURRENCY_MAX);
        let with_position = |database| (database, committed.positions.get(&database).copied());
        let (open, index) = (
            Vec::from_iter(open.into_iter().map(with_position)),
            committed.index,
        );
        let (databases, archive) = (Arc::clone(databases), self.archive.clone());
        Box::pin(async move {
            // Encode first, which drops the snapshots of the tables. While they exist, each write copies a part of those tables.
            let threads = &*databases.context.environment.threads;
            let encoded = on_thread(threads, move || match find_missing() {
                Some((database, committed)) => Err(NotOpen {
                    database,
                    committed,
                }),
                None => Ok(Bytes::from(committed.encode())),
            });
            let encoded = encoded.await;
            let each = open.into_iter();
            let each =
                each.map(|(database, committed)| persist_database(&databases, database, committed));
            let answers = run_throttled(each, at_once).await;
            // Sync the archive after the databases, because it may sync the whole disk. Do so even if one of them failed, since the
            // node may be stopping.
            if let Some(archive) = archive {
                archive.sync(index.map(|index| index.0)).await;
            }
            let stopped = || MachineError::new(PERSIST, DatabasesError::Stopped);
            let manifest = encoded.ok_or_else(stopped)?;
            let manifest = manifest.map_err(|missing| MachineError::new(PERSIST, missing))?;
            answers.into_iter().collect::<Result<(), _>>()?;
            fail::fail_point!("primary::before_cut");
            save(file, databases, index, manifest.clone()).await?;
            Ok(manifest)
        })
    }
}

#[cfg(test)]
mod tests;
