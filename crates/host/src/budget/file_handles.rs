//! Counts the file handles of a node, because a voter exits if it cannot open a file.
//!
//! Databases and connections are counted. A part of the limit stays for all else, such as the log, the history and files that
//! are open for a moment. The *share* of databases is half of what connections leave. An open database also takes
//! memory, in proportion to its handles, so a node with little memory has a smaller share. Databases whose schemas fill their own pool count as
//! filling the share.
//!
//! | when | then |
//! |---|---|
//! | databases exceed their share | the least recently used ones close, and short reads open no further reader |
//! | they exceed it by a quarter, or a request finds no memory | they close at once, without the pause between two scans |
//! | a scan finds that the process has four fifths of its memory | half of them close |
//! | they exceed it by half | a request waits before it opens another |
//! | they exceed it by three quarters | a voter's log closes others before it opens one; a replica closes a copy right after its transactions |
//! | a sixteenth of the handles is left | new connections of clients wait |
//! | none is left | no connection is made, and a request that has waited is refused |

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep;

use super::memory::Memory;
use super::{Holder, Pool, Reservation};
use crate::{Deadline, block_until};

/// An eighth of the limit is not counted, up to this many.
const UNCOUNTED_MAX: usize = 1024;
/// The files of a database with its owner and one reader.
const FILES_OF_REQUEST: usize = 5;
/// The memory that a database takes for each of its handles, without its page caches.
const BYTES_PER_HANDLE: usize = 100 << 10;
/// How long a request waits for other databases to close.
const WAIT_MAX: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// One limit that three counters share. Nothing is refused there: callers ask first whether there is room.
#[derive(Debug)]
pub struct FileHandles {
    /// All handles that the node may have, including those that are not counted.
    pub limit: usize,
    /// The handles that open databases have.
    pub databases: Pool,
    pub connections: Pool,
    /// The handles of databases that are about to open. Otherwise all requests of a burst would see the same room.
    opening: Pool,
    /// The largest share that the memory allows.
    share_max: AtomicUsize,
    schemas: OnceLock<Pool>,
    shortage: Arc<Shortage>,
    /// A database may take far more memory than its handles say, for example for its page hashes.
    pub(super) memory: OnceLock<Arc<Memory>>,
}

/// Tells the task that closes databases that others wait for it.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    began: Notify,
    is_of_memory: AtomicBool,
}

impl Shortage {
    pub(super) fn of_memory(&self) {
        self.is_of_memory.store(true, Relaxed);
        self.began.notify_one();
    }
}

impl FileHandles {
    pub(super) fn new(limit: usize) -> Self {
        let counted = || Pool::new(limit - UNCOUNTED_MAX.min(limit / 8));
        Self {
            limit,
            databases: counted(),
            connections: counted(),
            opening: counted(),
            schemas: OnceLock::new(),
            share_max: AtomicUsize::new(usize::MAX),
            shortage: Arc::default(),
            memory: OnceLock::new(),
        }
    }

    /// Bounds the share of databases by the memory that they may take.
    pub(super) fn keep_within(&self, bytes: usize, schemas: Pool) -> Arc<Shortage> {
        self.share_max.store(bytes / BYTES_PER_HANDLE, Relaxed);
        self.schemas.get_or_init(|| schemas);
        Arc::clone(&self.shortage)
    }

    pub(super) fn size(&self) -> usize {
        self.databases.size()
    }

    pub(super) fn used(&self) -> usize {
        self.databases.used() + self.opening.used() + self.connections.used()
    }

    /// Returns the handles that are neither open nor reserved.
    pub fn left(&self) -> usize {
        self.databases.size().saturating_sub(self.used())
    }

    /// Returns how many handles databases should have at most.
    pub fn share_of_databases(&self) -> usize {
        let left = (self.databases.size()).saturating_sub(self.connections.used());
        (left / 2).min(self.share_max.load(Relaxed))
    }

    /// Whether schemas take more memory than they should.
    pub fn are_schemas_too_large(&self) -> bool {
        self.schemas.get().is_some_and(|it| it.used() > it.size())
    }

