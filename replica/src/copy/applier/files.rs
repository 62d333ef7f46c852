//! The files of a copy: opened, closed once the reads of them have ended, checkpointed, deleted.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{
    CheckpointMode, Database, EngineError, OpenError, Opened, claimed_position, is_open,
};
use tidemark_host::{if_exists, poll_until};
use tidemark_protocol::{LocalId, PAGE_SIZE, Position, with_causes};
use tokio::sync::oneshot;

use super::{AfterRelease, Applier, CHECKPOINT_FRAMES, Phase, RESTART_FRAMES, WAL_BYTES_MAX};
use crate::copy::{Command, DatabaseCopy};
use crate::copy_status::Condition;

/// How long to wait for listeners to close the files. Files still open after that cause a storage failure, which is retried.
const LISTENERS_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason for not reading a copy whose files differ from what was written.
const CHANGED: &str = "pages changed on disk";

pub(super) enum OpenFailure {
    /// The content is not usable: resynchronise.
    Damaged(String),
    /// An I/O or system error: retry later.
    Storage(String),
}

impl Applier {
    /// Reports the copy's position to the source. Opens the files only if they do not record it.
    pub(super) fn on_begin(&mut self, copy: &Arc<DatabaseCopy>) {
        fail::fail_point!("replica::before_begin");
        let claimed = (self.id != LocalId::CATALOGUE)
            .then(|| claimed_position(&copy.directory(), self.id))
            .flatten();
        // Opening the files reads the restrictions again, and reports the failure.
        let Some(position) = claimed.filter(|_| copy.restricted.load(&copy.directory()).is_ok())
        else {
            return self.on_open(copy);
        };
        // Leave the files closed. Opening them later verifies the claimed position before anything is read.
        self.asleep = Some(position);
        self.publish(copy, Condition::Detached);
        self.follow(copy);
    }

    /// Opens the files and reports their position to the source.
    pub(super) fn on_open(&mut self, copy: &Arc<DatabaseCopy>) {
        let failed_before = std::mem::take(&mut self.failed);
        if !self.reopen(copy) {
            return;
        }
        if failed_before {
            // Request a resync, so that transactions still in flight from the old subscription are not mistaken for new ones.
            self.request_resync(copy);
        } else {
            self.follow(copy);
        }
    }

    /// Opens the files, or records that they are damaged. Returns false if the storage failed.
    pub(super) fn reopen(&mut self, copy: &Arc<DatabaseCopy>) -> bool {
        self.phase = Phase::Idle;
        match self.open(copy) {
            Ok(Some(position)) => {
                // The position may be older than before, because a failed install may have deleted the WAL.
                let condition = match self.outbox {
                    // The caller subscribes next, and then publishes the new condition.
                    Some(_) => Condition::Opening,
                    None => Condition::Detached,
                };
                copy.publish(Some(position), condition);
            }
            Ok(None) => {
                tracing::warn!(db = %self.id, "the content of a database is at no known position");
                self.set_damaged(copy, "its content is at no known position");
            }
            Err(OpenFailure::Damaged(reason)) => {
                tracing::warn!(db = %self.id, reason, "a database cannot be opened");
                self.set_damaged(copy, &reason);
            }
            Err(OpenFailure::Storage(reason)) => {
                self.on_storage_error(copy, reason);
                return false;
            }
        }
        true
    }

    pub(super) fn open(
        &mut self,
        copy: &Arc<DatabaseCopy>,
    ) -> Result<Option<Position>, OpenFailure> {
        let directory = copy.directory();
        let restricted = copy.restricted.load(&directory);
        restricted.map_err(|error| OpenFailure::Storage(error.to_string()))?;
        let opened = Database::open(&directory, self.id, &self.resources.options);
        let Opened { database, owner } = opened.map_err(|error| {
            let reason = with_causes(&error);
            if matches!(error, OpenError::NotADatabase { .. }) {
                OpenFailure::Damaged(reason)
            } else {
                OpenFailure::Storage(reason)
            }
        })?;
        let position = owner.position();
        if position.is_none() {
            // The content is at no known position. Close the database: the resync reads its file as raw pages.
            drop(database);
            owner.close();
            return Ok(None);
        }
        self.damaged = None;
        self.frames_checkpointed = 0;
        self.released = Some(copy.fill(Arc::clone(&database)));
        database.set_listeners(&self.resources.listeners);
        self.files = Some((owner, database));
        Ok(position)
    }

    /// Closes the files, and runs `after` once all reads in flight have finished or timed out and `pause` has passed.
    pub(super) fn release(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        after: AfterRelease,
        pause: Duration,
    ) {
        copy.publish(self.readable_position(), Condition::Opening);
        copy.empty();
        self.paused = None;
        if let Some((owner, database)) = self.files.take() {
            drop(database);
            owner.close();
        }
        self.frames_checkpointed = 0;
        self.phase = Phase::Releasing(after);
        let released = self.released.take();
        if released.is_none() && pause.is_zero() {
            copy.send(Command::Released);
            return;
        }
        let copy = Arc::clone(copy);
        self.resources.runtime.spawn(async move {
            if let Some(mut released) = released {
                while released.recv().await.is_some() {}
                // A listener may still read the old pages of a large transaction.
                poll_until(LISTENERS_TIMEOUT, || !is_open(&copy.directory())).await;
            }
            tokio::time::sleep(pause).await;
            copy.send(Command::Released);
        });
    }

