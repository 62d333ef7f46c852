//! Splits a command that is too large for one Raft log entry into chunks.
//!
//! A huge entry would delay everything behind it, even heartbeat responses, and exceed message timeouts. So a command above
//! [`crate::ConsensusConfig::entry_bytes_max`] becomes several entries. It takes effect only when its last chunk is applied.
//!
//! Each chunk carries its command's number, unique within the term, so that chunks of different commands are never joined.

use bytes::{Buf, BufMut, Bytes};
use tidemark_protocol::transaction::{RECORD_BYTES_MAX, RecordBytes, TRANSACTION_BYTES_MAX};

use super::Proposal;
use super::command::Command;

/// Largest command whose chunks are contiguous, in bytes.
pub(crate) const COMMAND_BYTES_MAX: usize = TRANSACTION_BYTES_MAX;
/// Bytes of a chunk before its data.
pub(super) const HEADER_BYTES: usize = 8 + 4 + 4 + 1;

/// A range of the bytes of a command.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("part of {number}: {offset}..{} of {length}", self.end())]
pub(crate) struct Chunk {
    /// All chunks of a command have this number, and no other command of its term has it.
    pub(super) number: u64,
    /// Bytes of the command.
    pub(super) length: u32,
    /// Where in the command the data begins.
    pub(super) offset: u32,
    /// Kind of the command.
    pub(super) kind: u8,
    pub(super) data: RecordBytes,
    pub(super) origin: Origin,
}

/// The whole command, attached to its first chunk on the node that split it. It is not stored, sent or compared.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin(pub(super) Option<Command>);

impl PartialEq for Origin {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for Origin {}

/// The bytes cannot be decoded as a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ChunkError {
    /// The header is incomplete.
    #[error("part of {got} bytes, at least {HEADER_BYTES}")]
    Header { got: usize },
    /// The command would be too large.
    #[error("part of a command of {got} bytes, at most {max}")]
    Length {
        /// Bytes of the command.
        got: u32,
        max: usize,
    },
    /// The chunk is empty, or extends past the end of its command.
    #[error("part of {bytes} bytes from {offset}, of a command of {length}")]
    Range {
        /// Bytes of the chunk.
        bytes: usize,
        offset: u32,
        /// Bytes of the command.
        length: u32,
    },
}

impl Chunk {
    /// Returns the bytes that precede the data.
    pub(crate) fn header(&self) -> Vec<u8> {
        let Self {
            number,
            length,
            offset,
            kind,
            data: _,
            origin: _,
        } = self;
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_u64_le(*number);
        header.put_u32_le(*length);
        header.put_u32_le(*offset);
        header.put_u8(*kind);
        header
    }

    pub(crate) fn body(&self) -> &RecordBytes {
        &self.data
    }

    /// Makes the chunk of `command` that begins at `offset`.
    pub(crate) fn cut(command: &Command, number: u64, offset: usize, data: RecordBytes) -> Self {
        let narrow = |n: usize| u32::try_from(n).expect("a command is bounded");
        let chunk = Self {
            number,
            length: narrow(command.body().len()),
            offset: narrow(offset),
            kind: command.kind(),
            data,
            origin: Origin::default(),
        };
        debug_assert_eq!(chunk.validate(RECORD_BYTES_MAX), Ok(()));
        chunk
    }

    pub(super) fn without_data(&self) -> Self {
        Self {
            data: RecordBytes::default(),
            ..self.clone()
        }
    }

    /// Decodes a contiguous chunk: [`Chunk::header`], then the data.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, ChunkError> {
        Self::read(bytes, COMMAND_BYTES_MAX)
    }

    /// Decodes an interleaved chunk, whose command may be larger.
    pub(crate) fn decode_interleaved(bytes: Bytes) -> Result<Self, ChunkError> {
        Self::read(bytes, RECORD_BYTES_MAX)
    }

    fn read(mut bytes: Bytes, command_bytes_max: usize) -> Result<Self, ChunkError> {
        if bytes.len() < HEADER_BYTES {
            return Err(ChunkError::Header { got: bytes.len() });
        }
        let chunk = Self {
            number: bytes.get_u64_le(),
            length: bytes.get_u32_le(),
            offset: bytes.get_u32_le(),
            kind: bytes.get_u8(),
            data: bytes.into(),
            origin: Origin::default(),
        };
        chunk.validate(command_bytes_max)?;
        Ok(chunk)
    }

    fn validate(&self, max: usize) -> Result<(), ChunkError> {
        let (bytes, offset, length) = (self.data.len(), self.offset, self.length);
        if length as usize > max {
            return Err(ChunkError::Length { got: length, max });
        }
        if bytes == 0 || self.end() > length as usize {
            return Err(ChunkError::Range {
                bytes,
                offset,
                length,
            });
        }
        Ok(())
    }

    /// Returns where in the command the data ends.
    pub(super) fn end(&self) -> usize {
        (self.offset as usize).saturating_add(self.data.len())
    }
}

/// Returns one entry, or chunks under `number` if the command is larger than `entry_bytes_max`.
pub(crate) fn split(command: Command, entry_bytes_max: usize, number: u64) -> Vec<Proposal> {
    let body = command.body();
    let length = body.len();
    if length <= entry_bytes_max {
        return vec![Proposal::Whole(command)];
    }
    let chunk = |offset: usize| {
        let end = (offset + entry_bytes_max).min(length);
        let chunk = Chunk::cut(&command, number, offset, body.slice(offset..end));
        let origin = Origin((offset == 0).then(|| command.clone()));
        Proposal::Chunk(Chunk { origin, ..chunk })
    };
    (0..length).step_by(entry_bytes_max).map(chunk).collect()
}
