//! An idle copy closes its files, and opens them for the next read or transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_engine::{CheckpointMode, EngineError};

use super::files::OpenFailure;
use super::{AfterRelease, Applier, Phase};
use crate::copy::DatabaseCopy;

impl Applier {
    /// Closes the files unless they are in use.
    pub(super) fn on_sleep(&mut self, copy: &Arc<DatabaseCopy>) {
        let Some((owner, database)) = &mut self.files else {
            return;
        };
        if database.damage().is_some() {
            return self.on_verify(copy);
        }
        let quiet = matches!(self.phase, Phase::Idle | Phase::Following);
        // Do not close during a read, which would block all other work until it ends. With no reader, only we and `copy` hold a reference.
        let is_read = || copy.peek().is_some_and(|open| Arc::strong_count(&open) > 2);
        if !quiet
            || is_read()
            || self.damaged.is_some()
            || copy.used_at() == self.resources.idle_ticks.load(Ordering::Relaxed)
        {
            return;
        }
        // Empty the WAL first, or the next open would have to recover it.
        if owner.wal_frames() > 0 {
            match owner.checkpoint(CheckpointMode::Truncate) {
                Ok(report) if report.durable.is_some() => self.frames_checkpointed = 0,
                // A reader keeps the WAL from being emptied. A later tick tries again.
                Ok(_) => return,
                Err(EngineError::Damaged { .. }) => return self.on_verify(copy),
                Err(error) => return self.on_storage_error(copy, error),
            }
        }
        // A read may have begun during the checkpoint.
        if is_read() {
            return;
        }
        let following = matches!(self.phase, Phase::Following);
        let position = owner.position();
        copy.cache_size();
        self.release(copy, AfterRelease::Sleep { following }, Duration::ZERO);
        self.asleep = position;
    }

    /// Reopens the files if they were closed as idle. Returns false if they changed or failed; their repair has then begun.
    pub(super) fn wake(&mut self, copy: &Arc<DatabaseCopy>) -> bool {
        let Some(position) = self.asleep.take() else {
            return true;
        };
        self.resources.metrics.wakes.inc();
        match self.open(copy) {
            Ok(Some(opened)) if opened == position => {
                self.publish_phase(copy);
                true
            }
            Ok(_) | Err(OpenFailure::Damaged(_)) => {
                tracing::error!(db = %self.id, %position, "the files of a closed database changed");
                self.resources.metrics.resync("damaged");
                self.set_damaged(copy, "its files changed while they were closed");
                self.request_resync(copy);
                false
            }
            Err(OpenFailure::Storage(reason)) => {
                self.on_storage_error(copy, reason);
                false
            }
        }
    }
}
