//! A history in memory, for tests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use tidemark_engine::{Owner, genesis_position, page_hash};
use tidemark_protocol::{
    DatabaseId, Failure, FailureKind, Moment, PAGE_SIZE, PageNo, Position, Transaction,
};

use super::{Blocks, Commit, HistoryStep, Pages, Past, PastState, PutPage};

const BLOCK_TRANSACTIONS: usize = 3;
const LOADED_TRANSACTIONS: usize = 7;

/// The past of one database, from its empty state on.
#[derive(Debug, Default)]
pub(crate) struct MemoryPast {
    transactions: Mutex<Vec<Transaction>>,
    /// Each state that is not released holds a clone.
    snapshots: Arc<()>,
    /// States that are made while this is set cannot be resumed.
    pub(crate) refuses_resume: AtomicBool,
}

impl MemoryPast {
    pub(crate) fn record(&self, transaction: Transaction) {
        self.transactions.lock().push(transaction);
    }

    /// Counts the states that would hold a snapshot at a voter.
    pub(crate) fn snapshot_count(&self) -> usize {
        Arc::strong_count(&self.snapshots) - 1
    }

    /// Returns the transactions before and after a state.
    fn split(&self, at: Position) -> Result<(Vec<Transaction>, Vec<Transaction>), Failure> {
        let mut before = self.transactions.lock().clone();
        let states = before.iter().map(|it| it.header().next);
        let count = std::iter::once(genesis_position())
            .chain(states)
            .position(|state| state == at);
        let lost = || Failure::new(FailureKind::LostCursor, format!("there was no state {at}"));
        let after = before.split_off(count.ok_or_else(lost)?);
        Ok((before, after))
    }
}

#[async_trait]
impl Past for MemoryPast {
    fn leads(&self) -> bool {
        true
    }

    async fn resolve(&self, _: DatabaseId, moment: Moment) -> Result<Position, Failure> {
        let all = self.transactions.lock();
        let found = all
            .iter()
            .map(Transaction::header)
            .rfind(|it| match moment {
                Moment::Time(time_ms) => it.proposed_at_ms <= time_ms,
                Moment::Ago(_) => true,
                Moment::Bookmark(bookmark) => bookmark.claimed() == it.next,
                Moment::Short(short) => short == it.next.into(),
            });
        Ok(found.map_or_else(genesis_position, |it| it.next))
    }

    async fn state(&self, _: DatabaseId, at: Position) -> Result<Box<dyn PastState>, Failure> {
        let mut pages = vec![*Owner::EMPTY_PAGE];
        for transaction in self.split(at)?.0 {
            pages.resize(transaction.header().pages_after as usize, [0; PAGE_SIZE]);
            for (page, content) in transaction.pages() {
                pages[page.0 as usize - 1] = *content;
            }
        }
        let numbered = (1..).map(PageNo).zip(&pages);
        let resumes = !self.refuses_resume.load(Ordering::Relaxed);
        Ok(Box::new(MemoryState {
            hashes: numbered.map(|(page, it)| page_hash(page, it)).collect(),
            pages,
            snapshot: Some(Arc::clone(&self.snapshots)),
            source: resumes.then(|| Arc::downgrade(&self.snapshots)),
        }))
    }

    async fn following(&self, _: DatabaseId, after: Position) -> Result<HistoryStep, Failure> {
        let mut later = self.split(after)?.1;
        later.truncate(LOADED_TRANSACTIONS);
        Ok(match later.is_empty() {
            true => HistoryStep::Nothing,
            false => HistoryStep::Blocks(Box::new(later)),
        })
    }
}

#[derive(Debug)]
struct MemoryState {
    pages: Vec<[u8; PAGE_SIZE]>,
    hashes: Vec<u64>,
    snapshot: Option<Arc<()>>,
    source: Option<std::sync::Weak<()>>,
}

impl Pages for MemoryState {
    fn page_count(&self) -> u32 {
        self.pages.len().try_into().expect("a small database")
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        assert!(self.snapshot.is_some(), "a released state is read");
        *into = self.pages[page.0 as usize - 1];
        Ok(())
    }
}

#[async_trait]
impl PastState for MemoryState {
    fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    fn release(&mut self) {
        self.snapshot = None;
    }

    async fn resume(&mut self) -> bool {
        self.snapshot = self.source.as_ref().and_then(std::sync::Weak::upgrade);
        self.snapshot.is_some()
    }
}

impl Blocks for Vec<Transaction> {
    fn is_done(&self) -> bool {
        self.is_empty()
    }

    fn read_block(&mut self, put: &mut PutPage<'_>) -> Result<Vec<Commit>, Failure> {
        let block = self.drain(..self.len().min(BLOCK_TRANSACTIONS)).enumerate();
        let commits = block.map(|(index, transaction)| {
            let mut pages = Vec::from_iter(transaction.pages());
            pages.sort_unstable_by_key(|(page, _)| *page);
            for (page, content) in pages {
                put(index, page, content).expect("room on the disk");
            }
            let header = transaction.header();
            Commit {
                position: header.next,
                page_count: header.pages_after,
                ts_ms: Some(header.proposed_at_ms),
                request: header.request,
            }
        });
        Ok(commits.collect())
    }
}
