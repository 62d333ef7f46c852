//! The error type for recording and rebuilding past states.

use tidemark_archive::ArchiveError;
use tidemark_engine::{EngineError, OpenError, RebuildError};

/// A state cannot be recorded or rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The files of the history failed, or lack the state.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The database could not be read for an image.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A rebuilt state could not be opened as a database.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A rebuilt state could not be put in place.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// Writing an image cannot start now.
    #[error("too many images are being written, or the database's files are behind")]
    Busy,
    /// The disk has too little free space for an image of the database.
    #[error("no room for an image")]
    Large(#[source] ArchiveError),
    /// Another cell did not send the state.
    #[error(transparent)]
    Remote(tidemark_protocol::Failure),
    /// The node's budget has no room for a listing.
    #[error(transparent)]
    Memory(tidemark_protocol::Failure),
    /// The thread that did the work has ended.
    #[error("the node is shutting down")]
    Stopped,
}
