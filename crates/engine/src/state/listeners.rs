//! Notifies listeners, such as change streams, of the committed transactions that this node applies to a database.
//!
//! On voters and replicas alike, a listener receives each [`Batch`] of transactions before readers can see it. The exception is a
//! *jump*, when the database is repaired or replaced with a peer's copy: the listener then gets a new position without any batch.
//!
//! Listeners are registered with the node, so they do not keep a database open, and survive when an idle one is closed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, Transaction};

use crate::database::Database;
use crate::error::EngineError;
use crate::read::snapshot::Snapshot;
use crate::state::shared::Shared;

/// Receives a database's applied transactions. Both methods block the database's writes, so they must be quick.
pub trait Listener: Send + Sync + 'static {
    /// Called just before the transactions become visible to readers.
    fn applying(&self, batch: &Arc<Batch>);

    /// Called when readers see a new position. `None` means that the files match no known position.
    fn published(&self, position: Option<Position>);
}

type List = Arc<Vec<Arc<dyn Listener>>>;

/// The listeners of all databases of a node.
#[derive(Default, derive_more::Debug)]
#[debug("Listeners({count:?})")]
pub struct Listeners {
    /// The number of listeners, to skip the lookup while there are none.
    count: AtomicUsize,
    by_database: RwLock<HashMap<LocalId, List>>,
}

/// A guard that removes a listener when dropped. A notification in progress may still reach the listener.
#[derive(derive_more::Debug)]
#[debug("ListenerGuard({database:?})")]
pub struct ListenerGuard {
    listeners: Arc<Listeners>,
    database: LocalId,
    listener: Arc<dyn Listener>,
}

impl Listeners {
    /// Adds a listener for a local id. It misses an apply that has begun: see [`Database::wait_for_apply`].
    pub fn listen(
        self: &Arc<Self>,
        database: LocalId,
        listener: Arc<dyn Listener>,
    ) -> ListenerGuard {
        let mut all = self.by_database.write();
        Arc::make_mut(all.entry(database).or_default()).push(Arc::clone(&listener));
        self.count.fetch_add(1, Ordering::SeqCst);
        ListenerGuard {
            listeners: Arc::clone(self),
            database,
            listener,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }
}

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        let mut all = self.listeners.by_database.write();
        let list = Arc::make_mut(all.entry(self.database).or_default());
        if let Some(at) = list.iter().position(|it| Arc::ptr_eq(it, &self.listener)) {
            list.remove(at);
        }
        if list.is_empty() {
            all.remove(&self.database);
        }
        self.listeners.count.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Database {
    /// Sets the listeners that are notified of applied transactions. Call it once, before the owner is used.
    pub fn set_listeners(&self, listeners: &Arc<Listeners>) {
        self.shared()
            .listeners
            .get_or_init(|| Arc::clone(listeners));
        self.shared().publish_jump();
    }

    /// Blocks until any running apply has ended. A listener added before this call is notified of all later applies.
    pub fn wait_for_apply(&self) {
        drop(self.shared().applying.lock());
    }
}

impl Shared {
    /// Returns this database's listeners, or `None` if it has none.
    pub(crate) fn active_listeners(&self) -> Option<List> {
        let listeners = self.listeners.get().filter(|all| !all.is_empty())?;
        listeners.by_database.read().get(&self.id).cloned()
    }

    /// Notifies listeners of the current position, without the transactions that led to it.
    pub(crate) fn publish_jump(&self) {
        for listener in self.active_listeners().iter().flat_map(|list| list.iter()) {
            listener.published(self.position());
        }
    }
}

/// Committed transactions that are applied at once, with the pages that they replace.
#[derive(Debug)]
pub struct Batch {
    /// Never empty.
    pub(crate) transactions: Vec<Transaction>,
    pub(crate) base_page_count: u32,
    /// The pages of the base state that are written or cut off, in order.
    pub(crate) replaced: Vec<PageNo>,
    pub(crate) images: OldImages,
}

#[derive(Debug)]
pub(crate) enum OldImages {
    /// The old content of each replaced page.
    Copied(Vec<u8>),
    /// A snapshot to read the old pages from, because there are too many to copy.
    Pinned(Box<Mutex<Snapshot>>),
}

impl Batch {
    /// Returns the position before the first transaction.
    pub fn base(&self) -> Position {
        self.transactions[0].header().base
    }

    /// Returns the position after the last transaction.
    pub fn next(&self) -> Position {
        self.transactions[self.transactions.len() - 1].header().next
    }

    pub fn base_page_count(&self) -> u32 {
        self.base_page_count
    }

    pub fn transactions(&self) -> &[Transaction] {
        &self.transactions
    }

    /// Returns the pages of the base state that the batch writes or cuts off, in order.
    pub fn replaced(&self) -> &[PageNo] {
        &self.replaced
    }

    /// Reads a page as the base state has it. Returns `false` unless it is one of [`Self::replaced`].
    pub fn old_page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<bool, EngineError> {
        let Ok(index) = self.replaced.binary_search(&page) else {
            return Ok(false);
        };
        match &self.images {
            OldImages::Copied(images) => *into = images.as_chunks().0[index],
            OldImages::Pinned(snapshot) => snapshot.lock().page(page, into)?,
        }
        Ok(true)
    }

    /// Returns the batch's memory use in bytes.
    pub fn bytes(&self) -> usize {
        let images = match &self.images {
            OldImages::Copied(images) => images.len(),
            OldImages::Pinned(_) => 0,
        };
        let records: usize = self
            .transactions
            .iter()
            .map(Transaction::memory_bytes)
            .sum();
        images + records + size_of_val(&*self.replaced)
    }

    /// Whether the batch holds a snapshot, which keeps the files open and the WAL from restarting. If so, [`Self::old_page`] reads
    /// from disk.
    pub fn pins_snapshot(&self) -> bool {
        matches!(self.images, OldImages::Pinned(_))
    }
}
