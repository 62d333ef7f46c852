//! A write-back cache for *dirty pages*: committed pages that are not in the WAL yet.
//!
//! A busy database rewrites the same pages many times. The Raft log already makes each change durable, so only a page's latest
//! version must reach the WAL. All dirty pages are written as one WAL transaction: before a checkpoint, when there are too many, or
//! on request.
//!
//! A reader sees a WAL snapshot plus the dirty pages as of the start of its read. The map is copy-on-write, so an old version of a
//! page lives until its last reader ends.
//!
//! A crash loses the dirty pages, and leaves the files at an earlier committed state. Replaying the Raft log restores them, because
//! that log is purged only up to the position that is durable in the files.

use rpds::RedBlackTreeMapSync;
use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::{PAGE_SIZE, PageNo, Transaction};

/// The most dirty pages of one database (16 MiB). This bounds how long flushing them blocks new writes.
const PAGES_MAX: usize = 4096;

struct Image {
    bytes: Box<[u8; PAGE_SIZE]>,
    _memory: Reservation,
}

/// The dirty pages of one snapshot. Clones are cheap, and share the pages.
///
/// Pages past the end of a truncated database may remain. They are never read, and are overwritten if the database grows again.
#[derive(Clone, derive_more::Debug)]
#[debug("DirtyPages({:?})", self.len())]
pub(crate) struct DirtyPages(RedBlackTreeMapSync<PageNo, Image>);

impl DirtyPages {
    /// Adds the pages of the transactions. Returns false and adds none if there are none, or too many.
    pub(crate) fn add(&mut self, transactions: &[Transaction], pool: &Pool) -> bool {
        let count: usize = transactions.iter().map(Transaction::page_count).sum();
        if count == 0 || self.len() + count > PAGES_MAX {
            return false;
        }
        let holder = Holder::of(transactions[0].header().database);
        let mut memory = Reservation::empty(pool, holder);
        if !memory.try_grow(count * PAGE_SIZE) {
            return false;
        }
        for (page, image) in transactions.iter().flat_map(Transaction::pages) {
            let (bytes, _memory) = (Box::new(*image), memory.split(PAGE_SIZE));
            self.0.insert_mut(page, Image { bytes, _memory });
        }
        true
    }

    /// Copies a page if it is dirty, and returns whether it is.
    pub(crate) fn read(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> bool {
        self.0
            .get(&page)
            .map(|image| *into = *image.bytes)
            .is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (PageNo, &[u8; PAGE_SIZE])> {
        self.0.iter().map(|(page, image)| (*page, &*image.bytes))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.size()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Default for DirtyPages {
    fn default() -> Self {
        Self(RedBlackTreeMapSync::new_sync())
    }
}
