//! A bookmark is a signed string that identifies one state of a database. A client sends it to read that state or a newer one.
//!
//! ```text
//! EEEEEEEE-SSSSSSSS-SSSSSSSS-TTTTTTTTCCCCCCCCCCCCCCCCMMMMMMMM
//! epoch    seq (high, low)   database tag, state checksum, keyed check
//! ```
//!
//! The text is lowercase hex in D1's 8-8-8-32 shape. Its width is fixed, so newer bookmarks sort after older ones (D1's client
//! compares with `localeCompare`). The keyed check is SipHash-2-4 over the other fields. It keeps a read from waiting for a state
//! that never existed. At 32 bits it stops corruption and guessing, but is no access control.

use std::fmt;
use std::hash::Hasher;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use siphasher::sip::SipHasher24;

use crate::env::Random;
use crate::id::{ClusterId, DatabaseId, LocalId};
use crate::position::{Epoch, Position, Seq, StateChecksum};

/// The key that signs bookmarks. A cluster has one, which is stored and shipped in the catalogue.
#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize, derive_more::Debug)]
#[debug("BookmarkKey(..)")]
pub struct BookmarkKey([u8; 16]);

impl BookmarkKey {
    /// Wraps sixteen random bytes.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes, for the catalogue of a cell that joins.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// Derives the cluster's identifier. It reveals nothing about the key, and its input differs from that of any bookmark.
    pub fn cluster(&self) -> ClusterId {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(b"tidemark: which cluster");
        ClusterId(hasher.finish())
    }

    fn check(&self, epoch: Epoch, seq: Seq, tag: u32, checksum: StateChecksum) -> u32 {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write_u32(epoch.0.to_be());
        hasher.write_u64(seq.0.to_be());
        hasher.write_u32(tag.to_be());
        hasher.write_u64(checksum.0.to_be());
        let [a, b, c, d, ..] = hasher.finish().to_le_bytes();
        u32::from_le_bytes([a, b, c, d]) // the low half
    }
}

/// What is wrong with a text that was given as a bookmark.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BookmarkError {
    /// Too short or too long.
    #[error("bookmark has {got} characters, expected {want}", want = Bookmark::TEXT_LENGTH)]
    Length {
        /// The actual number of characters.
        got: usize,
    },
    /// A dash is missing or misplaced.
    #[error("bookmark has '{found}' at offset {offset}, expected '-'")]
    Dash {
        /// The byte offset in the text.
        offset: usize,
        /// The character found at `offset`.
        found: char,
    },
    /// Something that is not a lowercase hex digit.
    #[error("bookmark has '{found}' at offset {offset}, expected a lowercase hex digit")]
    Digit {
        /// The byte offset in the text.
        offset: usize,
        /// The character found at `offset`.
        found: char,
    },
    /// The bookmark was issued for another database.
    #[error("bookmark belongs to another database: tag {got:08x}, this one is {expected:08x}")]
    ForeignDatabase {
        /// The tag in the bookmark.
        got: u32,
        /// The tag of the requested database.
        expected: u32,
    },
    /// The bookmark was issued by another cluster, or is corrupt.
    #[error("bookmark fails its check: it was damaged, or issued by another cluster")]
    Forged,
}

/// A well-formed bookmark that is not yet verified.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Bookmark {
    position: Position,
    tag: u32,
    check: u32,
}

impl Bookmark {
    /// The length of a bookmark's text.
    pub const TEXT_LENGTH: usize = 8 + 1 + 8 + 1 + 8 + 1 + 32;
    const DASHES: [usize; 3] = [8, 17, 26];

    /// The bookmark of `position` of `database`, signed with the cluster's key.
    pub fn issue(key: &BookmarkKey, database: DatabaseId, position: Position) -> Self {
        let tag = database.tag();
        let check = key.check(position.epoch, position.seq, tag, position.checksum);
        Self {
            position,
            tag,
            check,
        }
    }

    /// Checks that this cluster issued the bookmark for `database`, and returns its position.
    pub fn verify(
        &self,
        key: &BookmarkKey,
        database: DatabaseId,
    ) -> Result<Position, BookmarkError> {
        let position = self.position;
        // Verify the check first, so that a damaged tag is not reported as another database.
        if key.check(position.epoch, position.seq, self.tag, position.checksum) != self.check {
            return Err(BookmarkError::Forged);
        }
        if self.tag != database.tag() {
            return Err(BookmarkError::ForeignDatabase {
                got: self.tag,
                expected: database.tag(),
            });
        }
        Ok(position)
    }

