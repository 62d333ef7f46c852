//! Dirty pages are applied pages that are still only in memory.
//!
//! A busy database changes the same pages again and again. On a voter the log makes each change durable, so the files need only
//! the last image. The owner keeps that image here, and later writes all dirty pages as one WAL transaction: before a
//! checkpoint, when there are too many, or when its caller asks.
//!
//! # What readers see
//!
//! A snapshot is a snapshot of the WAL, and the dirty pages on top of it. The map is persistent: a reader keeps the one that it
//! began with, and an old image is freed when its last reader ends.
//!
//! # What is on disk when
//!
//! The files change only by whole WAL transactions, each with its entry in the journal. So they always hold a state that the
//! database went through, no older than the durable one, and the WAL repairs a page that a checkpoint tore. A crash loses the
//! dirty pages, as a power loss may lose the end of the WAL. The log has their transactions, because it is purged only up to
//! the durable position.

use rpds::RedBlackTreeMapSync;
use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::{PAGE_SIZE, PageNo, Transaction};

/// The most dirty pages of one database: 16 MiB. Its writes wait while they are written.
const PAGES_MAX: usize = 4096;

struct Image {
    bytes: Box<[u8; PAGE_SIZE]>,
    _memory: Reservation,
}

/// The dirty pages of one state. A clone shares them.
///
/// Pages beyond the state's end may remain. Nobody reads them, and a transaction has every page by which it grows the database.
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
    pub(crate) fn read(&self, page: PageNo, into: &mut [u8]) -> bool {
        let image = self.0.get(&page).filter(|_| into.len() == PAGE_SIZE);
        image.is_some_and(|image| {
            into.copy_from_slice(&*image.bytes);
            true
        })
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
