//! Earlier states of a database, and the transactions that led from them to the present.
//!
//! A voter implements [`Past`] with its history. A [`Replay`] goes through that history one transaction at a time.

mod replay;
#[cfg(test)]
pub(crate) mod testing;

use std::fmt::Debug;
use std::io;

use async_trait::async_trait;
use tidemark_engine::{Owner, genesis_position};
use tidemark_protocol::{DatabaseId, Failure, Moment, PAGE_SIZE, PageNo, Position, RequestId};
pub use tidemark_rows::Pages;

pub use self::replay::{Replay, ReplayPages, Step};

/// The history of the databases that a voter's cell owns, by their UUIDs. It spans moves and recoveries.
///
/// Every call has a deadline of its own. The kind of a failure tells what the client can do:
///
/// | kind | meaning |
/// |---|---|
/// | `LostCursor` | The current state does not descend from the requested one. |
/// | `Gone` | No history has the state any more. The text names the bookmarks that can be served. |
/// | `NoDatabase` | This cell does not own the database, or no longer. |
/// | a retryable one | The history may exist, but is unreachable. Or this voter has not reached that state yet. |
#[async_trait]
pub trait Past: Debug + Send + Sync + 'static {
    /// Whether this voter leads. A follower may lack the newest states, so only the leader should resolve a time.
    fn leads(&self) -> bool;

    /// Returns the position that a moment names. It does not check that the state is still kept.
    async fn resolve(&self, database: DatabaseId, moment: Moment) -> Result<Position, Failure>;

    /// Opens the past state `at` for reading. It must be an ancestor of the current state, with a matching checksum.
    async fn state(
        &self,
        database: DatabaseId,
        at: Position,
    ) -> Result<Box<dyn PastState>, Failure>;

    /// Returns the next transactions or other event in the history after `at`, which [`Past::state`] must accept.
    async fn following(&self, database: DatabaseId, at: Position) -> Result<HistoryStep, Failure>;
}

/// The next step in the history after a given state.
#[derive(Debug)]
pub enum HistoryStep {
    /// The state is the newest that this voter has applied.
    Nothing,
    /// One or more transactions follow.
    Blocks(Box<dyn Blocks>),
    /// A recovery began a new epoch at this position, without changing any page.
    Epoch(Position),
    /// A large branch went from empty to its initial state at this position. The history has that state, but no transaction.
    FirstState(Position),
}

/// The verified pages of one state. It may hold a snapshot of the live database until it is released or dropped.
#[async_trait]
pub trait PastState: Pages + Debug + Send + Sync {
    /// The hash of each page, page 1 first.
    fn hashes(&self) -> &[u64];

    /// Drops the snapshot. No page can be read until [`PastState::resume`].
    fn release(&mut self);

    /// Makes the pages readable again. Returns false if the caller must ask for a new state instead.
    async fn resume(&mut self) -> bool;
}

/// The state before a database's first transaction.
#[derive(Debug)]
pub struct EmptyState([u64; 1]);

impl Default for EmptyState {
    fn default() -> Self {
        Self([genesis_position().checksum.0])
    }
}

impl Pages for EmptyState {
    fn page_count(&self) -> u32 {
        1
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        if page != PageNo(1) {
            return Err(no_page(page));
        }
        *into = *Owner::EMPTY_PAGE;
        Ok(())
    }
}

#[async_trait]
impl PastState for EmptyState {
    fn hashes(&self) -> &[u64] {
        &self.0
    }

    fn release(&mut self) {}

    async fn resume(&mut self) -> bool {
        true
    }
}

fn no_page(page: PageNo) -> io::Error {
    io::Error::other(format!("the past state has no page {page}"))
}

/// The callback for a written page: the index of its transaction in the block, its number, and its content.
pub type PutPage<'p> = dyn FnMut(usize, PageNo, &[u8; PAGE_SIZE]) -> io::Result<()> + 'p;

/// A reader of consecutive transactions from the history, one block at a time.
pub trait Blocks: Debug + Send {
    /// Whether all blocks were read.
    fn is_done(&self) -> bool;

    /// Reads the next block from disk, and returns its transactions, oldest first. `put` gets the pages of each transaction
    /// in ascending order, mixed with those of the others.
    fn read_block(&mut self, put: &mut PutPage<'_>) -> Result<Vec<Commit>, Failure>;
}

/// A transaction without its pages. The change to a new epoch counts as one that writes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The position after the transaction.
    pub position: Position,
    /// The database's page count after the transaction.
    pub page_count: u32,
    /// The commit time, in milliseconds since 1970.
    pub ts_ms: Option<u64>,
    pub request: Option<RequestId>,
}

/// Compares the page hashes of two states, and returns the changed or added pages in ascending order.
pub fn differing_pages(old: &[u64], new: &[u64]) -> Vec<PageNo> {
    let old = old.iter().chain(std::iter::repeat(&0));
    let pages = (1..).map(PageNo).zip(old.zip(new));
    pages
        .filter_map(|(page, (old, new))| (old != new).then_some(page))
        .collect()
}
