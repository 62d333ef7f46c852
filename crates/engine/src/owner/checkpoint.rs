//! A checkpoint copies applied pages from the WAL to the database file, and makes them durable there.

use std::io;

use fail::fail_point;
use tidemark_host::{Metadata, is_disk_broken};
use tidemark_protocol::{PAGE_SIZE, Position};

use super::Owner;
use super::copier::copy_frames;
use crate::error::EngineError;
use crate::ffi::sleep_a_millisecond;
use crate::state::wal_readers::WalReaders;

/// A checkpoint leaves this much of the disk free.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// How hard a checkpoint tries. Reads continue in every mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointMode {
    /// Copies as many frames as possible without waiting for readers.
    Passive,
    /// Copy everything and wait (`checkpoint_wait`) until no reader uses the WAL, so that the next
    /// transaction starts it over.
    Restart,
    /// As `Restart`, and cut the WAL file to zero bytes.
    Truncate,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointReport {
    pub wal_frames: u32,
    /// How many of the WAL's frames are now in the database file.
    pub backfilled: u32,
    /// Whether the checkpoint did less than its mode asks for, for example because of readers.
    pub busy: bool,
    /// The position that is now durable in the database file; `None` when it was not complete.
    pub durable: Option<Position>,
}

impl Owner {
    /// Copies applied pages from the WAL to the database file and syncs it. Pending transactions and an interactive one are not
    /// in the WAL, and stay as they are. It does nothing while a copier runs, while the content is unidentified, or if the disk has no room.
    pub fn checkpoint(&mut self, mode: CheckpointMode) -> Result<CheckpointReport, EngineError> {
        self.check_poison()?;
        self.write_dirty_pages()?;
        if self.has_copier || !self.may_checkpoint() {
            return Ok(CheckpointReport {
                wal_frames: self.wal_frames(),
                backfilled: self.shared.wal().copied,
                busy: true,
                durable: None,
            });
        }
        let header = self.hash_file.before_checkpoint(self.wal_key);
        if let Err(error) = header.and_then(|header| header.sync()) {
            return Err(self.poison(error));
        }
        fail_point!("engine-before-checkpoint");
        let waits = mode != CheckpointMode::Passive;
        let mut pauses_left = if waits {
            self.shared.options.checkpoint_wait.as_millis()
        } else {
            0
        };
        self.wait_for_readers(&mut pauses_left, |wal| {
            wal.last_to_copy() == wal.end.key.frames()
        });
        let complete = copy_frames(&self.shared).map_err(|error| self.copy_failed(error))?;
        let busy = waits && !self.wait_for_readers(&mut pauses_left, WalReaders::may_start_over);
        if mode == CheckpointMode::Truncate && !busy {
            self.wal_key = self.shared.wal().try_start_over().key;
            self.shared
                .files
                .truncate_wal()
                .map_err(|error| self.poison(error))?;
            // No reader needs the older hashes any more.
            self.shared.known.forget_before(self.shared.known.version());
            self.update_memory();
        }
        fail_point!("engine-after-checkpoint");
        if complete {
            self.store_hashes();
        }
        let durable = self.applied_position.filter(|_| complete);
        if let Some(durable) = durable
            && let Err(error) = self.journal.rewrite(durable)
        {
            return Err(self.poison(error));
        }
        fail_point!("engine-after-rewrite");
        Ok(CheckpointReport {
            wal_frames: self.wal_frames(),
            backfilled: self.shared.wal().copied,
            busy,
            durable,
        })
    }

    /// Waits for at most `pauses_left` milliseconds until `is_ready`, and returns whether it is.
    fn wait_for_readers(
        &self,
        pauses_left: &mut u128,
        is_ready: impl Fn(&WalReaders) -> bool,
    ) -> bool {
        while !is_ready(&self.shared.wal()) {
            if *pauses_left == 0 {
                return false;
            }
            *pauses_left -= 1;
            sleep_a_millisecond();
        }
        true
    }

    /// Whether a checkpoint may run. It needs disk space, and a known position: a half-replayed file may not open again.
    pub(super) fn may_checkpoint(&self) -> bool {
        self.applied_position.is_some() && self.preallocate_growth()
    }

    /// Preallocates the database file's growth, because a failed checkpoint leaves the file between two states. Returns false if the
    /// disk lacks the space; the pages then stay in the WAL.
    fn preallocate_growth(&self) -> bool {
        let take = || -> io::Result<bool> {
            let wanted = u64::from(self.shared.known.read().newest.page_count()) * PAGE_SIZE as u64;
            let file = self.shared.files.main.handle()?;
            let Metadata {
                size, allocated, ..
            } = file.metadata()?;
            let growth = wanted.saturating_sub(size.max(allocated));
            if growth == 0 {
                return Ok(true);
            }
            if self.shared.path.space()?.free < growth + FREE_BYTES_MIN {
                return Ok(false);
            }
            // Allocate now, or concurrent checkpoints of other databases could use up the free space.
            file.try_allocate(wanted).map(|_| true)
        };
        // Proceed if the disk is failing: the checkpoint hits the same error, and reports it.
        take().unwrap_or_else(|error| is_disk_broken(&error))
    }

    /// Updates the hash file. Call this when the database file has all WAL frames and is synced.
    pub(super) fn store_hashes(&mut self) {
        if self.applied_position.is_some() && !self.shared.is_damaged() {
            self.hash_file
                .after_checkpoint(&self.shared.known, self.written);
        }
    }
}
