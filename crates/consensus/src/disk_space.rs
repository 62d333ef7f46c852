//! The space that the log leaves on its disk.
//!
//! A voter must apply what it has appended, and exits if it cannot. So a follower takes entries only if its disk has room to
//! store and to apply them. Otherwise it ends the leader's connection as if it were away, and falls behind. It still answers
//! heartbeats and votes, and the leader keeps offering the entries.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft::EntryPayload;
use parking_lot::Mutex;
use tidemark_host::{DiskPath, Space};

use crate::Consensus;
use crate::types::CellEntry;

/// A follower looks at its disk again after entries that take this much.
const LOOK_EVERY_BYTES: u64 = 512 << 10;
/// What an entry takes besides its command.
const ENTRY_BYTES: u64 = 128;

/// What a follower remembers between two looks at its disk.
#[derive(Debug)]
pub(crate) struct SpaceGuard {
    directory: DiskPath,
    /// The bytes that entries may take before the next look.
    credit: AtomicU64,
    /// The end of the log, if the last look led to a refusal.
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

    pub(crate) fn look(&self) -> Space {
        // A disk that is broken shows that at the next write.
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
        inner.space.look().after(owed)
    }

    /// Returns the space that is left now.
    pub fn present_disk_space(&self) -> Space {
        self.inner.space.look()
    }

    /// Returns the space that a leader may count on. A follower that has refused entries has none until its log moves on: it cannot
    /// store a small write before them, or before the leader's state that replaces them.
    pub fn disk_space_for_leader(&self) -> Space {
        let (space, log_end) = (self.disk_space(), self.log_end());
        if *self.inner.space.refused_at.lock() == Some(log_end) {
            return space.after(u64::MAX);
        }
        // The history may write its queue before the leader's next entries arrive. It leaves the margin free.
        let queued = self.inner.budget.history_queue_bytes.used() as u64;
        space.after(queued.min(space.for_growth()))
    }

    fn log_end(&self) -> u64 {
        self.inner.metrics().last_log_index.unwrap_or(0)
    }

    /// Whether this follower can store and apply these entries.
    pub(crate) fn has_room_for(&self, entries: &[CellEntry]) -> bool {
        let guard = &self.inner.space;
        let (mut own, mut later) = (0, 0);
        // A new leader sends entries again until it has found where the logs agree. Those take no further room.
        let is_held = |entry: &&CellEntry| self.inner.log.has(&entry.log_id);
        for entry in entries.iter().skip_while(is_held) {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                own += ENTRY_BYTES + 2 * proposal.bytes() as u64;
                later = later.max(proposal.later_disk_bytes());
            }
        }
        // A new leader's first entry must pass. After a restart, only its commit shows that earlier ones are applied already.
        if own == 0 {
            return true;
        }
        let fits = |credit: u64| (credit >= own + later).then(|| credit - own);
        if guard.credit.fetch_update(Relaxed, Relaxed, fits).is_ok() {
            return true;
        }
        let room = self.disk_space().for_log();
        let left = fits(room);
        let credit = left.map_or(0, |left| left.min(LOOK_EVERY_BYTES));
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