    /// Returns how much of the share the open databases take, together with `more` handles of others that are like them.
    fn taken_with(&self, more: usize) -> usize {
        let used = self.databases.used();
        let of_schemas = self.schemas.get().map_or(0, |it| {
            it.used() as u128 * self.share_of_databases() as u128 / it.size().max(1) as u128
        });
        let with_more = of_schemas * (used + more) as u128 / used.max(1) as u128;
        usize::try_from(with_more)
            .unwrap_or(usize::MAX)
            .max(used + more)
    }

    /// Resolves when databases should close before the next scan is due. Scans thus follow each other after a short pause at least.
    pub async fn shortage(&self) {
        self.shortage.began.notified().await;
        sleep(CHECK_INTERVAL).await;
    }

    /// Returns the handles that databases have, and how many a scan should leave them.
    pub fn to_keep(&self) -> (usize, usize) {
        let (used, share) = (self.taken_with(0), self.share_of_databases());
        let was_short = self.shortage.is_of_memory.swap(false, Relaxed);
        match was_short || self.memory.get().is_some_and(|it| it.is_short()) {
            true => (used, (used / 2).clamp(share / 8, share)),
            false => (used, share),
        }
    }

    /// Whether even a committed transaction must not leave one more database open.
    pub fn are_short_for_commits(&self) -> bool {
        self.taken_with(0) / 7 > self.share_of_databases() / 4
    }

    /// Waits until a client's connection may be accepted.
    pub async fn room_to_accept(&self) {
        while self.left() < self.databases.size() / 16 {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Reserves the handles of a database that a request is about to open. Returns `None` if it must wait.
    pub fn try_reserve(&self, holder: Holder) -> Option<Reservation> {
        let reserved = self.try_reserve_last(holder)?;
        let wanted = self.taken_with(self.opening.used());
        (wanted / 3 <= self.share_of_databases() / 2).then_some(reserved)
    }

    /// Waits some seconds to reserve the handles of a database. Returns `None` after that, or once the database is open.
    pub async fn reserve(&self, holder: Holder, is_open: impl Fn() -> bool) -> Option<Reservation> {
        let deadline = Deadline::after(WAIT_MAX);
        while !is_open() && !deadline.has_passed() {
            if let Some(reserved) = self.try_reserve(holder) {
                return Some(reserved);
            }
            sleep(CHECK_INTERVAL).await;
        }
        None
    }

    /// Blocks for some seconds until a database can be opened for a committed transaction.
    pub fn reserve_for_commit(&self, holder: Holder) -> Option<Reservation> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let reserved = self.try_reserve_last(holder);
            if reserved.is_some() || Instant::now() >= deadline {
                return reserved;
            }
            block_until(
                Instant::now() + CHECK_INTERVAL,
                std::future::pending::<()>(),
            );
        }
    }

    /// Reserves even the last handles, for a request that cannot wait any longer. Returns `None` if none are left.
    pub fn try_reserve_last(&self, holder: Holder) -> Option<Reservation> {
        let reserved = self.opening.reserve_anyway(holder, FILES_OF_REQUEST);
        if self.taken_with(self.opening.used()) / 5 > self.share_of_databases() / 4 {
            self.shortage.began.notify_one();
        }
        (self.left() > 0).then_some(reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_schemas_make_databases_close_and_others_wait() {
        let handles = FileHandles::new(100_000);
        let pool = Pool::new(500 * BYTES_PER_HANDLE);
        handles.keep_within(1000 * BYTES_PER_HANDLE, pool.clone());
        let _open = handles.databases.reserve_anyway(Holder::REQUEST, 20);
        let schemas = |times: usize| pool.reserve_anyway(Holder::REQUEST, times * pool.size());
        let fitting = schemas(1);
        assert_eq!(handles.to_keep(), (1000, 1000));
        let opening = Vec::from_iter(std::iter::from_fn(|| handles.try_reserve(Holder::REQUEST)));
        assert_eq!(opening.len(), 2);
        drop((opening, fitting));

        let _twice = schemas(2);
        assert!(handles.to_keep() == (2000, 1000) && handles.are_short_for_commits());
        assert!(handles.try_reserve(Holder::REQUEST).is_none());
    }
}
