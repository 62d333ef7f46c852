//! What one entry of the log holds: a command, or a chunk of a command that is too large for an entry.

pub(crate) mod chunk;
pub(crate) mod command;
pub(crate) mod interleaved_reassembly;
pub(crate) mod reassembly;

use std::borrow::Cow;

use bytes::Bytes;

use self::chunk::Chunk;
use self::command::{Command, CommandError, KIND_CHUNK, KIND_INTERLEAVED};

/// The payload that openraft replicates. It is cheap to clone, like [`Command`].
#[derive(Clone, PartialEq, Eq, Debug, derive_more::From, derive_more::Display)]
pub(crate) enum Proposal {
    /// A command that fits one entry.
    #[from]
    Whole(Command),
    /// One of the contiguous chunks of a command. See [`reassembly`].
    Chunk(Chunk),
    /// A chunk that other entries may follow before the next chunk. See [`interleaved_reassembly`].
    Interleaved(Chunk),
}

impl Proposal {
    /// Returns the byte that precedes the body and names its kind.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Whole(command) => command.kind(),
            Self::Chunk(_) => KIND_CHUNK,
            Self::Interleaved(_) => KIND_INTERLEAVED,
        }
    }

    /// Returns the body in two pieces. The first may be empty.
    pub(crate) fn pieces(&self) -> (Vec<u8>, Cow<'_, Bytes>) {
        match self {
            Self::Whole(command) => (Vec::new(), command.body().on_heap()),
            Self::Chunk(chunk) | Self::Interleaved(chunk) => {
                (chunk.header(), chunk.body().on_heap())
            }
        }
    }

    /// Returns the payload's approximate size in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Whole(command) => command.body().len(),
            Self::Chunk(chunk) | Self::Interleaved(chunk) => chunk.body().len(),
        }
    }

    /// Returns the disk space that a chunk's command still needs: the later chunks in the log and in a temporary file, and the whole
    /// command in the WAL.
    pub(crate) fn remaining_disk_bytes(&self) -> u64 {
        match self {
            Self::Whole(_) => 0,
            Self::Chunk(chunk) | Self::Interleaved(chunk) => {
                let length = u64::from(chunk.length);
                2 * (length - chunk.end() as u64) + length
            }
        }
    }

    /// Reads back [`Proposal::kind`] and [`Proposal::pieces`].
    pub(crate) fn decode(kind: u8, body: Bytes) -> Result<Self, CommandError> {
        match kind {
            KIND_CHUNK => Ok(Self::Chunk(Chunk::decode(body)?)),
            KIND_INTERLEAVED => Ok(Self::Interleaved(Chunk::decode_interleaved(body)?)),
            kind => Ok(Self::Whole(Command::decode(kind, body)?)),
        }
    }
}