    /// Like [`Self::issue`], but takes a cell-local id. That id has the same tag as the UUID, so the bookmark survives a move.
    pub fn issue_local(key: &BookmarkKey, database: LocalId, position: Position) -> Self {
        Self::issue(key, database.uuid_if_first(), position)
    }

    /// Like [`Self::verify`], by local id.
    pub fn verify_local(
        &self,
        key: &BookmarkKey,
        database: LocalId,
    ) -> Result<Position, BookmarkError> {
        self.verify(key, database.uuid_if_first())
    }

    /// The text form.
    pub fn text(&self) -> [u8; Self::TEXT_LENGTH] {
        // Encoded by hand: every response has a bookmark, and `format!` would cost as much as all other headers together.
        let mut text = [b'-'; Self::TEXT_LENGTH];
        let mut put = |at: usize, digits: [u8; 8]| text[at..at + 8].copy_from_slice(&digits);
        put(0, hex(self.position.epoch.0.into()));
        put(9, hex(self.position.seq.0 >> 32));
        put(18, hex(self.position.seq.0));
        put(27, hex(self.tag.into()));
        put(35, hex(self.position.checksum.0 >> 32));
        put(43, hex(self.position.checksum.0));
        put(51, hex(self.check.into()));
        text
    }

    /// Returns the tag of the database without verifying it.
    pub fn tag(&self) -> u32 {
        self.tag
    }

    /// Returns the position without verifying it. Use it only for display.
    pub fn claimed(&self) -> Position {
        self.position
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.text()).expect("hex digits and dashes"))
    }
}

impl Bookmark {
    /// Returns a new name for an import or export that begins in this state. That name also parses as this bookmark.
    pub fn job_name(&self, random: &dyn Random) -> String {
        format!("{self}-{:032x}", u128::from_le_bytes(random.bytes16()))
    }
}

/// Removes the number that [`Bookmark::job_name`] adds, if the text has one.
fn without_job_number(text: &str) -> &str {
    let is_number = |it: &str| it.len() == 32 && it.bytes().all(|it| it.is_ascii_hexdigit());
    match text.split_at_checked(Bookmark::TEXT_LENGTH) {
        Some((bookmark, rest)) if rest.strip_prefix('-').is_some_and(is_number) => bookmark,
        _ => text,
    }
}

impl FromStr for Bookmark {
    type Err = BookmarkError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = without_job_number(text);
        let characters = text.chars().count();
        if characters != Self::TEXT_LENGTH {
            return Err(BookmarkError::Length { got: characters });
        }
        for (offset, found) in text.char_indices() {
            if Self::DASHES.contains(&offset) {
                if found != '-' {
                    return Err(BookmarkError::Dash { offset, found });
                }
            } else if !matches!(found, '0'..='9' | 'a'..='f') {
                return Err(BookmarkError::Digit { offset, found });
            }
        }
        let field = |from: usize, to: usize| {
            u64::from_str_radix(&text[from..to], 16).expect("up to 16 hex digits, checked above")
        };
        let field32 = |from: usize| u32::try_from(field(from, from + 8)).expect("eight hex digits");
        Ok(Self {
            position: Position {
                epoch: Epoch(field32(0)),
                seq: Seq(field(9, 17) << 32 | field(18, 26)),
                checksum: StateChecksum(field(35, 51)),
            },
            tag: field32(27),
            check: field32(51),
        })
    }
}

impl Serialize for Bookmark {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Bookmark {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Encodes the low 32 bits of `value` as eight hex digits, without a loop.
fn hex(value: u64) -> [u8; 8] {
    const EACH: u64 = 0x0101_0101_0101_0101;
    // Spread the nibbles out, one per byte.
    let spread = (value & 0xffff_0000) << 16 | value & 0xffff;
    let spread = (spread | spread << 8) & 0x00ff_00ff_00ff_00ff;
    let spread = (spread | spread << 4) & (15 * EACH);
    let is_letter = (spread + 6 * EACH) >> 4 & EACH;
    let digits = spread + u64::from(b'0') * EACH + is_letter * u64::from(b'a' - b'0' - 10);
    digits.to_be_bytes()
}
