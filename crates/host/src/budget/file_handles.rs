//! Counts the file handles of a node, because a voter exits if it cannot open a file.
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

use std::time::Duration;

use tokio::time::sleep;

use super::{Holder, Pool, Reservation};
use crate::Deadline;

/// An eighth of the limit is not counted, up to this many.
const UNCOUNTED_MAX: usize = 1024;
/// The files of a database with its owner and one reader.
const FILES_OF_REQUEST: usize = 5;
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
}

impl FileHandles {
    pub(super) fn new(limit: usize) -> Self {
        let counted = || Pool::new(limit - UNCOUNTED_MAX.min(limit / 8));
        Self {
            limit,
            databases: counted(),
            connections: counted(),
            opening: counted(),
        }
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
        self.databases
            .size()
            .saturating_sub(self.connections.used())
            / 2
    }

    /// Whether even a committed transaction must not leave one more database open.
    pub fn are_short_for_commits(&self) -> bool {
        self.databases.used() / 7 > self.share_of_databases() / 4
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
        let wanted = self.databases.used() + self.opening.used();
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

    /// Reserves even the last handles, for a request that cannot wait any longer. Returns `None` if none are left.
    pub fn try_reserve_last(&self, holder: Holder) -> Option<Reservation> {
        let reserved = self.opening.reserve_anyway(holder, FILES_OF_REQUEST);
        (self.left() > 0).then_some(reserved)
    }
}
