//! Why a database cannot be opened, replaced or removed.

use std::time::Duration;

use tidemark_engine::{EngineError, OpenError, RebuildError};
use tidemark_host::DiskPath;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, LocalId, with_causes};

/// A database cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabasesError {
    /// The engine could not open the database.
    #[error("cannot open database {database}")]
    Open {
        database: LocalId,
        source: OpenError,
    },
    /// A file operation failed.
    #[error("cannot {doing} {path}", path = path.display())]
    Io {
        doing: &'static str,
        path: DiskPath,
        source: std::io::Error,
    },
    /// The database was deleted. Its UUID is never used again.
    #[error("database {database} was deleted")]
    Gone { database: LocalId },
    /// A peer's copy is replacing the local one.
    #[error("database {database} is being replaced by a peer's copy")]
    Replacing { database: LocalId },
    /// The files of the old copy are still being read.
    #[error("database {database} is still read after {waited:?}")]
    StillRead { database: LocalId, waited: Duration },
    /// The local copy advanced beyond the peer's copy during the download.
    #[error("database {database} went on while a peer's copy came in")]
    LocalAhead { database: LocalId },
    /// The new files could not be put in place.
    #[error("cannot replace database {database}")]
    Replace {
        database: LocalId,
        source: RebuildError,
    },
    /// An open database failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The thread that did the work is gone.
    #[error("the node is shutting down")]
    Stopped,
}

impl DatabasesError {
    /// Whether the database's files are readable but corrupt.
    pub(crate) fn is_damage(&self) -> bool {
        self.is_damaged_content()
            || matches!(self, Self::Io { source, .. } if source.kind() == std::io::ErrorKind::InvalidData)
    }

    /// Whether the damage is in the database itself, and not in its table of requests.
    pub(super) fn is_damaged_content(&self) -> bool {
        matches!(
            self,
            Self::Open {
                source: OpenError::NotADatabase { .. }
                    | OpenError::Storage(EngineError::Damaged { .. }),
                ..
            }
        )
    }
}

pub(crate) fn io_error(
    doing: &'static str,
    path: &DiskPath,
) -> impl Fn(std::io::Error) -> DatabasesError {
    move |source| DatabasesError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}

impl DatabasesError {
    /// Converts this error into the failure for a client that requested `database`.
    pub(crate) fn into_failure(self, database: DatabaseId) -> Failure {
        if let Self::Gone { .. } = self {
            return Failure::no_database(database);
        }
        if let Self::Replacing { .. } = self {
            let text = format!("database {database} is being replaced by a peer's copy");
            return Failure::unavailable(text).retry_after(Duration::from_millis(200));
        }
        let kind = match self.is_damage() {
            true => FailureKind::Damaged,
            false => FailureKind::Internal,
        };
        let error = with_causes(&self);
        tracing::error!(error, "cannot open a database");
        if let Self::Open { source, .. } = &self {
            let text = format!("cannot open database {database}: {}", with_causes(source));
            return Failure::new(kind, text);
        }
        Failure::new(kind, error)
    }
}
