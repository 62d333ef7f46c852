//! In whose name something is reserved.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use tidemark_protocol::LocalId;

/// The kind of work that needs a resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// The log, and applying or shipping what it has committed.
    Commit,
    /// A client waits for it.
    Request,
    /// The node does it by itself, and it may take long.
    Background,
}

/// The database and the class of a reservation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    /// This is `None` for work that serves several databases.
    pub(super) database: Option<Database>,
    pub class: Class,
}

/// How the users of a pool know a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Database {
    Local(LocalId),
    /// The hash of what a request calls it.
    Named(u64),
}

impl Holder {
    pub const COMMIT: Self = Self::new(Class::Commit);
    pub const REQUEST: Self = Self::new(Class::Request);
    pub const BACKGROUND: Self = Self::new(Class::Background);

    const fn new(class: Class) -> Self {
        let database = None;
        Self { database, class }
    }

    /// Names the database.
    #[must_use]
    pub fn of(self, database: LocalId) -> Self {
        let database = Some(Database::Local(database));
        Self { database, ..self }
    }

    /// Names the database of a request that has not looked it up yet.
    #[must_use]
    pub fn named(self, name_or_id: &str) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name_or_id);
        let database = Some(Database::Named(hash));
        Self { database, ..self }
    }
}
