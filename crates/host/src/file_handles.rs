//! Counts the file handles of this process, because a voter exits if it cannot open a file.
//!
//! Databases and connections are counted. A part of the limit stays for all else, such as the log, the history and files that
//! are open for a moment. The *share* of databases is half of what connections leave.
//!
//! | when | then |
//! |---|---|
//! | databases exceed their share | the least recently used ones close, and short reads open no further reader |
//! | they exceed it by half | a request waits before it opens another |
//! | they exceed it by three quarters | a voter's log closes others before it opens one; a replica closes a copy right after its transactions |
//! | a sixteenth of the handles is left | new connections of clients wait |
//! | none is left | no connection is made, and a request that has waited is refused |

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::Deadline;

/// An eighth of the limit is not counted, up to this many.
const UNCOUNTED_MAX: usize = 1024;
/// The files of a database with its owner and one reader.
const FILES_OF_REQUEST: usize = 5;
/// How long a request waits for other databases to close.
const WAIT_MAX: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

static COUNTED_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);
static DATABASES: AtomicUsize = AtomicUsize::new(0);
static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
/// Counts the handles of databases that are about to open. Otherwise all requests of a burst would see the same room.
static RESERVED: AtomicUsize = AtomicUsize::new(0);

/// Sets the number of handles that the process may have. Until then there is no limit.
pub fn set_limit(handles: usize) {
    COUNTED_MAX.store(handles - UNCOUNTED_MAX.min(handles / 8), Ordering::Relaxed);
}

/// Returns the handles that open databases have.
pub fn of_databases() -> usize {
    read(&DATABASES)
}

/// Returns how many handles databases should have at most.
pub fn share_of_databases() -> usize {
    read(&COUNTED_MAX).saturating_sub(read(&CONNECTIONS)) / 2
}

/// Whether even a committed transaction must not leave one more database open.
pub fn are_short_for_commits() -> bool {
    of_databases() / 7 > share_of_databases() / 4
}

/// Waits until a client's connection may be accepted.
pub async fn room_to_accept() {
    while left() < read(&COUNTED_MAX) / 16 {
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the handles that are neither open nor reserved.
pub fn left() -> usize {
    read(&COUNTED_MAX).saturating_sub(of_databases() + read(&RESERVED) + read(&CONNECTIONS))
}

fn read(counter: &AtomicUsize) -> usize {
    counter.load(Ordering::Relaxed)
}

/// Some handles, which count until this is dropped.
#[derive(Debug)]
pub struct Handles {
    counter: &'static AtomicUsize,
    count: usize,
}

impl Handles {
    pub fn of_database(count: usize) -> Self {
        Self::new(&DATABASES, count)
    }

    pub fn of_connection() -> Self {
        Self::new(&CONNECTIONS, 1)
    }

    /// Reserves the handles of a database that a request is about to open. Returns `None` if it must wait.
    pub fn try_reserve() -> Option<Self> {
        let has_room =
            |_: &Self| (of_databases() + read(&RESERVED)) / 3 <= share_of_databases() / 2;
        Self::try_reserve_last().filter(has_room)
    }

    /// Waits some seconds to reserve the handles of a database. Returns `None` after that, or once the database is open.
    pub async fn reserve(is_open: impl Fn() -> bool) -> Option<Self> {
        let deadline = Deadline::after(WAIT_MAX);
        while !is_open() && !deadline.has_passed() {
            if let Some(reserved) = Self::try_reserve() {
                return Some(reserved);
            }
            sleep(CHECK_INTERVAL).await;
        }
        None
    }

    /// Reserves even the last handles, for a request that cannot wait any longer. Returns `None` if none are left.
    pub fn try_reserve_last() -> Option<Self> {
        let reserved = Self::new(&RESERVED, FILES_OF_REQUEST);
        (left() > 0).then_some(reserved)
    }

    fn new(counter: &'static AtomicUsize, count: usize) -> Self {
        counter.fetch_add(count, Ordering::Relaxed);
        Self { counter, count }
    }
}

impl Drop for Handles {
    fn drop(&mut self) {
        self.counter.fetch_sub(self.count, Ordering::Relaxed);
    }
}
