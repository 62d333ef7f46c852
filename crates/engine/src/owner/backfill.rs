//! Starts and finishes background checkpoints: see [`crate::owner::copier`].

use super::Owner;
use crate::error::EngineError;
use crate::ffi::WalKey;
use crate::owner::copier::{Copier, CopyResult};

/// How much of the WAL the database file has.
#[derive(Debug)]
pub(super) struct BackfillState {
    /// An upper bound on the frames of this generation of the WAL that the database file has.
    pub(super) copied: u32,
    /// The end of the WAL when the running background checkpoint began.
    began: Option<WalKey>,
}

impl BackfillState {
    /// The state after opening. How many frames were checkpointed is unknown, so the upper bound is all of them.
    pub(super) fn after(key: WalKey) -> Self {
        Self {
            copied: key.frames(),
            began: None,
        }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.began.is_some()
    }
}

impl Owner {
    /// Frames of the WAL that the database file lacks.
    pub fn frames_to_copy(&self) -> u32 {
        self.wal_frames().saturating_sub(self.backfill.copied)
    }

    /// Returns a copier to run on another thread, unless no frame is left to copy or a checkpoint would do nothing. Pass the result of
    /// [`Copier::run`] to [`Owner::copied`]. Until then a checkpoint does nothing and reports `busy`.
    pub fn copier(&mut self) -> Option<Copier> {
        let is_free = self.poison.is_none() && !self.backfill.is_under_way();
        if !is_free || self.frames_to_copy() == 0 || !self.may_checkpoint() {
            return None;
        }
        // Ignore a failure: the owner's own checkpoint retries this, and reports it.
        let hashes = self.hash_file.before_checkpoint(self.wal_key).ok()?;
        self.backfill.began = Some(self.wal_key);
        Some(Copier::new(self.shared.clone(), hashes))
    }

    /// Records a background checkpoint's result. Returns false if it could not start, or readers kept it from copying all frames.
    pub fn copied(&mut self, copied: CopyResult) -> Result<bool, EngineError> {
        let began = self.backfill.began.take();
        let counts = match copied.0 {
            Ok(counts) => counts,
            // No need to poison the owner: no write failed, and the copier stopped before the damaged page.
            Err(error @ EngineError::Damaged { .. }) => return Err(error),
            Err(error) => return Err(self.poison(error)),
        };
        if began.is_some_and(|began| !began.is_within(self.wal_key)) {
            // Every frame was copied and the WAL has started over, which has reset the count.
            return Ok(true);
        }
        let Some(counts) = counts else {
            return Ok(false);
        };
        self.backfill.copied = counts.copied;
        if self.frames_to_copy() == 0 {
            // Store the hashes now, because the next write restarts the WAL even without a checkpoint.
            self.store_hashes();
        }
        Ok(counts.copied == counts.frames)
    }
}
