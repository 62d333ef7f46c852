//! The error type of the archive.

use std::io;

use tidemark_host::DiskPath;
use tidemark_protocol::{Position, StateChecksum};

/// A past state cannot be stored or rebuilt.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// A file operation failed.
    #[error("cannot {doing} {path}", path = path.display())]
    Io {
        /// The action that failed.
        doing: &'static str,
        /// The path of the file or folder.
        path: DiskPath,
        source: io::Error,
    },
    /// A file is corrupt.
    #[error("{path} is damaged: {reason}", path = path.display())]
    Damaged {
        /// The path of the file.
        path: DiskPath,
        /// What is wrong with the file.
        reason: String,
    },
    /// The position is not in the history.
    #[error("no state at position {at} was kept")]
    Unknown {
        /// The position.
        at: Position,
    },
    /// No image and transactions lead to the position, but the history has states before or after it.
    #[error(
        "position {at} lies in a gap: states were kept up to {before:?}, and again from {after:?} on"
    )]
    Gap {
        /// The position.
        at: Position,
        /// The last state before the gap, if there is one.
        before: Option<Position>,
        /// The first state after the gap, if there is one.
        after: Option<Position>,
    },
    /// The rebuilt pages do not have the checksum of the position.
    #[error("the pages kept for position {at} give the checksum {computed}")]
    Checksum {
        /// The position.
        at: Position,
        /// The checksum of the pages.
        computed: StateChecksum,
    },
}

impl ArchiveError {
    /// Whether the disk is full.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. }
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}

/// Returns a function that makes an [`ArchiveError::Io`].
pub(crate) fn at<'a>(
    doing: &'static str,
    path: &'a DiskPath,
) -> impl Fn(io::Error) -> ArchiveError + 'a {
    move |source| ArchiveError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}

/// Makes an [`ArchiveError::Damaged`].
pub(crate) fn damaged(path: &DiskPath, reason: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Damaged {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}
