//! A checkpoint copies applied pages from the WAL to the database file, and makes them durable there.

use std::io;

use fail::fail_point;
use tidemark_host::{Metadata, Mode, is_disk_broken};
use tidemark_protocol::{PAGE_SIZE, Position};

use super::Owner;
use crate::error::EngineError;
use crate::ffi::{Code, VirtualWal};
use crate::sql::engine_error;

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
    /// Copies applied pages from the WAL to the database file and syncs it. Pending transactions are not in the WAL and stay
    /// where they are. It does nothing while a copier runs, while the content is unidentified, or if the disk has no room.
    pub fn checkpoint(&mut self, mode: CheckpointMode) -> Result<CheckpointReport, EngineError> {
        self.check_poison()?;
        self.roll_back_open()?;
        self.write_dirty_pages()?;
        if self.backfill.is_under_way() || !self.may_checkpoint() {
            return Ok(CheckpointReport {
                wal_frames: self.wal_frames(),
                backfilled: self.backfill.copied,
                busy: true,
                durable: None,
            });
        }
        self.connect()?;
        let header = self.hash_file.before_checkpoint(self.wal_key);
        if let Err(error) = header.and_then(|header| header.sync()) {
            return Err(self.poison(error));
        }
        fail_point!("engine-before-checkpoint");
        let mode = match mode {
            CheckpointMode::Passive => tidemark_libsql::SQLITE_CHECKPOINT_PASSIVE,
            CheckpointMode::Restart => tidemark_libsql::SQLITE_CHECKPOINT_RESTART,
            CheckpointMode::Truncate => tidemark_libsql::SQLITE_CHECKPOINT_TRUNCATE,
        };
        // A truncating checkpoint changes the WAL's salt. The guard covers the time until the new salt's position is published.
        let changing_wal = self.shared.begin_wal_change();
        let done = self.sql.connection().checkpoint(mode);
        let key = match self.lock()?.inner() {
            Ok(inner) => inner.key(),
            Err(_) => return Err(self.shared.poisoned_error("the connection has no WAL")),
        };
        let pages = self.shared.known.read().newest.page_count();
        self.shared.record(key, self.applied_position, pages);
        drop(changing_wal);
        let (busy, counts) = match done {
            Ok(done) => done,
            Err(code) => {
                if code.0 == Code::DAMAGED
                    && let Some(damage) = self.shared.known.error()
                {
                    // No write failed. The checkpoint stopped before the damaged page, and the WAL is still valid.
                    return Err(damage);
                }
                let error = engine_error(self.sql.connection(), code, "checkpoint");
                return Err(self.poison(error));
            }
        };
        fail_point!("engine-after-checkpoint");
        if !self.wal_key.is_within(key) {
            // The WAL was truncated, so no reader needs the older hashes.
            self.shared.known.forget_before(self.shared.known.version());
        }
        self.wal_key = key;
        self.update_memory();
        let frames = u32::try_from(counts.frames).ok();
        let backfilled = u32::try_from(counts.backfilled).ok();
        self.backfill.copied = backfilled.unwrap_or(self.backfill.copied);
        let complete = frames.is_some() && frames == backfilled;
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
            wal_frames: frames.unwrap_or(0),
            backfilled: backfilled.unwrap_or(0),
            busy,
            durable,
        })
    }

    /// Whether a checkpoint may run. It needs disk space, and a known position: SQLite may reject a half-replayed file.
    pub(super) fn may_checkpoint(&self) -> bool {
        self.applied_position.is_some() && self.preallocate_growth()
    }

    /// Preallocates the database file's growth, because a failed checkpoint leaves the file between two states. Returns false if the
    /// disk lacks the space; the pages then stay in the WAL.
    fn preallocate_growth(&self) -> bool {
        let take = || -> io::Result<bool> {
            let wanted = u64::from(self.shared.known.read().newest.page_count()) * PAGE_SIZE as u64;
            let file = self.shared.files.main_file(Mode::WRITE)?.handle()?;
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
