//! In whose name something is reserved.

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

/// The database and the class of a reservation. No pool treats one holder differently from another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    /// This is `None` for work that serves several databases, or that does not know its database's local id.
    pub database: Option<LocalId>,
    pub class: Class,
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
        let database = Some(database);
        Self { database, ..self }
    }
}
