//! Counts the file handles of this process, so that a burst of requests cannot take those that the log needs.
//!
//! The *share* of databases is half of the handles that sockets leave.
//!
//! | databases have more than | then |
//! |---|---|
//! | their share | the least recently used ones close, and short reads open no further reader |
//! | 1.5 times their share | a request waits before it opens another: see [`ReservedFiles`] |
//! | 1.75 times their share | so does a voter's log |

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tidemark_host::Deadline;

use crate::ffi;

/// Files that a database keeps open beside those of its connections: the journal.
const FILES_OF_DATABASE: usize = 1;
/// Files of a connection: the database and its WAL.
const FILES_OF_CONNECTION: usize = 2;
/// A database with its owner and one reader.
const FILES_OF_REQUEST: usize = FILES_OF_DATABASE + 2 * FILES_OF_CONNECTION;
/// How long to wait for other databases to close.
pub const FILES_WAIT: Duration = Duration::from_secs(5);
const FILES_CHECK: Duration = Duration::from_millis(20);

static DATABASES: AtomicUsize = AtomicUsize::new(0);
static RESERVED: AtomicUsize = AtomicUsize::new(0);
/// The WebSockets and streams of this process. Whoever opens one counts it here.
pub static OPEN_SOCKETS: AtomicUsize = AtomicUsize::new(0);

/// Counts as an open database until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted(());

impl Counted {
    pub(crate) fn new() -> Self {
        DATABASES.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        DATABASES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// File handles that the databases of this process take.
pub fn open_files() -> usize {
    DATABASES.load(Ordering::Relaxed) * FILES_OF_DATABASE
        + ffi::open_connections() * FILES_OF_CONNECTION
}

/// Returns the present share of databases. `files_max` is [`crate::Options::files_max`].
pub(crate) fn share(files_max: usize) -> usize {
    files_max.saturating_sub(OPEN_SOCKETS.load(Ordering::Relaxed) / 2)
}

/// Whether even the log should wait before it opens a database.
pub fn is_out_of_files(files_max: usize) -> bool {
    open_files() / 7 > share(files_max) / 4
}

/// The handles of a database that a request is about to open. Without them, all requests of a burst would see the same room.
#[derive(Debug)]
pub struct ReservedFiles(());

impl ReservedFiles {
    /// Returns `None` if handles are short.
    pub fn take(files_max: usize) -> Option<Self> {
        let others = RESERVED.fetch_add(FILES_OF_REQUEST, Ordering::Relaxed);
        Some(Self(())).filter(|_| (open_files() + others) / 3 <= share(files_max) / 2)
    }

    /// Waits up to [`FILES_WAIT`] for handles. Returns `None` after that, or once the database is open.
    pub async fn wait(files_max: usize, is_open: impl Fn() -> bool) -> Option<Self> {
        let deadline = Deadline::after(FILES_WAIT);
        while !is_open() && !deadline.has_passed() {
            if let Some(reserved) = Self::take(files_max) {
                return Some(reserved);
            }
            tokio::time::sleep(FILES_CHECK).await;
        }
        None
    }
}

impl Drop for ReservedFiles {
    fn drop(&mut self) {
        RESERVED.fetch_sub(FILES_OF_REQUEST, Ordering::Relaxed);
    }
}
