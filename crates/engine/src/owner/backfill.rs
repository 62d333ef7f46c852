//! What the owner knows of copying beside it: see [`crate::backfill`].

use super::Owner;
use crate::backfill::{Copied, Copier};
use crate::error::EngineError;
use crate::ffi::WalKey;

/// How much of the WAL the database file has.
#[derive(Debug)]
pub(super) struct BackfillState {
    /// Frames of the WAL's generation that it has, or more than that.
    pub(super) copied: u32,
    /// Where the WAL was when a copier began that has not ended.
    began: Option<WalKey>,
}

impl BackfillState {
    /// Nobody knows what was copied before, so all of it may have been.
    pub(super) fn after(key: WalKey) -> Self {
        Self {
            copied: key.frames(),
            began: None,
        }
    }

    /// Whether a copier is at work.
    pub(super) fn is_under_way(&self) -> bool {
        self.began.is_some()
    }
}

impl Owner {
    /// Frames of the WAL that the database file lacks.
    pub fn frames_to_copy(&self) -> u32 {
        self.wal_frames().saturating_sub(self.copying.copied)
    }

    /// Somebody to copy them on another thread. Hand what [`Copier::run`] gives to [`Owner::copied`]: until then a checkpoint
    /// does nothing and says `busy`. `None`: the database file has all of them, or one is at work.
    pub fn copier(&mut self) -> Option<Copier> {
        let is_free = self.poison.is_none() && !self.copying.is_under_way();
        (is_free && self.frames_to_copy() > 0).then(|| {
            self.copying.began = Some(self.wal_key);
            Copier::new(self.shared.clone())
        })
    }

    /// A copier has ended. Whether it copied all that there was: readers may need the database file as it is, or it could not
    /// begin.
    pub fn copied(&mut self, copied: Copied) -> Result<bool, EngineError> {
        let began = self.copying.began.take();
        let counts = match copied.0 {
            Ok(counts) => counts,
            // No write failed: the copier stopped before the page.
            Err(error @ EngineError::Damaged { .. }) => return Err(error),
            Err(error) => return Err(self.poison(error)),
        };
        if began.is_some_and(|began| !began.is_within(self.wal_key)) {
            // With all of it copied the WAL has started over, and what is copied was counted anew.
            return Ok(true);
        }
        let Some(counts) = counts else {
            return Ok(false);
        };
        self.copying.copied = counts.copied;
        Ok(counts.copied == counts.frames)
    }
}
