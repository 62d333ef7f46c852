//! The fatal errors of a voter.

mod membership;

use std::sync::Arc;

use tidemark_consensus::ConsensusError;
use tidemark_history::backup::BackupError;
use tidemark_host::TaskFailure;

use crate::databases::DatabasesError;

pub use self::membership::MembershipError;

/// A voter cannot start or cannot continue.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PrimaryError {
    /// A database cannot be opened.
    #[error(transparent)]
    Databases(#[from] DatabasesError),
    /// The log or the consensus group has failed.
    #[error("consensus")]
    Consensus(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The folder of the history cannot be opened.
    #[error("open the history")]
    History(#[source] std::io::Error),
    /// The backup store is not safe to write to.
    #[error("copy the history elsewhere")]
    Backup(#[source] BackupError),
    /// The manifest cannot be read or written.
    #[error("read the file chain")]
    Manifest(#[source] std::io::Error),
    /// Writing committed transactions to a database's files failed.
    #[error("files failed: {0}")]
    Files(String),
    /// The catalogue could not be written or read.
    #[error("the catalogue: {0}")]
    Catalogue(String),
    /// The files that `tidemark recover` left cannot be used.
    #[error("begin with what was restored")]
    Restored(#[source] std::io::Error),
    /// The file that marks a joining node cannot be read or written.
    #[error("read or write the file joining")]
    Joining(#[source] std::io::Error),
    /// This node cannot be part of its cell.
    #[error(transparent)]
    Members(Arc<MembershipError>),
    /// A background task panicked.
    #[error(transparent)]
    Task(TaskFailure),
}

impl From<ConsensusError> for PrimaryError {
    fn from(error: ConsensusError) -> Self {
        Self::Consensus(Box::new(error))
    }
}

impl PrimaryError {
    pub(crate) fn catalogue(reason: impl std::fmt::Display) -> Self {
        Self::Catalogue(reason.to_string())
    }
}
