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

    /// Starts to make everything applied so far durable without the log, by a checkpoint and an fsync of each database
    /// that is behind.
    ///
    /// It is called between two calls of `apply`, so "so far" is exact, and the future runs beside later calls. When it
    /// resolves, the log may be purged up to this point. If it fails, the log stays, and another persist may be tried.
    ///
    /// The manifest is small, and says what a node must fetch to start from here. Consensus only stores it.
    fn persist(&mut self) -> Persisting;

    /// Installs the state that a peer's manifest describes, when the log no longer has the entries for it. It fetches
    /// what is missing from the base URL `source`, and everything is durable when it returns. Only a cell of several
    /// voters calls it.
    ///
    /// After a success, the entries that the manifest covers never come. The fetched state may be newer than the
    /// manifest, and the later entries still come, as after a restart.
    ///
    /// It takes as long as the fetch takes, and times out if the peer stops responding. The node follows and votes meanwhile. The
    /// future may be dropped at any await, and an error is not final. Both must leave what a crash at that point would leave, because
    /// entries or another manifest may follow.
    async fn install(&mut self, manifest: Bytes, source: &str) -> Result<(), MachineError>;

    /// The position of a database after the last applied entry, unless it never had a transaction.
    fn position(&self, _database: LocalId) -> Option<Position> {
        None
    }
}
