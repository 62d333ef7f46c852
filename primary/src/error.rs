//! Why a voter ends.

use std::sync::Arc;

use tidemark_consensus::ConsensusError;
use tidemark_history::backup::BackupError;
use tidemark_host::TaskFailure;

use crate::databases::DatabasesError;
use crate::members::MembersError;

/// A primary cannot start, or cannot go on.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PrimaryError {
    /// The databases.
    #[error(transparent)]
    Databases(#[from] DatabasesError),
    /// The log or the group.
    #[error("consensus")]
    Consensus(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The folder of past states.
    #[error("open the history")]
    History(#[source] std::io::Error),
    /// No copy of them is safe there.
    #[error("copy the history elsewhere")]
    Backup(#[source] BackupError),
    /// The file that says where the databases stood when the log began.
    #[error("read the file chain")]
    Chain(#[source] std::io::Error),
    /// A database's files failed while committed transactions were written to them.
    #[error("files failed: {0}")]
    Files(String),
    /// The catalogue could not be written or read.
    #[error("the catalogue: {0}")]
    Catalogue(String),
    /// What `tidemark restore` left in this directory.
    #[error("begin with what was restored")]
    Restored(#[source] std::io::Error),
    /// The note that this node joins a cell.
    #[error("read or write the file joining")]
    Joining(#[source] std::io::Error),
    /// This node cannot be part of its cell.
    #[error(transparent)]
    Members(Arc<MembersError>),
    /// A background task panicked.
    #[error(transparent)]
    Task(TaskFailure),
}

impl From<ConsensusError> for PrimaryError {
    fn from(error: ConsensusError) -> Self {
        Self::Consensus(Box::new(error))
    }
}
