//! The identifiers of nodes, databases, requests, regions and Raft terms.

mod request;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::request::RequestId;

/// A database's public id. Its text form is a lowercase UUID, as in D1's API.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Debug,
)]
#[serde(transparent)]
#[debug("{_0}")]
pub struct DatabaseId(Uuid);

impl DatabaseId {
    /// The catalogue: the cell's own database, which lists all others. The nil UUID.
    pub const CATALOGUE: DatabaseId = DatabaseId(Uuid::nil());
    /// The home cell's registry of all database names, in a cluster of several cells.
    pub const REGISTRY: DatabaseId = DatabaseId(Uuid::from_u128(1));

    /// Wraps a UUID.
    pub const fn new(uuid: Uuid) -> Self {
        Self(uuid)
    }

    /// The sixteen bytes of the UUID, as written in records.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }

    /// Reads back [`DatabaseId::to_bytes`].
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(Uuid::from_bytes(bytes))
    }

    /// Returns the UUID's last four bytes, which are always random. Bookmarks include them to detect use with the wrong database.
    pub fn tag(self) -> u32 {
        let bytes = self.to_bytes();
        u32::from_be_bytes([bytes[12], bytes[13], bytes[14], bytes[15]])
    }
}

impl FromStr for DatabaseId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::try_parse(text).map(Self)
    }
}

/// A database's internal id in one cell's Raft log, files and archive. It changes whenever the database moves to another cell.
///
/// The catalogue converts between this and the [`DatabaseId`] that clients know.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Debug,
)]
#[serde(transparent)]
#[debug("{_0}")]
pub struct LocalId(DatabaseId);

impl LocalId {
    /// The catalogue: the cell's own database, which lists all others.
    pub const CATALOGUE: Self = Self(DatabaseId::CATALOGUE);
    /// The home cell's registry of all database names.
    pub const REGISTRY: Self = Self(DatabaseId::REGISTRY);

    /// Whether this is the catalogue or the registry, and not a user's database.
    pub fn is_internal(self) -> bool {
        self == Self::CATALOGUE || self == Self::REGISTRY
    }

    /// Returns the local id that a database has until its first move.
    pub const fn first(uuid: DatabaseId) -> Self {
        Self(uuid)
    }

    /// Returns the UUID of a database that has never moved. For any other, ask the catalogue.
    pub const fn uuid_if_first(self) -> DatabaseId {
        self.0
    }

    /// Returns the sixteen bytes that are written in records.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_bytes()
    }

    /// Reads back [`LocalId::to_bytes`].
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(DatabaseId::from_bytes(bytes))
    }

    /// Returns the [tag](DatabaseId::tag) of the database's UUID, which all its local ids share.
    pub fn tag(self) -> u32 {
        self.0.tag()
    }
}

impl FromStr for LocalId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// The id of a voter or replica. Never reused, not even after a disk was replaced.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(transparent)]
#[display("{_0:016x}")]
pub struct NodeId(pub u64);

impl NodeId {
    /// Reads the 16 hexadecimal digits that an id is displayed as.
    pub fn from_text(text: &str) -> Option<Self> {
        let is_plain = text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok();
        number.filter(|_| is_plain).map(Self)
    }
}

/// The identity of a node's data directory: generated at random when the directory is created, and stored in it.
///
/// A node that lost its disk returns as another incarnation. Its votes and acknowledged entries were lost with the disk, so it must
/// never use its old node id again.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(try_from = "String", into = "String")]
#[display("{_0:032x}")]
pub struct Incarnation(pub u128);

impl Incarnation {
    /// The sixteen bytes, as written in records.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Reads back [`Incarnation::to_bytes`].
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_le_bytes(bytes))
    }
}

/// The text is not an incarnation.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not an incarnation: want 32 lowercase hex digits")]
pub struct IncarnationError {
    /// The invalid text.
    pub text: String,
}

impl FromStr for Incarnation {
    type Err = IncarnationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = u128::from_str_radix(text, 16).ok().map(Self);
        // Only the canonical form is accepted.
        let number = number.filter(|id| id.to_string() == text);
        number.ok_or_else(|| IncarnationError {
            text: text.to_owned(),
        })
    }
}

crate::string_conversions!(Incarnation, both);

/// Identifies a cluster. It is not a secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, derive_more::Display)]
#[serde(try_from = "String", into = "String")]
#[display("{_0:016x}")]
pub struct ClusterId(pub u64);

/// The text is not a cluster's identifier.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not a cluster's identifier: want 16 lowercase hex digits")]
pub struct ClusterIdError {
    /// The invalid text.
    pub text: String,
}

impl FromStr for ClusterId {
    type Err = ClusterIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = u64::from_str_radix(text, 16).ok().map(Self);
        // Only the canonical form is accepted.
        let number = number.filter(|id| id.to_string() == text);
        number.ok_or_else(|| ClusterIdError {
            text: text.to_owned(),
        })
    }
}

crate::string_conversions!(ClusterId, both);

/// A Raft term, used as a fencing token. Everything that a leader sends carries it, and a receiver that has seen a newer term refuses
/// older ones.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(transparent)]
pub struct Term(pub u64);

/// A region's name. D1's six (`WNAM ENAM WEUR EEUR APAC OC`) or an operator's own.
#[derive(
    Clone,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    derive_more::Debug,
    derive_more::Into,
)]
#[serde(try_from = "String", into = "String")]
#[debug("{_0}")]
pub struct Region(String);

/// The text is not a region's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "'{text}' is not a region name: want 1 to {max} ASCII letters, digits or '-', starting with a letter",
    max = Region::LENGTH_MAX
)]
pub struct RegionError {
    /// The invalid text.
    pub text: String,
}

impl Region {
    /// Longest name, in bytes.
    pub const LENGTH_MAX: usize = 32;

    /// The name, in upper case.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Region {
    type Err = RegionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let shaped = text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.len() <= Self::LENGTH_MAX
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if shaped {
            Ok(Self(text.to_ascii_uppercase()))
        } else {
            Err(RegionError {
                text: text.to_owned(),
            })
        }
    }
}

crate::string_conversions!(Region);

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incarnation_has_one_text_form() {
        let incarnation = Incarnation(0xab);
        let text = "000000000000000000000000000000ab";
        assert_eq!(incarnation.to_string(), text);
        assert_eq!(text.parse(), Ok(incarnation));
        assert_eq!(Incarnation::from_bytes(incarnation.to_bytes()), incarnation);
        let upper = text.to_uppercase();
        let longer = format!("0{text}");
        for wrong in [
            "",
            "ab",
            "+00000000000000000000000000000ab",
            &upper,
            &longer,
        ] {
            assert!(wrong.parse::<Incarnation>().is_err(), "{wrong}");
        }
    }
}
