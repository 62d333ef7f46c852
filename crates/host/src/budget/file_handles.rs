//! Counts the file handles of a node, because a voter exits if it cannot open a file.
//!
//! Only database files and network connections are counted. Part of the limit is set aside for the Raft log, the archive and
//! short-lived files. The databases' *share* (quota) is half of the handles that connections are not using.
//!
//! | when | then |
//! |---|---|
//! | databases exceed their share | handles of their files close, until the next use ([`CachedFile`](super::CachedFile)) |
//! | a sixteenth of the handles is left | new connections of clients wait |
//! | none is left | no connection is made, and no request opens a database |

use std::time::Duration;

use tokio::time::sleep;

use super::Pool;
use super::cached_file::Cache;

/// An eighth of the handle limit, but at most this many, is set aside for files that are not counted.
const UNCOUNTED_MAX: usize = 1024;
/// The polling interval while waiting for free handles.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The file handle limit, shared by three counters. The counters never refuse: callers check for free handles first.
#[derive(Debug)]
pub struct FileHandles {
    /// All handles that the node may have, including those that are not counted.
    pub limit: usize,
    /// The handles that open databases have.
    pub databases: Pool,
    pub connections: Pool,
    /// Handles reserved for databases about to open, so that concurrent requests do not count on the same free handles.
    pub(super) opening: Pool,
    pub(super) cache: Cache,
}

impl FileHandles {
    pub(super) fn new(limit: usize) -> Self {
        let counted = || Pool::new(limit - UNCOUNTED_MAX.min(limit / 8));
        Self {
            limit,
            databases: counted(),
            connections: counted(),
            opening: counted(),
            cache: Cache::default(),
        }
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
        (self.databases.size()).saturating_sub(self.connections.used()) / 2
    }

    /// Closes the handles that databases have beyond their share.
    pub(super) fn close_excess(&self) {
        if let excess @ 1.. = (self.databases.used()).saturating_sub(self.share_of_databases()) {
            self.cache.evict(excess);
        }
    }

    /// Waits until a client's connection may be accepted.
    pub async fn wait_to_accept(&self) {
        self.close_excess();
        while self.left() < self.databases.size() / 16 {
            sleep(CHECK_INTERVAL).await;
            self.close_excess();
        }
    }
}
