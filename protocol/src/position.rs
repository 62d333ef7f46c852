//! A position identifies a state of a database by its epoch, its sequence number and the checksum of its content.
//!
//! Within an epoch, a replica's applied position never passes the leader's acknowledged position, which never passes the leader's
//! newest executed one.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// The page size in bytes. It is fixed, because the Raft log, the replica stream and the page hashes depend on it.
pub const PAGE_SIZE: usize = 4096;
/// The size of SQLite's file header. The rest of page 1 is the root of `sqlite_schema`.
pub const FILE_HEADER_BYTES: usize = 100;

/// Number of a page in its database file, from 1.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, derive_more::Display)]
pub struct PageNo(pub u32);

/// A database's timeline number. A restore or a disaster recovery starts a higher one.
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
#[serde(transparent)]
pub struct Epoch(pub u32);

impl Epoch {
    /// The epoch of a new database.
    pub const FIRST: Epoch = Epoch(1);
}

/// A database's Lamport timestamp. It grows with every transaction and never goes back within an epoch.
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
pub struct Seq(pub u64);

impl Seq {
    /// The sequence number of a database that was never written.
    pub const ZERO: Seq = Seq(0);
}

/// The XOR of the hashes of all pages of a database, each hash keyed by its page number.
///
/// Two copies with equal checksums have equal content, barring a 64-bit collision. So a position identifies the whole state,
/// and yet a transaction needs only its changed pages to update the checksum.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    Debug,
    Default,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::BitXor,
    derive_more::BitXorAssign,
)]
#[serde(transparent)]
#[display("{_0:016x}")]
pub struct StateChecksum(pub u64);

impl StateChecksum {
    /// Returns the checksum of the state whose pages have these hashes.
    pub fn of<'a>(hashes: impl IntoIterator<Item = &'a u64>) -> Self {
        Self(hashes.into_iter().fold(0, |sum, hash| sum ^ hash))
    }
}

/// The state of a database after one transaction.
///
/// Equality includes the checksum, because split brain shows as equal epoch and seq with different content. [`Position::age`]
/// orders positions.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, derive_more::Display)]
#[display("{epoch}.{seq}:{checksum}")]
pub struct Position {
    /// The epoch, which rises with each disaster recovery.
    pub epoch: Epoch,
    /// The transaction's sequence number.
    pub seq: Seq,
    /// The checksum of the database's content.
    pub checksum: StateChecksum,
}

impl Position {
    /// Order by age: by epoch, then by sequence number. The checksum has no order.
    pub fn age(&self, other: &Position) -> Ordering {
        (self.epoch, self.seq).cmp(&(other.epoch, other.seq))
    }

    /// Whether this state already contains everything up to `other`.
    pub fn reached(&self, other: &Position) -> bool {
        self.age(other) != Ordering::Less
    }
}
