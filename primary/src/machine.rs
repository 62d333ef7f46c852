//! What the committed log drives: every committed transaction finds its database here, in log order.
//!
//! This is where the fence is: a transaction whose base is not the committed position of its database
//! changes nothing, on every node alike. Whatever a deposed leader had speculated, whatever gap a
//! refused proposal left, ends here.
//!
//! After a restart the chain of a database starts where it stood at the last persist (see
//! [`tidemark_consensus::Manifest`]), or at the empty database if it is younger than that, and what the log repeats from
//! before is passed over; so every transaction meets the verdict that it met the first time. Its writer
//! passes over what its files already hold. The same holds behind a peer's state ([`crate::install`]),
//! whose files may be newer than the chain that came with them.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_consensus::{
    Command, Committed, LogIndex, Machine, MachineError, Manifest, ManifestFile, Persisting,
};
use tidemark_engine::genesis_position;
use tidemark_history::Archive;
use tidemark_host::{Threads, on_thread};
use tidemark_protocol::{DatabaseId, Position, Transaction};
use tidemark_replication::Feed;

use crate::databases::{Databases, DatabasesError};
use crate::install::Installer;
use crate::pipeline::Line;

/// Before the log is cut, databases take turns with their checkpoints: all at once would take the disk from the log, and each
/// writer would wait for all of them. So many go together at least.
const AT_ONCE_MIN: usize = 2;
/// More go together if it would take more turns than this.
const TURNS_MAX: usize = 100;
/// After this time all that still wait go together. A turn may wait for an open transaction, while the log grows and the
/// others keep their files open.
const TURNS_WITHIN: Duration = Duration::from_secs(5);
/// What fails if one of them does not become durable.
const PERSIST: &str = "persist a database";

/// The databases of a cell, as consensus sees them.
#[derive(Debug)]
pub(crate) struct CellMachine {
    file: Arc<ManifestFile>,
    databases: Arc<Databases>,
    feed: Arc<Feed>,
    /// `None`: no past states are kept.
    archive: Option<Arc<Archive>>,
    installer: Installer,
    committed: Manifest,
    /// The last persist has not succeeded.
    is_unpersisted: Arc<AtomicBool>,
}

/// A database has no writer at the moment that could say how far its files are.
#[derive(Debug, thiserror::Error)]
#[error("database {database} is not open, expected at {committed}")]
struct NotOpen {
    database: DatabaseId,
    committed: Position,
}

/// A database could not be brought to disk as far as the log has gone.
#[derive(Debug, thiserror::Error)]
#[error("database {database} is durable at {durable}, expected {committed}: readers hold its log")]
struct NotDurable {
    database: DatabaseId,
    durable: Position,
    committed: Position,
}

impl CellMachine {
    /// On the databases of the node, which it knows all by now, behind this chain.
    pub(crate) fn new(
        (file, committed): (ManifestFile, Manifest),
        databases: Arc<Databases>,
        feed: Arc<Feed>,
        archive: Option<Arc<Archive>>,
        installer: Installer,
    ) -> Self {
        for database in committed.positions.keys() {
            // Deleted after the last persist: what the log repeats of it is of no use to anybody.
            if !databases.has(*database) {
                databases.mark_gone(*database);
            }
        }
        Self {
            file: Arc::new(file),
            databases,
            feed,
            archive,
            installer,
            committed,
            is_unpersisted: Arc::default(),
        }
    }

    async fn apply_transaction(&mut self, transaction: Transaction) -> Result<(), MachineError> {
        let header = *transaction.header();
        let known = self.committed.positions.get(&header.database);
        let committed = known.copied().unwrap_or_else(genesis_position);
        if committed != header.base {
            tracing::warn!(
                database = %header.database, base = %header.base, %committed,
                "a transaction does not start at the committed position and changes nothing"
            );
            // Not opened for this: it may be deleted, and would have files again, and one that sleeps has no
            // writer who waits.
            if let Some(line) = self.databases.get(header.database) {
                line.refused(header.next, "its database moved on without it");
            }
            return Ok(());
        }
        let line = match self.databases.open_replaced(header.database).await {
            Ok(line) => line,
            Err(DatabasesError::Gone { .. }) => {
                self.committed.positions.remove(&header.database);
                return Ok(());
            }
            Err(error) => return Err(MachineError::new("open a database", error)),
        };
        self.committed
            .positions
            .insert(header.database, header.next);
        if let Some(archive) = &self.archive {
            // Before the files change, which may hold a state that is kept nowhere yet.
            archive.record(&line, &transaction).await;
        }
        // The writer first: whoever hears of the transaction from a replica finds that it knows.
        line.committed(transaction.clone()).await;
        self.feed.push(transaction);
        Ok(())
    }
}

