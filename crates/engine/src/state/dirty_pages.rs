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

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rpds::RedBlackTreeMapSync;
use tidemark_protocol::{PAGE_SIZE, PageNo, Transaction};

/// The most dirty pages of one database: 16 MiB. Its writes wait while they are written.
const PAGES_MAX: usize = 4096;

/// The memory that the dirty pages of a node's databases share. Old images count for as long as a reader keeps them.
#[derive(Debug)]
pub struct DirtyBudget {
    pages_free: AtomicUsize,
}

impl DirtyBudget {
    pub fn new(bytes: usize) -> Arc<Self> {
        let pages_free = AtomicUsize::new(bytes / PAGE_SIZE);
        Arc::new(Self { pages_free })
    }

    /// Takes the memory of `pages` images, if it is free. Each [`Image`] gives its part back.
    fn take(&self, pages: usize) -> bool {
        let less = |free: usize| free.checked_sub(pages);
        self.pages_free
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less)
            .is_ok()
    }
}

struct Image {
    bytes: Box<[u8; PAGE_SIZE]>,
    budget: Arc<DirtyBudget>,
}

impl Drop for Image {
    fn drop(&mut self) {
        self.budget.pages_free.fetch_add(1, Ordering::Relaxed);
    }
}

/// The dirty pages of one state. A clone shares them.
///
/// Pages beyond the state's end may remain. Nobody reads them, and a transaction has every page by which it grows the database.
#[derive(Clone)]
pub(crate) struct DirtyPages(RedBlackTreeMapSync<PageNo, Image>);

impl DirtyPages {
    /// Adds the pages of the transactions. Returns false and adds none if there are none, or too many.
    pub(crate) fn add(&mut self, transactions: &[Transaction], budget: &Arc<DirtyBudget>) -> bool {
        let count: usize = transactions.iter().map(Transaction::page_count).sum();
        if count == 0 || self.len() + count > PAGES_MAX || !budget.take(count) {
            return false;
        }
        for (page, image) in transactions.iter().flat_map(Transaction::pages) {
            let (bytes, budget) = (Box::new(*image), Arc::clone(budget));
            self.0.insert_mut(page, Image { bytes, budget });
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

impl fmt::Debug for DirtyPages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DirtyPages").field(&self.len()).finish()
    }
}
