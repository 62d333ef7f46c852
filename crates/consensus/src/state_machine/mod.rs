//! The state machine that the committed log drives, and its snapshots.

pub(crate) mod adapter;
pub(crate) mod applied;
pub(crate) mod manifest;
pub(crate) mod snapshot_receiver;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidemark_protocol::{LocalId, Position, Term};

use crate::{Command, LogIndex};

/// A committed entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The entry's log index. Blank and membership entries are skipped, so there are gaps.
    pub index: LogIndex,
    /// The term in which the entry was proposed.
    pub term: Term,
    pub command: Command,
}

/// A failure of the state machine. After a failed `apply` the node must exit and recover from its log.
#[derive(Debug, thiserror::Error)]
#[error("{action} failed")]
pub struct MachineError {
    pub action: &'static str,
    #[source]
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

impl MachineError {
    /// `action` is a present-tense fragment: "apply transaction".
    pub fn new(
        action: &'static str,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self {
            action,
            source: source.into(),
        }
    }
}

/// A persist that runs while later entries are applied. It resolves to the manifest.
pub type Persisting = BoxFuture<'static, Result<Bytes, MachineError>>;

/// The state machine that the committed log drives: the databases of the cell.
///
/// One task calls all methods, one at a time, in the order of the log.
#[async_trait]
pub trait Machine: Send + 'static {
    /// Applies committed entries. When it returns, later calls must see them, but they need not be on disk.
    ///
    /// It must be idempotent: after a restart, all entries since the last persist come again.
    async fn apply(&mut self, entries: Vec<Committed>) -> Result<(), MachineError>;

    /// Starts to checkpoint and fsync every database that has unsynced changes. Later `apply` calls run concurrently.
    ///
    /// Once the future resolves, the Raft log may be purged of all entries applied before this call. A failure may be retried.
    ///
    /// The result is the encoded manifest (each database's position), which consensus stores as its snapshot.
    fn persist(&mut self) -> Persisting;

    /// Installs a Raft snapshot: fetches the databases of `manifest` that are missing or stale from the peer at the base URL
    /// `source`, and makes them durable.
    ///
    /// `apply` then continues with the entry after the manifest. The fetched databases may already contain some of those entries.
    ///
    /// It times out only if the peer stops responding. The node keeps appending and voting meanwhile. An error, or cancellation at
    /// any await, must leave a crash-consistent state, because `apply` or another `install` may follow.
    async fn install(&mut self, manifest: Bytes, source: &str) -> Result<(), MachineError>;

    /// The position of a database after the last applied entry, unless it never had a transaction.
    fn position(&self, _database: LocalId) -> Option<Position> {
        None
    }
}
