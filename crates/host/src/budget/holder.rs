//! Identifies the holder of a reservation.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use tidemark_protocol::LocalId;

/// The database that a fair pool charges for a reservation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder(pub(super) Option<Database>);

/// The key that identifies a database in a pool.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Database {
    Local(LocalId),
    /// The hash of the name or id given in a request.
    Named(u64),
}

impl Holder {
    /// Charges no database.
    pub const NODE: Self = Self(None);

    /// Attributes the reservation to `database`.
    pub fn of(database: LocalId) -> Self {
        Self(Some(Database::Local(database)))
    }

    /// Attributes the reservation to a database that the request has not resolved yet.
    pub fn named(name_or_id: &str) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name_or_id);
        Self(Some(Database::Named(hash)))
    }
}
