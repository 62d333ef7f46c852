//! Keeps the log from filling the disk.
//!
//! A voter must apply what it has appended, and exits if it cannot. So a follower accepts entries only if it has the space to store
//! and to apply them. Otherwise it closes the leader's connection, and falls behind. It still answers heartbeats and votes, and the
//! leader keeps resending the entries.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft::EntryPayload;
use parking_lot::Mutex;
use tidemark_host::{DiskPath, Space};

use crate::Consensus;
use crate::types::CellEntry;

/// A follower checks its free space again after accepting this many bytes.
const CHECK_EVERY_BYTES: u64 = 512 << 10;
/// The disk overhead of an entry, besides its command.
const ENTRY_OVERHEAD: u64 = 128;

/// A follower's state between two checks of its free disk space.
#[derive(Debug)]
pub(crate) struct SpaceGuard {
    directory: DiskPath,
    /// The bytes that entries may use before free space is checked again.
    credit: AtomicU64,
    /// The last log index at the time of the last check, if that check refused entries.
    refused_at: Mutex<Option<u64>>,
}

impl SpaceGuard {
    pub(crate) fn new(directory: DiskPath) -> Self {
        Self {
            directory,
            credit: AtomicU64::new(0),
            refused_at: Mutex::default(),
        }
    }

    pub(crate) fn measure(&self) -> Space {
        // Ignore the error: a broken disk also fails the next write.
        self.directory.space().unwrap_or(Space::UNKNOWN)
    }
}

impl Consensus {
    /// Returns the space that is left once all entries of the log are written and applied.
    pub fn disk_space(&self) -> Space {
        let (inner, budget) = (&*self.inner, &self.inner.budget);
        let next = inner.metrics().last_applied.map_or(0, |it| it.index + 1);
        let in_memory = budget.committed_bytes.used() + budget.dirty_page_bytes.used();
        let owed = inner.log.unflushed_bytes() + inner.log.bytes_from(next) + in_memory as u64;
        inner.space.measure().after(owed)
    }

    /// Returns the space that is left now.
    pub fn present_disk_space(&self) -> Space {
        self.inner.space.measure()
    }

    /// Returns the free disk space to report to the leader. After refusing entries for lack of space, a follower reports zero until
    /// its log advances, because it cannot accept even a small write before those entries.
    pub fn disk_space_for_leader(&self) -> Space {
        let (space, log_end) = (self.disk_space(), self.log_end());
        if *self.inner.space.refused_at.lock() == Some(log_end) {
            return space.after(u64::MAX);
        }
        // Subtract the bytes queued for the history, which may be written first. The history never uses the safety margin.
        let queued = self.inner.budget.history_queue_bytes.used() as u64;
        space.after(queued.min(space.free_for_growth()))
    }

    fn log_end(&self) -> u64 {
        self.inner.metrics().last_log_index.unwrap_or(0)
    }

    /// Whether this follower can store and apply these entries.
    pub(crate) fn has_room_for(&self, entries: &[CellEntry]) -> bool {
        let guard = &self.inner.space;
        let (mut own, mut later) = (0, 0);
        // A new leader resends entries until it finds where the logs agree. Entries already stored need no more space.
        let is_held = |entry: &&CellEntry| self.inner.log.has(&entry.log_id);
        for entry in entries.iter().skip_while(is_held) {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                own += ENTRY_OVERHEAD + 2 * proposal.bytes() as u64;
                later = later.max(proposal.remaining_disk_bytes());
            }
        }
        // Always accept entries without commands. A restarted voter needs a new leader's blank entry to find the commit index.
        if own == 0 {
            return true;
        }
        let fits = |credit: u64| (credit >= own + later).then(|| credit - own);
        if guard.credit.try_update(Relaxed, Relaxed, fits).is_ok() {
            return true;
        }
        let room = self.disk_space().free_for_log();
        let left = fits(room);
        let credit = left.map_or(0, |left| left.min(CHECK_EVERY_BYTES));
        guard.credit.store(credit, Relaxed);
        let refused_at = left.is_none().then(|| self.log_end());
        let has_refused = std::mem::replace(&mut *guard.refused_at.lock(), refused_at).is_some();
        match (has_refused, left) {
            (false, None) => tracing::error!(
                room,
                needed = own + later,
                "the disk is full, so this voter falls behind until there is room"
            ),
            (true, Some(_)) => tracing::info!("the disk has room again, and this voter catches up"),
            (false, Some(_)) | (true, None) => {}
        }
        left.is_some()
    }
}
