//! Tells whether a transaction would read the same on a later state, so that it can continue there.
//!
//! SQLite finds a row, or finds that there is none, by following pages from a root that the schema names. If the schema and all
//! pages that it has visited are the same in the later state, every statement takes the same path there and gives the same answer.
//! The transaction is then serializable at that later state. A write to another row of a visited page counts as a conflict too.
//!
//! Page 1 needs more care, since it changes whenever the file grows. Its schema is compared apart from its counters
//! ([`super::schema_pages`]). A transaction that may have read the counters themselves continues on no other state.

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::database::Database;
use crate::read::schema_pages::SchemaPages;
use crate::read::snapshot::Snapshot;

const BYTES_MAX: usize = 32 << 20;
/// The most pages that are compared. That happens under the write lock.
pub(crate) const PAGES_MAX: usize = BYTES_MAX / PAGE_SIZE;

/// What a transaction has read.
#[derive(Debug)]
pub struct ReadSet {
    pub(crate) position: Position,
    /// The schema and the other pages with their hashes, or the reason why they cannot be compared.
    pub(crate) pages: Result<(SchemaPages, Vec<(PageNo, u64)>), Conflict>,
}

/// Why a transaction cannot continue on a later state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Conflict {
    #[error("another transaction has changed a page that this one has read")]
    Page,
    #[error("another transaction has changed the schema or its statistics")]
    Schema,
    #[error("the database was restored since this transaction first read")]
    Restore,
    #[error("another transaction has committed, and this one has read the file's header or layout")]
    Header,
    #[error("another transaction has committed, and this one has read over {} MiB", BYTES_MAX >> 20)]
    TooLarge,
    #[error("something was committed since this transaction first read")]
    Untracked,
}

impl ReadSet {
    /// The state that the transaction has read.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Fails unless the state that readers see now has all that the transaction has read. It reads no page but the first.
    pub fn check(&mut self, database: &Database) -> Result<(), Conflict> {
        let now = Snapshot::take(database.shared()).map_err(|_| Conflict::Untracked)?;
        if now.position() == self.position {
            return Ok(());
        }
        let (schema, pages) = self.pages.as_mut().map_err(|why| *why)?;
        if !schema.are_in(&now) {
            return Err(Conflict::Schema);
        }
        now.has_hashes(pages).then_some(()).ok_or(Conflict::Page)
    }
}
