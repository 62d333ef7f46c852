//! What a move needs from its voter, besides the catalogue.

use std::fmt::{Debug, Display};
use std::sync::Arc;

use async_trait::async_trait;
use tidemark_consensus::TableSnapshot;
use tidemark_engine::Database;
use tidemark_host::DiskPath;
use tidemark_protocol::{Failure, LocalId, Position, Statement, Term, Transaction};

/// The databases of one voter, by local id.
#[async_trait]
pub trait MovableCopies: Debug + Send + Sync + 'static {
    /// Opens a listed database, with all that is committed. Fails while it is a branch that lacks its content.
    async fn open(&self, database: LocalId) -> Result<Arc<Database>, Failure>;

    fn directory(&self, database: LocalId) -> DiskPath;

    /// Returns the request table. It has the requests of every state that readers have seen.
    async fn requests(&self, database: LocalId) -> Result<TableSnapshot, Failure>;

    /// Waits until all earlier writes are committed, and keeps later ones waiting.
    async fn hold(&self, term: Term, database: LocalId) -> Result<Held, Failure>;

    /// Commits a record. It changes nothing unless its base is the committed position. After
    /// `FailureKind::Unavailable` it is certainly not committed. `FailureKind::TooLarge` says that the voters have no room
    /// for it. The last round cannot be cancelled, so it gets the room that is kept for writes to existing databases.
    async fn commit(&self, term: Term, record: Transaction, is_last: bool) -> Result<(), Failure>;

    /// Writes the catalogue while all members are known to lie in the jurisdiction. Fails with
    /// `FailureKind::BadRequest` if one does not.
    async fn write_within(
        &self,
        term: Term,
        jurisdiction: &str,
        statements: Vec<Statement>,
    ) -> Result<(), Failure>;

    /// Prepares the history for the deletion of a given copy. Returns the statements that must precede it.
    async fn record_removal(&self, database: LocalId) -> Result<Vec<Statement>, Failure>;
}

/// A database whose writes wait.
#[derive(Debug)]
pub struct Held {
    pub hold: Box<dyn Hold>,
    pub position: Position,
    /// The hashes of its pages, page 1 first.
    pub hashes: Vec<u64>,
}

/// Keeps writes waiting until it is dropped. They then run, unless the catalogue shows the database as given.
pub trait Hold: Debug + Send + Sync {
    /// If it is dropped in doubt, no write runs for the rest of the term.
    fn set_in_doubt(&self, is_in_doubt: bool);
}

pub(crate) fn unreadable(error: impl Display) -> Failure {
    Failure::unavailable(format!("the database cannot be read: {error}"))
}