    pub(super) fn on_released(&mut self, copy: &Arc<DatabaseCopy>) {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Releasing(AfterRelease::Install(file)) => self.install(copy, file),
            Phase::Releasing(AfterRelease::Open) => self.on_open(copy),
            Phase::Releasing(AfterRelease::Sleep { following }) => {
                self.phase = if following {
                    Phase::Following
                } else {
                    Phase::Idle
                };
                self.resources.metrics.sleeps.inc();
                self.publish_phase(copy);
            }
            Phase::Releasing(AfterRelease::Delete) => self.delete_files(copy),
            Phase::Releasing(AfterRelease::Close(done)) => {
                copy.publish(None, Condition::Closed);
                self.ended = true;
                let _ = done.send(()); // the caller may have stopped waiting
            }
            phase @ (Phase::Idle | Phase::Following | Phase::ImageRequested | Phase::Resync(_)) => {
                self.phase = phase;
            }
        }
    }

    /// Handles a storage error: closes the files, and reopens them after a backoff. The position is then read from the files.
    pub(super) fn on_storage_error(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        error: impl Into<Box<dyn Error + Send + Sync>>,
    ) {
        let error = with_causes(&*error.into());
        tracing::error!(db = %self.id, error, "the files of a database failed");
        self.resources.metrics.storage_failures.inc();
        if let Some(outbox) = &self.outbox {
            copy.unfollow(outbox);
        }
        self.failed = true;
        let pause = self.backoff.pause();
        self.release(copy, AfterRelease::Open, pause);
        copy.publish(None, Condition::Damaged(error.into()));
    }

    pub(super) fn checkpoint_if_due(&mut self, copy: &Arc<DatabaseCopy>) {
        let Some((owner, _)) = &mut self.files else {
            return;
        };
        let frames = owner.wal_frames();
        if frames < self.frames_checkpointed {
            self.frames_checkpointed = 0; // the WAL started over
        }
        let large = u64::from(frames) * PAGE_SIZE as u64 > WAL_BYTES_MAX;
        let (mode, every) = if large {
            (CheckpointMode::Restart, RESTART_FRAMES)
        } else {
            (CheckpointMode::Passive, CHECKPOINT_FRAMES)
        };
        if frames - self.frames_checkpointed < every {
            return;
        }
        match owner.checkpoint(mode) {
            Ok(_) => self.frames_checkpointed = frames,
            Err(EngineError::Damaged { .. }) => self.on_verify(copy),
            Err(error) => self.on_storage_error(copy, error),
        }
    }

    /// Checks every page, because a read failed in a way that intact content does not explain.
    pub(super) fn on_verify(&mut self, copy: &Arc<DatabaseCopy>) {
        let Some((_, database)) = &self.files else {
            return;
        };
        if database.damage().is_some() {
            return self.on_damaged_page(copy);
        }
        if !matches!(self.phase, Phase::Idle | Phase::Following) || self.damaged.is_some() {
            return;
        }
        let intact = database
            .snapshot()
            .and_then(|mut snapshot| Ok(snapshot.checksum()? == snapshot.position().checksum));
        match intact {
            Ok(true) => {}
            Ok(false) | Err(EngineError::Damaged { .. }) => self.on_corrupt_pages(copy),
            Err(error) => self.on_storage_error(copy, error),
        }
    }

    fn on_damaged_page(&mut self, copy: &Arc<DatabaseCopy>) {
        if self.damaged.is_some() {
            return; // it is known
        }
        match self.phase {
            Phase::Idle | Phase::Following => self.on_corrupt_pages(copy),
            // A resync is under way. Marking the damage makes it build a new file, and check the hash of every page that it reuses.
            Phase::ImageRequested | Phase::Resync(_) => self.set_damaged(copy, CHANGED),
            Phase::Releasing(_) => {}
        }
    }

    pub(super) fn on_corrupt_pages(&mut self, copy: &Arc<DatabaseCopy>) {
        tracing::error!(db = %self.id, "pages of a database changed on disk");
        self.resources.metrics.resync("damaged");
        self.set_damaged(copy, CHANGED);
        self.request_resync(copy);
    }

    pub(super) fn on_delete(&mut self, copy: &Arc<DatabaseCopy>) {
        if let Some(outbox) = self.outbox.take() {
            copy.unfollow(&outbox);
        }
        self.release(copy, AfterRelease::Delete, Duration::ZERO);
        copy.publish(None, Condition::Dropped);
    }

    pub(super) fn delete_files(&mut self, copy: &Arc<DatabaseCopy>) {
        self.ended = true;
        // The directory is renamed first, so that a crash cannot leave half a copy.
        let deleted = copy.directory().with_extension("deleted");
        let rest =
            if_exists(deleted.remove_dir_all()).and_then(|_| copy.directory().rename(&deleted));
        match rest.and_then(|()| deleted.remove_dir_all()) {
            Ok(()) => tracing::info!(db = %self.id, "a copy was removed"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(db = %self.id, %error, "files of a removed copy remain");
            }
        }
        copy.publish(None, Condition::Closed); // a later copy may have the directory
    }

    /// Closes the files when the node stops, or no longer follows the database. The last checkpoint makes the next start quick.
    pub(super) fn on_close(&mut self, copy: &Arc<DatabaseCopy>, done: oneshot::Sender<()>) {
        if let (Some((owner, _)), None) = (&mut self.files, &self.damaged)
            && let Err(error) = owner.checkpoint(CheckpointMode::Truncate)
        {
            tracing::warn!(db = %self.id, %error, "the last checkpoint of a database failed");
        }
        if let Some(outbox) = self.outbox.take() {
            copy.unfollow(&outbox);
        }
        self.release(copy, AfterRelease::Close(done), Duration::ZERO);
    }
}
