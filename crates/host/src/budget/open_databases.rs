//! Limits the memory of a node's open databases.
//!
//! Open databases and their SQLite connections, which use more memory, have separate limits (pools). A connection closes after use if
//! its pool is full. In addition, a scan runs once a second and closes the least recently used of each.
//!
//! | condition | action |
//! |---|---|
//! | the connection or schema pool is nearly full | the scan closes connections |
//! | the database pool is full | the scan closes databases |
//! | the database pool is at 125%, or a request is refused memory | the next scan starts at once |
//! | the process uses 80% of its memory | the scan closes half of the databases and connections |
//! | the database pool is at 150%, or many databases are opening | requests wait before opening a database |
//! | the database pool is at 175% | a voter closes databases before opening one for a commit; a replica closes each after applying |

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep;

use super::file_handles::CHECK_INTERVAL;
use super::memory::Memory;
use super::{Budget, Holder, Pool, Reservation};
use crate::{Deadline, block_until};

/// The handles that a database may have while it opens.
const FILES_TO_OPEN: usize = 4;
/// How long a request waits for other databases to close.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// State shared between the periodic scan of open databases and the rest of the node.
#[derive(Debug, Default)]
pub(super) struct Scans {
    begun: AtomicU64,
    pub(super) shortage: Arc<Shortage>,
    /// The process's measured memory. A database may use far more than it has reserved, for example for page hashes.
    pub(super) memory: OnceLock<Arc<Memory>>,
}

/// Wakes the task that closes databases when a resource runs short.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    began: Notify,
    is_of_memory: AtomicBool,
}

impl Shortage {
    pub(super) fn signal_low_memory(&self) {
        self.is_of_memory.store(true, Relaxed);
        self.began.notify_one();
    }
}

/// What one scan should close.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scan {
    /// The first scan has the number 1.
    pub number: u64,
    pub databases: Excess,
    pub connections: Excess,
}

/// The fraction of open databases or connections to close, in thousandths.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Excess(pub u16);

impl Excess {
    /// Returns the fraction of the pool's usage that exceeds `kept`.
    fn beyond(pool: &Pool, kept: usize) -> Self {
        let used = pool.used();
        let part = (used.saturating_sub(kept) as u128 * 1000).div_ceil(used.max(1) as u128);
        Self(u16::try_from(part).expect("it is at most 1000"))
    }

    /// Returns this part of `count`, rounded up.
    pub fn of(self, count: usize) -> usize {
        (count * usize::from(self.0)).div_ceil(1000)
    }
}

impl Budget {
    /// Begins a scan of the open databases.
    pub fn begin_scan(&self) -> Scan {
        self.file_handles.close_excess();
        let was_short = self.scans.shortage.is_of_memory.swap(false, Relaxed);
        let is_short = was_short || self.scans.memory.get().is_some_and(|it| it.is_short());
        let excess = |pool: &Pool, kept: usize| match is_short {
            true => Excess::beyond(pool, (pool.used() / 2).clamp(kept / 8, kept)),
            false => Excess::beyond(pool, kept),
        };
        // Leave a sixteenth of the pool free, so that a database that becomes busy can keep its connections.
        let with_room = |pool: &Pool| excess(pool, pool.size() - pool.size() / 16);
        Scan {
            number: self.scans.begun.fetch_add(1, Relaxed) + 1,
            databases: excess(&self.open_database_bytes, self.open_database_bytes.size()),
            connections: with_room(&self.sql_connection_bytes).max(with_room(&self.schema_bytes)),
        }
    }

    /// Returns how many scans have begun.
    #[inline]
    pub fn scans(&self) -> u64 {
        self.scans.begun.load(Relaxed)
    }

    /// Resolves when a shortage calls for an early scan. It includes a short delay, so scans never run back to back.
    pub async fn shortage(&self) {
        self.scans.shortage.began.notified().await;
        sleep(CHECK_INTERVAL).await;
    }

    /// Whether schemas take more memory than they should.
    pub fn are_schemas_too_large(&self) -> bool {
        self.schema_bytes.used() > self.schema_bytes.size()
    }

