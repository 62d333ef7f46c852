//! Checkpoints copy the WAL to the database file, so that the WAL can start over.
//!
//! 1. A checkpoint begins when the WAL has grown by [`DUE_FRAMES`], or before the Raft log is purged. For a purge, a SQL thread first
//!    saves the request table, which deduplicates retries.
//! 2. A SQL thread copies the frames to the database file and syncs it ([`tidemark_engine::Copier`]). Writes continue.
//! 3. Frames that came meanwhile are copied in the same way, until at most [`REST_FRAMES`] are left.
//! 4. The writer copies those itself, between two writes. The position is now durable without the Raft log, and the next apply starts
//!    the WAL over. An open transaction neither delays this nor notices it.
//!
//! If writes come faster than the disk copies them, the WAL grows by up to [`FRAMES_MAX`]. Step 4 then copies all that is
//! left, and writes wait for it.
//!
//! A reader's snapshot keeps later frames out of the database file. For a purge, step 4 then syncs the WAL instead. So a slow export
//! makes its own database's WAL grow, and not the Raft log.
//!
//! A node with many databases skips steps 2 to 4 for short WALs, and syncs them together (`databases/durability.rs`). So does a
//! purge for a database whose writer is in a long statement.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use tidemark_engine::{
    CheckpointMode, CheckpointReport, CopyResult, EngineError, genesis_position,
};
use tidemark_protocol::Position;
use tokio::sync::oneshot;

use super::Writer;
use crate::pipeline::ShortWal;

/// A checkpoint is due once the WAL has grown by this many frames since the last one.
const DUE_FRAMES: u32 = 4_000;
/// With at most this many frames left, the writer copies them itself, which takes a few milliseconds.
const REST_FRAMES: u32 = 400;
/// After this many frames (125 MiB) since the last checkpoint, the writer copies all that is left, and writes wait.
const FRAMES_MAX: u32 = 32_000;
/// With this many frames in the WAL, a checkpoint waits briefly for readers, so that the WAL can be reset.
const RESTART_FRAMES: u32 = 8_000;
/// A WAL with at most this many frames is not worth the syncs of a checkpoint, and is quickly read when its database opens.
const SHORT_FRAMES_MAX: u32 = 16;

/// Receives the position once all committed transactions are durable in the database's own files, or listed for a later sync.
type PersistReply = oneshot::Sender<Result<Position, EngineError>>;

/// The progress of a database's checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The WAL's frame count at the last checkpoint, or 0 if the WAL has been reset since.
    last: u32,
    /// Whether a SQL thread is copying frames in the background.
    copying: bool,
    /// Most frames that the WAL's file has had.
    longest: u32,
    /// Callers whose request table is not durable yet. A SQL thread writes it for the first of them.
    saving: VecDeque<(PersistReply, ShortWal)>,
    /// The last position that was made durable, or listed for a later sync.
    listed_at: Option<Position>,
    /// Whether the database was empty when it was opened, so that no earlier process has left frames.
    was_empty: bool,
    /// Callers that wait for the checkpoint to finish, each with the position up to which the request table is durable.
    reply_to: Vec<(PersistReply, Position)>,
}

impl Checkpoints {
    pub(super) fn new(opened_at: Option<Position>) -> Self {
        Self {
            was_empty: opened_at == Some(genesis_position()),
            ..Self::default()
        }
    }
}

impl Writer {
    /// Starts a checkpoint after an apply, if the WAL has grown enough (step 1).
    pub(super) fn checkpoint_if_due(&mut self) {
        let is_due = self.frames_since_last() >= DUE_FRAMES;
        if is_due && !self.checkpoints.copying {
            fail::fail_point!("primary::before_checkpoint");
            self.continue_copy();
        }
    }

    fn frames_since_last(&mut self) -> u32 {
        let frames = self.owner.wal_frames();
        self.checkpoints.longest = self.checkpoints.longest.max(frames);
        if frames < self.checkpoints.last {
            self.checkpoints.last = 0; // the WAL started over
        }
        frames - self.checkpoints.last
    }

