//! A cursor is a place in a stream of changes. `docs/internals/formats/changes.md` has its format.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::transaction::{POSITION_BYTES, put_position};
use crate::{Bookmark, Position};

/// A place in a stream of changes. Between two transactions it is a bookmark.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cursor {
    /// The state after the last complete transaction, or the state of the snapshot.
    pub bookmark: Bookmark,
    /// How much of the next transaction, or of the snapshot, has been received.
    pub inside: Option<Inside>,
}

/// An offset within a partly received transaction or snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Inside {
    /// Whether the offset is within a snapshot, and not a transaction.
    pub is_snapshot: bool,
    /// The number of changes received so far.
    pub count: u64,
    /// The [checksum of the parameters](super::ChangesRequest::check) of the request for which `count` is valid.
    pub request_check: u32,
    /// The [checksum of the position](Self::check_of) after this transaction. It detects that a recovery replaced the transaction.
    pub state_check: u32,
}

impl Inside {
    /// Returns the CRC-32 of a position.
    pub fn check_of(state: Position) -> u32 {
        let mut bytes = [0; POSITION_BYTES];
        put_position(&mut bytes.as_mut_slice(), &state);
        crc32fast::hash(&bytes)
    }
}

/// The text is not a cursor.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not a cursor: pass a bookmark, or the cursor of a message unchanged")]
pub struct CursorError {
    text: String,
}

impl Cursor {
    /// Whether the consumer has everything up to `bookmark`. Neither is verified.
    pub fn has_reached(&self, bookmark: &Bookmark) -> bool {
        !self.is_in_snapshot() && self.bookmark.claimed().reached(&bookmark.claimed())
    }

    /// Whether the consumer has only a part of a snapshot.
    pub fn is_in_snapshot(&self) -> bool {
        self.inside.is_some_and(|inside| inside.is_snapshot)
    }

    fn parse(text: &str) -> Option<Self> {
        let Some((bookmark, inside)) = text.split_once('.') else {
            return text.parse::<Bookmark>().ok().map(Self::from);
        };
        let (count, checks) = inside.get(1..)?.split_once('.')?;
        let (request, state) = checks.split_at_checked(8)?;
        let cursor = Self {
            bookmark: bookmark.parse().ok()?,
            inside: Some(Inside {
                is_snapshot: inside.starts_with('s'),
                count: count.parse().ok()?,
                request_check: u32::from_str_radix(request, 16).ok()?,
                state_check: u32::from_str_radix(state, 16).ok()?,
            }),
        };
        // Only the canonical form is accepted.
        (cursor.to_string() == text).then_some(cursor)
    }
}

impl From<Bookmark> for Cursor {
    fn from(bookmark: Bookmark) -> Self {
        Self {
            bookmark,
            inside: None,
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bookmark.fmt(f)?;
        let Some(Inside {
            is_snapshot,
            count,
            request_check,
            state_check,
        }) = self.inside
        else {
            return Ok(());
        };
        let kind = if is_snapshot { 's' } else { 't' };
        write!(f, ".{kind}{count}.{request_check:08x}{state_check:08x}")
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| CursorError {
            text: text.to_owned(),
        })
    }
}

crate::string_conversions!(Cursor, both);
