//! The commands that Raft replicates.

use std::fmt;

use bytes::Bytes;
use tidemark_engine::genesis_position;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::transaction::{RecordBytes, TransactionError};
use tidemark_protocol::{LocalId, Transaction, TransactionBuilder, TransactionHeader};

use super::chunk::ChunkError;

/// A change that the cell agrees on. It is one entry of the log, or several if it is large.
///
/// It is cheap to clone: the log's cache, the replication streams and the apply queue all share its bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// One SQLite commit of one database.
    Transaction(Transaction),
}

/// The reason why bytes are not a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// Written by a newer build, or damaged.
    #[error("log entry of kind {got}, this build knows {known:?}", known = [KIND_TRANSACTION, KIND_CHUNK, KIND_INTERLEAVED, KIND_COPY, KIND_MOVED])]
    Kind { got: u8 },
    /// Not a transaction record.
    #[error("log entry is not a transaction")]
    Transaction(#[from] TransactionError),
    /// An entry of `KIND_COPY` whose record does not name an origin.
    #[error("log entry does not name the origin of a copy")]
    Copy,
    /// An entry of `KIND_MOVED` whose record has no request table.
    #[error("log entry does not have the requests of a moved database")]
    Moved,
    /// Not a valid chunk.
    #[error("log entry is not a part")]
    Chunk(#[from] ChunkError),
}

/// Lower kinds are Raft's own entries. See [`crate::codec`].
pub(crate) const KIND_FIRST: u8 = 16;
const KIND_TRANSACTION: u8 = KIND_FIRST;
pub(crate) const KIND_CHUNK: u8 = 17;
pub(crate) const KIND_INTERLEAVED: u8 = 18;
/// A record for which [`is_copy`] holds. It has its own kind so that older programs refuse it.
pub(crate) const KIND_COPY: u8 = 19;
/// The entry kind of a transaction for which [`is_moved`] holds. Older releases reject it; they would lose its request ids.
const KIND_MOVED: u8 = 21;

/// The prefix of an encoded request table, which deduplicates retries. No response to a client begins with it.
pub(crate) const REQUEST_TABLE_MAGIC: &[u8; 8] = b"TMREQ\0\0\x01";

/// Whether this transaction is part of a move from another cell. Its `answer` field then holds recent request ids.
pub(crate) fn is_moved(transaction: &Transaction) -> bool {
    transaction.header().request.is_none() && transaction.answer().starts_with(REQUEST_TABLE_MAGIC)
}

/// Whether this is the record of [`Command::of_copy`]. It cannot be applied, because it lacks its pages.
pub fn is_copy(transaction: &Transaction) -> bool {
    transaction.page_count() == 0
        && str::from_utf8(&transaction.answer()).is_ok_and(|text| Origin::parse(text).is_some())
}

impl Command {
    /// Builds the first transaction of a database that each voter has copied locally from `origin`. It has no pages, and its `answer`
    /// field names the origin.
    pub fn of_copy(
        database: LocalId,
        origin: Origin,
        pages_after: u32,
        proposed_at_ms: u64,
    ) -> Self {
        let header = TransactionHeader {
            database,
            base: genesis_position(),
            next: origin.first(),
            request: None,
            proposed_at_ms,
            pages_after,
        };
        let record = TransactionBuilder::new().finish(header, origin.to_string().as_bytes());
        Self::Transaction(record.expect("it is short, and leads to a later position"))
    }

    /// Returns the byte that precedes the body and names its kind.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Transaction(transaction) if is_copy(transaction) => KIND_COPY,
            Self::Transaction(transaction) if is_moved(transaction) => KIND_MOVED,
            Self::Transaction(_) => KIND_TRANSACTION,
        }
    }

    pub(crate) fn body(&self) -> &RecordBytes {
        match self {
            Self::Transaction(transaction) => transaction.encoded(),
        }
    }

    /// Reads back [`Command::kind`] and [`Command::body`].
    pub(crate) fn decode(kind: u8, body: Bytes) -> Result<Self, CommandError> {
        match kind {
            KIND_TRANSACTION => Ok(Self::Transaction(Transaction::decode(body)?)),
            KIND_COPY => match Transaction::decode(body)? {
                record if is_copy(&record) => Ok(Self::Transaction(record)),
                _ => Err(CommandError::Copy),
            },
            KIND_MOVED => match Transaction::decode(body)? {
                record if is_moved(&record) => Ok(Self::Transaction(record)),
                _ => Err(CommandError::Moved),
            },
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_record_of_a_copy_is_read_and_no_other_passes_for_one() {
        let origin = Origin::parse("01010101-0101-0101-0101-010101010101 7 12 00000000000000ff");
        let copy = Command::of_copy(
            LocalId::from_bytes([2; 16]),
            origin.expect("an origin"),
            300,
            5,
        );
        let stored = Bytes::from_static(include_bytes!("../../testdata/entry-19"));
        assert_eq!((copy.kind(), &copy.body().copy()), (19, &stored));
        assert_eq!(Command::decode(19, stored), Ok(copy));
        let other = crate::testing::transaction(1, 1).encoded().copy();
        assert_eq!(Command::decode(19, other), Err(CommandError::Copy));
    }
}