    /// Saves the request table and starts a checkpoint, so that the Raft log can be purged (step 1).
    pub(crate) fn persist(&mut self, reply_to: PersistReply, short_wal: ShortWal) {
        self.checkpoints.saving.push_back((reply_to, short_wal));
        if self.checkpoints.saving.len() == 1 {
            self.save_requests();
        }
    }

    fn save_requests(&mut self) {
        fail::fail_point!("primary::before_requests");
        let at = self.owner.position().unwrap_or(self.owner.durable());
        if self.replaced || self.deleted || self.requests.lock().unsaved().is_none() {
            return self.on_requests_saved(Ok(at));
        }
        let Some(handle) = self.handle.upgrade() else {
            return self.checkpoints.saving.clear();
        };
        let (saving, directory) = (Arc::clone(&handle), self.directory.clone());
        handle.run_in_background(
            move || saving.save_requests(&directory),
            move |writer, saved| writer.on_requests_saved(saved.map(|()| at)),
        );
    }

    /// Continues after saving the request table. A failure is not fatal: the file is replaced whole, so it can be retried.
    fn on_requests_saved(&mut self, saved: io::Result<Position>) {
        let (reply_to, short_wal) = self
            .checkpoints
            .saving
            .pop_front()
            .expect("it was written for the first");
        match saved {
            // Ignore a failed send: the caller may have been cancelled.
            Ok(at) if short_wal == ShortWal::SyncLater && self.list_if_short() => {
                _ = reply_to.send(Ok(at))
            }
            Ok(at) => {
                self.checkpoints.reply_to.push((reply_to, at));
                if !self.checkpoints.copying {
                    self.continue_copy();
                }
            }
            Err(source) => {
                // Ignore a failed send: the caller may have been cancelled.
                let _ = reply_to.send(Err(EngineError::Io {
                    doing: "write the table of requests in",
                    path: self.directory.clone(),
                    source,
                }));
            }
        }
        if !self.checkpoints.saving.is_empty() {
            self.save_requests();
        }
    }

    /// Lists the database for a later sync, if its files have the applied state and a short WAL. Returns whether they do.
    fn list_if_short(&mut self) -> bool {
        let Some(listed_at) = self.listed_at() else {
            return false;
        };
        self.write_dirty_pages();
        let position = self.written();
        let is_short =
            position.is_some() && (1..=SHORT_FRAMES_MAX).contains(&self.owner.wal_frames());
        if is_short && position != Some(listed_at) {
            self.checkpoints.listed_at = position;
            self.context.unsynced.lock().insert(self.database.id());
        }
        is_short
    }

    /// Returns `None` if an earlier process may have left frames unsynced. Those need a checkpoint.
    fn listed_at(&self) -> Option<Position> {
        let opened_at = || self.handle.upgrade()?.opened_as_expected.get().copied();
        self.checkpoints.listed_at.or_else(opened_at)
    }

    /// Returns the applied position if the files have it, synced or not.
    fn written(&self) -> Option<Position> {
        let is_intact = self.owner.failure().is_none() && self.database.damage().is_none();
        let is_written = !self.replaced && !self.deleted && !self.database.has_dirty_pages();
        self.owner.position().filter(|_| is_intact && is_written)
    }

    /// Tells the handle which position a sync of the WAL would make durable. Runs before each job, because that may take long.
    pub(crate) fn note_written(&self) {
        if (self.checkpoints.was_empty || self.listed_at().is_some())
            && let Some(position) = self.written()
            && let Some(handle) = self.handle.upgrade()
        {
            *handle.written.lock() = Some(position);
        }
    }

