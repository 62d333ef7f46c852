//! Why the stream to a replica ends.

use std::time::Duration;

use axum::extract::ws::CloseFrame;
use tidemark_protocol::{LocalId, Position, Term};

use super::images::HashesError;
use crate::stream::{CLOSE_LACKS, CLOSE_UNRECORDED, StreamError};

/// The timeout for receiving a replica's first message, and for sending it a small message.
pub(super) const REPLICA_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ShipError {
    #[error("the connection broke: {0}")]
    Connection(String),
    #[error("the replica closed the connection")]
    Closed,
    #[error("the replica sent something unreadable")]
    Message(#[from] StreamError),
    #[error("the replica sent a frame that is no binary message")]
    Frame,
    #[error("the replica began with {got}, expected a hello")]
    NoHello { got: String },
    #[error("the replica has seen term {theirs}, this node ships under {ours}")]
    OldTerm { theirs: Term, ours: Term },
    #[error(
        "the replica holds database {database} at {position}, a state that this cell lacks: was the cell started from an old \
         copy of its disks? See docs/run/recovery.md"
    )]
    Lacks {
        database: LocalId,
        position: Position,
    },
    #[error("this node no longer leads, or has lost its own source")]
    SteppedDown,
    #[error("the secret that the replica has shown counts no more")]
    Expelled,
    #[error(
        "the replica is new, and the cell could not record it within {limit:?}: check that the voters have a majority and free disk space"
    )]
    Unrecorded { limit: Duration },
    #[error("the replica did not {what} within {limit:?}")]
    Silent { what: &'static str, limit: Duration },
    #[error("the thread that made a message panicked")]
    Thread,
    #[error("a message could not be packed")]
    Pack(#[source] std::io::Error),
    #[error(transparent)]
    Hashes(#[from] HashesError),
}

impl ShipError {
    /// Returns the WebSocket close frame for the errors that the replica must handle specially.
    pub(super) fn close_frame(&self) -> Option<CloseFrame> {
        let (code, reason) = if let Self::Lacks { database, .. } = self {
            (CLOSE_LACKS, database.to_string())
        } else if let Self::Unrecorded { .. } = self {
            (CLOSE_UNRECORDED, String::new())
        } else {
            return None;
        };
        let reason = reason.into();
        Some(CloseFrame { code, reason })
    }
}
