//! One database, by name or UUID.

use tidemark_protocol::Statement;
use tidemark_protocol::changes::Since;

use crate::changes::Changes;
use crate::client::Client;
use crate::connection::Connection;
use crate::query::{Batch, Query};
use crate::session::Session;
use crate::session_state::SessionStart;
use crate::target::Target;

/// A handle to a database.
///
/// Queries on this handle belong to no session, so they run on the primary, as in D1. To read from the nearest replica, open a [`Session`].
#[derive(Clone, Debug)]
pub struct Database {
    target: Target,
}

impl Client {
    /// Returns a handle to a database. Nothing is sent, so a missing database fails only at the first query.
    pub fn database(&self, name_or_uuid: impl Into<String>) -> Database {
        Database::new(Target::new(self.clone(), name_or_uuid.into()))
    }
}

impl Database {
    pub(crate) fn new(target: Target) -> Self {
        Self { target }
    }

    /// The name or UUID that this handle was created with.
    pub fn name(&self) -> &str {
        self.target.database()
    }

    /// Opens a session. Nothing is sent.
    pub fn session(&self, start: SessionStart) -> Session {
        Session::new(&self.target, start)
    }

    /// Opens a connection, which keeps its settings and its transaction between statements. Nothing is sent.
    pub fn connect(&self) -> Connection {
        Connection::new(self.target.clone())
    }

    /// Requests a stream of changed rows. It starts at a cursor, a bookmark, a time, now, or with a snapshot of all rows. Any node
    /// can serve the stream, including a replica.
    pub fn changes(&self, since: impl Into<Since>) -> Changes {
        Changes::new(self.target.clone(), since.into())
    }

    /// A statement, to be given values and run.
    pub fn prepare(&self, sql: impl Into<String>) -> Query {
        Query::new(self.target.clone(), sql.into())
    }

    /// Statements to be run as one transaction: all or none.
    pub fn batch<S: Into<Statement>>(&self, statements: impl IntoIterator<Item = S>) -> Batch {
        Batch::new(&self.target, statements)
    }

    /// SQL text of any number of statements, run as one transaction.
    pub fn exec(&self, sql: impl Into<String>) -> Batch {
        Batch::of_text(&self.target, sql.into())
    }
}