    /// Copies WAL frames in the background (step 2), or finishes on the writer (step 4) if that would not pay off.
    fn continue_copy(&mut self) {
        self.write_dirty_pages();
        let is_worth_it = self.owner.frames_to_copy() > REST_FRAMES
            && self.frames_since_last() < FRAMES_MAX
            && !self.replaced
            && !self.deleted;
        if is_worth_it
            && let Some(handle) = self.handle.upgrade()
            && let Some(copier) = self.owner.copier()
        {
            self.checkpoints.copying = true;
            handle.run_in_background(move || copier.run(), Self::copied);
        } else {
            self.copy_rest();
        }
    }

    /// Continues the checkpoint after a background copy has ended (step 3).
    fn copied(&mut self, copied: CopyResult) {
        self.checkpoints.copying = false;
        match self.owner.copied(copied) {
            Ok(true) => self.continue_copy(),
            // A reader needs the database file as it is, so another try would not help.
            Ok(false) => self.copy_rest(),
            Err(error) => {
                tracing::error!(database = %self.database.id(), %error, "copying the WAL failed");
                self.exit_if_failed();
                self.finish_persist();
            }
        }
    }

    /// Finishes the checkpoint on the writer (step 4).
    fn copy_rest(&mut self) {
        if self.checkpoints.reply_to.is_empty() {
            self.checkpoint();
        } else {
            self.finish_persist();
        }
    }

    fn finish_persist(&mut self) {
        for (reply_to, saved) in std::mem::take(&mut self.checkpoints.reply_to) {
            // Report the older position: the request ids committed since the request table was saved are only in the Raft log.
            let older = |durable| std::cmp::min_by(saved, durable, Position::age);
            // Ignore a failed send: the caller may have been cancelled.
            let _ = reply_to.send(self.make_durable().map(older));
        }
    }

    fn checkpoint(&mut self) {
        if self.replaced || self.deleted {
            return;
        }
        let frames = self.owner.wal_frames();
        let mode = if frames >= RESTART_FRAMES {
            CheckpointMode::Restart
        } else {
            CheckpointMode::Passive
        };
        // Record the attempt even if a long reader blocks the checkpoint. Otherwise every commit would try again.
        self.checkpoints.last = frames;
        match self.owner.checkpoint(mode) {
            Ok(report) => self.note_readers(&report),
            Err(error) => {
                tracing::error!(database = %self.database.id(), %error, "checkpoint failed");
                self.exit_if_failed();
            }
        }
    }

    /// Records whether read transactions make the WAL grow long, so that they can be timed out. Merely blocking a checkpoint is no
    /// reason for that, because the writes of other databases cause one with each purge of the Raft log.
    fn note_readers(&self, report: &CheckpointReport) {
        if let Some(handle) = self.handle.upgrade() {
            let is_blocked = report.busy || report.durable.is_none();
            let is_long = report.wal_frames - report.backfilled >= DUE_FRAMES
                || report.wal_frames >= FRAMES_MAX;
            let held_up_at = self.owner.position().filter(|_| is_blocked && is_long);
            handle.read_transactions.note_checkpoint(held_up_at);
        }
    }

    /// Checkpoints and syncs. Any failure, even a full disk, shuts the node down, because the file is between two states.
    fn make_durable(&mut self) -> Result<Position, EngineError> {
        if self.replaced || self.deleted {
            return Ok(self.owner.durable());
        }
        // Reset even a WAL that is fully copied, or the next open would read all of it.
        if self.owner.wal_frames() > 0 || self.owner.position() != Some(self.owner.durable()) {
            // Truncate only an idle or oversized WAL: that takes some milliseconds, and a busy database needs the space again at once.
            let mode = if self.in_flight.is_empty() || self.checkpoints.longest > FRAMES_MAX {
                self.checkpoints.longest = 0;
                CheckpointMode::Truncate
            } else {
                CheckpointMode::Restart
            };
            let done = self.owner.checkpoint(mode);
            let report = done.inspect_err(|_| self.exit_if_failed())?;
            self.note_readers(&report);
            self.checkpoints.last = self.owner.wal_frames();
            self.checkpoints.listed_at = report.durable.or(self.checkpoints.listed_at);
        }
        self.owner.sync_wal().inspect_err(|_| self.exit_if_failed())
    }
}
