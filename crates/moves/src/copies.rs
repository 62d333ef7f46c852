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

    /// Whether a member of this cell may run a release before 0.4.0.
    fn has_older_writers(&self) -> bool;

    fn directory(&self, database: LocalId) -> DiskPath;

    /// Returns the request table, which deduplicates retries. It covers every write that is visible to readers.
    async fn requests(&self, database: LocalId) -> Result<TableSnapshot, Failure>;

    /// Waits until all earlier writes are committed, and keeps later ones waiting.
    async fn hold(&self, term: Term, database: LocalId) -> Result<HeldDatabase, Failure>;

    /// Commits a transaction with the moved pages. It has no effect unless it builds on the database's committed position.
    ///
    /// `FailureKind::Unavailable` means that it is certainly not committed, and `FailureKind::TooLarge` that the voters lack disk
    /// space. With `is_last`, the move can no longer be cancelled, so it may use the disk space reserved for existing databases.
    async fn commit(&self, term: Term, record: Transaction, is_last: bool) -> Result<(), Failure>;

    /// Writes the catalogue while all members are known to lie in the jurisdiction. Fails with
    /// `FailureKind::BadRequest` if one does not.
    async fn write_within(
        &self,
        term: Term,
        jurisdiction: &str,
        statements: Vec<Statement>,
    ) -> Result<(), Failure>;

    /// Prepares the history for deleting a copy that was moved away. Returns the statements that must precede the deletion.
    async fn record_removal(&self, database: LocalId) -> Result<Vec<Statement>, Failure>;
}

/// A database whose writes are paused, and its state at the pause.
#[derive(Debug)]
pub struct HeldDatabase {
    pub hold: Box<dyn Hold>,
    pub position: Position,
    /// The hashes of the database's pages, page 1 first.
    pub hashes: Vec<u64>,
}

/// A guard that pauses writes until it is dropped. They then run, unless the catalogue shows the database as moved away.
pub trait Hold: Debug + Send + Sync {
    /// Marks the handover's outcome as unknown. If the guard is dropped in that state, no write runs for the rest of the term.
    fn set_in_doubt(&self, is_in_doubt: bool);
}

pub(crate) fn unreadable(error: impl Display) -> Failure {
    Failure::unavailable(format!("the database cannot be read: {error}"))
}