    /// Whether open databases exceed their pool by `quarters`/4 of its size.
    fn databases_exceed(&self, quarters: usize) -> bool {
        self.open_database_bytes.used() / (4 + quarters) > self.open_database_bytes.size() / 4
    }

    /// Whether open databases use over 175% of their memory limit, so that applying a commit must not leave another open.
    pub fn is_far_over_open_limit(&self) -> bool {
        self.databases_exceed(3)
    }

    /// Reserves the handles with which a request opens a database. Returns `None` if it must wait.
    pub fn try_reserve_to_open(&self, holder: Holder) -> Option<Reservation> {
        let (reserved, handles) = (self.try_reserve_last_handles(holder)?, &self.file_handles);
        let is_crowded = handles.opening.used() > handles.share_of_databases().max(FILES_TO_OPEN);
        (!is_crowded && !self.databases_exceed(2)).then_some(reserved)
    }

    /// Like [`Self::try_reserve_to_open`], but waits some seconds. Returns `None` after that, or once the database is open.
    pub async fn reserve_to_open(
        &self,
        holder: Holder,
        is_open: impl Fn() -> bool,
    ) -> Option<Reservation> {
        let deadline = Deadline::after(OPEN_TIMEOUT);
        while !is_open() && !deadline.has_passed() {
            if let Some(reserved) = self.try_reserve_to_open(holder) {
                return Some(reserved);
            }
            sleep(CHECK_INTERVAL).await;
        }
        None
    }

    /// Blocks for some seconds until a database can be opened for a committed transaction.
    pub fn reserve_to_open_for_commit(&self, holder: Holder) -> Option<Reservation> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        loop {
            let reserved = self.try_reserve_last_handles(holder);
            if reserved.is_some() || Instant::now() >= deadline {
                return reserved;
            }
            block_until(Instant::now() + CHECK_INTERVAL, pending::<()>());
        }
    }

    /// Reserves even the last handles, for a request that cannot wait any longer. Returns `None` if none are left.
    pub fn try_reserve_last_handles(&self, holder: Holder) -> Option<Reservation> {
        let handles = &self.file_handles;
        handles.close_excess();
        let reserved = handles.opening.reserve_anyway(holder, FILES_TO_OPEN);
        if self.databases_exceed(1) {
            self.scans.shortage.began.notify_one();
        }
        (handles.left() > 0).then_some(reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Sizes;

    #[test]
    fn databases_beyond_their_pool_close_and_then_make_others_wait() {
        let budget = Budget::new(Sizes {
            open_database_bytes: 1000,
            ..Sizes::default()
        });
        let state = |bytes| {
            let _open = (budget.open_database_bytes).reserve_anyway(Holder::NODE, bytes);
            let may_open = budget.try_reserve_to_open(Holder::NODE).is_some();
            let closed = budget.begin_scan().databases.of(bytes);
            (closed, may_open, budget.is_far_over_open_limit())
        };
        assert_eq!(state(1000), (0, true, false));
        assert_eq!(state(1250), (250, true, false));
        assert_eq!(state(1600), (600, false, false));
        assert_eq!(state(2000), (1000, false, true));
    }

    #[test]
    fn large_schemas_make_connections_close_and_leave_databases_open() {
        let budget = Budget::new(Sizes {
            schema_bytes: 1600,
            ..Sizes::default()
        });
        let _schemas = budget.schema_bytes.reserve_anyway(Holder::NODE, 3000);
        let scan = budget.begin_scan();
        assert_eq!((scan.databases, scan.connections), (Excess(0), Excess(500)));
    }

    #[test]
    fn few_handles_let_few_databases_open_at_once() {
        let budget = Budget::new(Sizes {
            file_handles: 256,
            ..Sizes::default()
        });
        let _clients = (budget.file_handles.connections).reserve_anyway(Holder::NODE, 200);
        let opening = std::iter::from_fn(|| budget.try_reserve_to_open(Holder::NODE));
        assert_eq!(Vec::from_iter(opening).len(), 3);
    }
}
