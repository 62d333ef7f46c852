//! Errors of decoding a stream message.

use tidemark_protocol::transaction::TransactionError;

use super::{MAGIC, STREAM_VERSION};

/// The reason why a stream message could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The message is too short, or its length field is wrong.
    #[error("stream message has {got} bytes, expected {expected}")]
    Length { got: usize, expected: usize },
    /// The magic number is wrong.
    #[error("stream message starts with {got:02x?}, expected {want:02x?}", want = MAGIC)]
    Magic { got: [u8; 4] },
    #[error("stream message has version {got}, this build speaks {want}", want = STREAM_VERSION)]
    Version { got: u8 },
    #[error("stream message has flags {got:04x}, this build knows none")]
    Flags { got: u16 },
    /// The message is damaged.
    #[error("stream message has CRC {got:08x}, its bytes give {expected:08x}")]
    Crc { got: u32, expected: u32 },
    /// No message of this kind exists in this direction.
    #[error("stream message of unknown kind {got}")]
    Kind { got: u8 },
    #[error("stream message lists {got} elements, at most {max} are allowed")]
    TooMany { got: usize, max: usize },
    /// A page number is zero, or not above the one before it.
    #[error("stream message lists page {page} after page {previous}")]
    Page {
        page: u32,
        /// The previous page number, or 0 for the first page.
        previous: u32,
    },
    #[error("stream message names a region badly: {reason}")]
    Region { reason: String },
    #[error("stream message names the URL of a voter badly: {reason}")]
    Url { reason: String },
    #[error("stream message has bad JSON: {reason}")]
    Json { reason: String },
    #[error("stream message carries a bad transaction")]
    Transaction(#[from] TransactionError),
}