/// Makes a database durable in its own files, at least up to `committed`, which it was handed before.
async fn persist_line(line: Arc<Line>, committed: Option<Position>) -> Result<(), MachineError> {
    let (database, durable) = (line.id(), line.persist());
    // Whoever closes its files waits for that.
    drop(line);
    let durable = durable.await;
    let durable = durable.map_err(|error| MachineError::new(PERSIST, error))?;
    match committed.filter(|committed| !durable.reached(committed)) {
        None => Ok(()),
        Some(committed) => {
            let behind = NotDurable {
                database,
                durable,
                committed,
            };
            Err(MachineError::new(PERSIST, behind))
        }
    }
}

/// Runs all of these, so many at once, until [`TURNS_WITHIN`] has passed.
async fn in_turns<F: Future>(
    mut waiting: impl Iterator<Item = F>,
    at_once: usize,
) -> Vec<F::Output> {
    let mut running: FuturesUnordered<_> = waiting.by_ref().take(at_once).collect();
    let mut answers = Vec::new();
    let turns = async {
        while let Some(answer) = running.next().await {
            answers.push(answer);
            running.extend(waiting.next());
        }
    };
    if tokio::time::timeout(TURNS_WITHIN, turns).await.is_err() {
        running.extend(waiting);
        answers.extend(running.collect::<Vec<_>>().await);
    }
    answers
}

/// Makes a chain durable. Not on the runtime's threads: a slow disk takes seconds, and heartbeats have to be answered.
async fn save(
    file: Arc<ManifestFile>,
    threads: Arc<dyn Threads>,
    index: Option<LogIndex>,
    manifest: Bytes,
) -> Result<(), MachineError> {
    let saved = on_thread(&*threads, move || file.save(index, &manifest)).await;
    let saved = saved.unwrap_or_else(|| Err(io::Error::other("the thread panicked")));
    saved.map_err(|error| MachineError::new("write the file chain", error))
}

impl Machine for CellMachine {
    async fn apply(&mut self, entries: Vec<Committed>) -> Result<(), MachineError> {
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

    async fn install(&mut self, manifest: Bytes, source: &str) -> Result<(), MachineError> {
        let failed = |error| MachineError::new("take over a peer's databases", error);
        let chain = Manifest::decode(&manifest)
            .map_err(|error| MachineError::new("read a peer's manifest", error))?;
        let taken = self.installer.take_over(&chain, &self.committed, source);
        taken.await.map_err(failed)?;
        fail::fail_point!("primary::before_chain");
        let threads = Arc::clone(self.databases.threads());
        save(Arc::clone(&self.file), threads, chain.index, manifest).await?;
        self.committed = chain;
        if let Some(archive) = &self.archive {
            archive
                .skip_to(self.committed.index.map(|index| index.0))
                .await;
        }
        Ok(())
    }

    async fn repair(&mut self, database: DatabaseId, source: &str) -> Result<(), MachineError> {
        let known = self.committed.positions.get(&database);
        let at = known.copied().unwrap_or_else(genesis_position);
        let repaired = self.installer.repair(database, at, source).await;
        repaired.map_err(|error| MachineError::new("fetch a database", error))
    }

    fn persist(&mut self) -> Persisting {
        let databases = &self.databases;
        self.committed
            .positions
            .retain(|database, _| !databases.is_gone(*database));
        let committed = self.committed.clone();
        let file = Arc::clone(&self.file);
        let threads = Arc::clone(self.databases.threads());
        let (lines, asleep) = self.databases.all_and_asleep();
        let open: HashSet<_> = lines.iter().map(|line| line.id()).collect();
        let durable =
            |id: &DatabaseId, at: &Position| asleep.get(id).is_some_and(|d| d.reached(at));
        // One that is being replaced, or could not be, may need what the log has of it.
        let missing = committed
            .positions
            .iter()
            .find(|(id, at)| !open.contains(id) && !durable(id, at));
        let missing = missing.map(|(database, committed)| NotOpen {
            database: *database,
            committed: *committed,
        });
        // Taking turns is slower, and a database that is deleted meanwhile makes it fail.
        let is_retry = self.is_unpersisted.swap(true, Ordering::AcqRel);
        let turns = if is_retry { 1 } else { TURNS_MAX };
        let at_once = lines.len().div_ceil(turns).max(AT_ONCE_MIN);
        let is_unpersisted = Arc::clone(&self.is_unpersisted);
        let archive = self.archive.clone();
        Box::pin(async move {
            let each = lines.into_iter().map(|line| {
                let committed = committed.positions.get(&line.id()).copied();
                persist_line(line, committed)
            });
            let answers = in_turns(each, at_once).await;
            // After the databases, for it may sync the whole disk. Also if one of them failed: the node may be stopping.
            if let Some(archive) = archive {
                archive.sync(committed.index.map(|index| index.0)).await;
            }
            if let Some(missing) = missing {
                return Err(MachineError::new(PERSIST, missing));
            }
            answers.into_iter().collect::<Result<(), _>>()?;
            let manifest = Bytes::from(committed.encode());
            fail::fail_point!("primary::before_cut");
            save(file, threads, committed.index, manifest.clone()).await?;
            is_unpersisted.store(false, Ordering::Release);
            Ok(manifest)
        })
    }
}

#[cfg(test)]
mod tests;
