//! Why a peer's state was not installed.

use std::io;
use std::time::Duration;

use tidemark_engine::AssemblyError;
use tidemark_protocol::{LocalId, Position};
use tidemark_replication::stream::StreamError;

use crate::databases::error::DatabasesError;

/// A failed install of a peer's copy. A retry resumes from the old files and the pages already received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InstallError {
    #[error("fetch database {database}: the peer does not say where it is reached")]
    Source { database: LocalId },
    #[error("fetch database {database}: {reason}")]
    Connection { database: LocalId, reason: String },
    #[error("fetch database {database}: the peer answered {status}: {reason}")]
    Refused {
        database: LocalId,
        status: u16,
        reason: String,
    },
    #[error("fetch database {database}: nothing came for {silence:?}")]
    Silent {
        database: LocalId,
        silence: Duration,
    },
    #[error("image of database {database}")]
    Message {
        database: LocalId,
        source: StreamError,
    },
    #[error("image of database {database} has a message of {got} bytes, at most {max} are allowed")]
    Long {
        database: LocalId,
        got: usize,
        max: usize,
    },
    #[error("image of database {database} ends within its {part}")]
    Truncated {
        database: LocalId,
        part: &'static str,
    },
    #[error("image of database {database}: unexpected {part}")]
    Unexpected { database: LocalId, part: String },
    #[error("image of database {database} comes with {bytes} bytes that are no table of requests")]
    Requests { database: LocalId, bytes: u64 },
    #[error("image of database {database} is at {position}, expected {at} or later")]
    Behind {
        database: LocalId,
        position: Position,
        at: Position,
    },
    #[error("database {database} is durable at {durable}, expected {at}")]
    NotDurable {
        database: LocalId,
        durable: Position,
        at: Position,
    },
    #[error("rebuild database {database}")]
    Rebuild {
        database: LocalId,
        source: AssemblyError,
    },
    #[error("write the table of requests of database {database}")]
    Files {
        database: LocalId,
        source: io::Error,
    },
    #[error(transparent)]
    Databases(#[from] DatabasesError),
    #[error("the node is shutting down")]
    Stopped,
}

impl InstallError {
    /// Whether the network failed, rather than one of the two nodes.
    pub(super) fn is_network_error(&self) -> bool {
        matches!(
            self,
            Self::Connection { .. }
                | Self::Silent { .. }
                | Self::Message { .. }
                | Self::Truncated { .. }
        )
    }
}
