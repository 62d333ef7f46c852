//! In whose name something is reserved.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use tidemark_protocol::LocalId;

/// The database that a fair pool charges for a reservation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder(pub(super) Option<Database>);

/// How the users of a pool know a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Database {
    Local(LocalId),
    /// The hash of what a request calls it.
    Named(u64),
}

impl Holder {
    /// Charges no database.
    pub const NODE: Self = Self(None);

    /// Names the database.
    pub fn of(database: LocalId) -> Self {
        Self(Some(Database::Local(database)))
    }

    /// Names the database of a request that has not looked it up yet.
    pub fn named(name_or_id: &str) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name_or_id);
        Self(Some(Database::Named(hash)))
    }
}
