//! Runs the long part of a checkpoint on another thread.
//!
//! A checkpoint syncs the WAL, copies its pages to the database file and syncs that. For some megabytes this takes tens to hundreds
//! of milliseconds, which would block the owner. So a [`Copier`] does it first, on its own thread. [`Owner::checkpoint`] then copies only
//! what was written meanwhile.
//!
//! # What is on disk when
//!
//! 1. The copier syncs the WAL up to the last frame that it had at the start. A torn copy of these pages can now be repeated.
//! 2. It compares each page with its known hash and writes it to the database file, unless a reader's snapshot needs the old
//!    one.
//! 3. It syncs the database file.
//!
//! The frames stay in the WAL, which recovery uses after a crash. Only the owner's own checkpoint advances [`Owner::durable`]
//! and rewrites the journal. Little is left to copy by then.
//!
//! The WAL starts over only when it is fully copied. A copier begins only while a frame is left to copy, and no other checkpoint runs
//! until it ends. So the WAL cannot start over before the copier has synced its last page.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use fail::fail_point;

use super::Owner;
use crate::error::EngineError;
use crate::files::hash_file::UnsyncedHeader;
use crate::state::shared::Shared;

/// A background checkpoint: copies WAL frames to the database file while the owner keeps writing.
#[derive(Debug)]
pub struct Copier {
    shared: Arc<Shared>,
    hashes: UnsyncedHeader,
}

/// The result of a copier, for [`Owner::copied`].
#[derive(Debug)]
pub struct CopyResult(Result<bool, EngineError>);

impl Copier {
    /// Copies the frames, and blocks until the disk has them.
    pub fn run(self) -> CopyResult {
        let copied = catch_unwind(AssertUnwindSafe(|| {
            self.hashes.sync()?;
            fail_point!("engine-before-copy");
            let is_whole = copy_frames(&self.shared)?;
            fail_point!("engine-after-copy");
            Ok(is_whole)
        }));
        CopyResult(
            copied.unwrap_or_else(|_| Err(self.shared.poisoned_error("a panic beside the owner"))),
        )
    }
}

/// Copies as many frames as the readers allow. Returns whether those were all that the WAL had at the start.
pub(super) fn copy_frames(shared: &Shared) -> Result<bool, EngineError> {
    let wal = shared.wal();
    let (end, copied, last) = (wal.end, wal.copied, wal.last_to_copy());
    drop(wal);
    let is_whole = last == end.key.frames();
    if last > copied {
        let mut frames = shared.files.newest_frames(copied + 1..=last);
        frames.retain(|page, _| page.0 <= end.pages);
        let pages_after = is_whole.then_some(end.pages);
        shared.files.copy(&frames, pages_after, |page, image| {
            shared.known.check_copied(page, image)
        })?;
        shared.wal().copied = last;
    }
    Ok(is_whole)
}

impl Owner {
    /// Frames of the WAL that the database file lacks.
    pub fn frames_to_copy(&self) -> u32 {
        let wal = self.shared.wal();
        wal.end.key.frames() - wal.copied
    }

    /// Returns a copier to run on another thread, unless no frame is left to copy or a checkpoint would do nothing. Pass the result of
    /// [`Copier::run`] to [`Owner::copied`]. Until then a checkpoint does nothing and reports `busy`.
    pub fn copier(&mut self) -> Option<Copier> {
        let is_free = self.poison.is_none() && !self.has_copier;
        if !is_free || self.frames_to_copy() == 0 || !self.may_checkpoint() {
            return None;
        }
        // Ignore a failure: the owner's own checkpoint retries this, and reports it.
        let hashes = self.hash_file.before_checkpoint(self.wal_key).ok()?;
        self.has_copier = true;
        let shared = Arc::clone(&self.shared);
        Some(Copier { shared, hashes })
    }

    /// Records a background checkpoint's result. Returns false if readers kept it from copying all frames.
    pub fn copied(&mut self, copied: CopyResult) -> Result<bool, EngineError> {
        self.has_copier = false;
        let is_whole = copied.0.map_err(|error| self.copy_failed(error))?;
        if self.poison.is_none() && self.frames_to_copy() == 0 {
            // Store the hashes now, because the next write restarts the WAL even without a checkpoint.
            self.store_hashes();
        }
        Ok(is_whole)
    }

    /// Poisons the owner, unless the copy only stopped before a damaged page. No write has failed then, and the WAL is still valid.
    pub(super) fn copy_failed(&mut self, error: EngineError) -> EngineError {
        match matches!(error, EngineError::Damaged { .. }) {
            true => error,
            false => self.poison(error),
        }
    }
}
