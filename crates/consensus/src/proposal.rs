//! What one entry of the log proposes: a command, or a part of one that is too large for an entry.

use std::fmt;

use bytes::Bytes;

use super::Command;
use super::command::{CommandError, KIND_PART, KIND_SPREAD};
use super::parts::Part;

/// What openraft replicates for us.
///
/// Cheap to clone, like [`Command`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Proposal {
    /// All of it.
    Whole(Command),
    /// See [`super::parts`].
    Part(Part),
    /// One that others may follow before the next, see [`super::spreading`].
    Spread(Part),
}

impl Proposal {
    /// The byte that says what follows.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Whole(command) => command.kind(),
            Self::Part(_) => KIND_PART,
            Self::Spread(_) => KIND_SPREAD,
        }
    }

    /// What follows, in two pieces, of which the first may be empty.
    pub(crate) fn pieces(&self) -> (Vec<u8>, &Bytes) {
        match self {
            Self::Whole(command) => (Vec::new(), command.body()),
            Self::Part(part) | Self::Spread(part) => (part.header(), part.body()),
        }
    }

    /// Bytes it keeps in memory, as good as.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Whole(command) => command.body().len(),
            Self::Part(part) | Self::Spread(part) => part.body().len(),
        }
    }

    /// Reads back [`Proposal::kind`] and [`Proposal::pieces`].
    pub(crate) fn decode(kind: u8, body: Bytes) -> Result<Self, CommandError> {
        match kind {
            KIND_PART => Ok(Self::Part(Part::decode(body)?)),
            KIND_SPREAD => Ok(Self::Spread(Part::decode_spread(body)?)),
            kind => Ok(Self::Whole(Command::decode(kind, body)?)),
        }
    }
}

impl From<Command> for Proposal {
    fn from(command: Command) -> Self {
        Self::Whole(command)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(command) => command.fmt(f),
            Self::Part(part) | Self::Spread(part) => part.fmt(f),
        }
    }
}
