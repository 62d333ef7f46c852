//! What the cell agrees on.

use std::fmt;

use bytes::Bytes;
use tidemark_protocol::Transaction;
use tidemark_protocol::transaction::TransactionError;

use super::chunk::ChunkError;

/// A change that the cell agrees on. It is one entry of the log, or several if it is large.
///
/// It is cheap to clone: the log's cache, the replication streams and the apply queue all share its bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// One SQLite commit of one database.
    Transaction(Transaction),
}

/// Why bytes are not a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// Written by a newer build, or damaged.
    #[error("log entry of kind {got}, this build knows {known:?}", known = [KIND_TRANSACTION, KIND_CHUNK, KIND_INTERLEAVED])]
    Kind { got: u8 },
    /// Not a transaction record.
    #[error("log entry is not a transaction")]
    Transaction(#[from] TransactionError),
    /// Not a valid chunk.
    #[error("log entry is not a part")]
    Chunk(#[from] ChunkError),
}

/// Lower kinds are Raft's own entries. See [`crate::codec`].
pub(crate) const KIND_FIRST: u8 = 16;
const KIND_TRANSACTION: u8 = KIND_FIRST;
pub(crate) const KIND_CHUNK: u8 = 17;
/// The newest kind. Members report by it what they can read.
pub(crate) const KIND_INTERLEAVED: u8 = 18;

impl Command {
    /// Returns the byte that precedes the body and names its kind.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Transaction(_) => KIND_TRANSACTION,
        }
    }

    pub(crate) fn body(&self) -> &Bytes {
        match self {
            Self::Transaction(transaction) => transaction.encoded(),
        }
    }

    /// Reads back [`Command::kind`] and [`Command::body`].
    pub(crate) fn decode(kind: u8, body: Bytes) -> Result<Self, CommandError> {
        match kind {
            KIND_TRANSACTION => Ok(Self::Transaction(Transaction::decode(body)?)),
            got => Err(CommandError::Kind { got }),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transaction(transaction) => {
                let header = transaction.header();
                write!(f, "{} to {}", header.database, header.next)
            }
        }
    }
}
