//! Checkpoints copy the WAL to the database file, so that the WAL can start over.
//!
//! 1. A checkpoint begins when the WAL has grown by [`DUE_FRAMES`], or when the log is to be purged. For a purge, a SQL
//!    thread first writes the request table.
//! 2. A SQL thread copies the frames to the database file and syncs it ([`tidemark_engine::Copier`]). Writes continue.
//! 3. Frames that came meanwhile are copied in the same way, until at most [`REST_FRAMES`] are left.
//! 4. The writer copies those itself, between two writes. The position is now durable without the log, and the next apply
//!    starts the WAL over. If a transaction holds the write lock, a purge waits for it as a write does.
//!
//! If writes come faster than the disk copies them, the WAL grows by up to [`FRAMES_MAX`]. Step 4 then copies all that is
//! left, and writes wait for it.
//!
//! A reader's snapshot keeps later frames out of the database file. For a purge, step 4 then syncs the WAL instead. So a
//! slow export makes its own database's WAL grow, and not the log.

use std::collections::VecDeque;
use std::io;

use tidemark_engine::{CheckpointMode, CheckpointReport, Copied, EngineError};
use tidemark_protocol::Position;
use tokio::sync::oneshot;

use super::Writer;

/// Frames since the last checkpoint from which another is due.
const DUE_FRAMES: u32 = 4_000;
/// Frames that the writer copies itself: some milliseconds.
const REST_FRAMES: u32 = 400;
/// Frames since the last checkpoint from which the writer copies whatever is left: 125 MiB.
const FRAMES_MAX: u32 = 32_000;
/// Frames in the WAL from which a checkpoint waits a little for readers, so that the WAL can start over.
const RESTART_FRAMES: u32 = 8_000;

/// Receives the position once all committed transactions are durable in the database's own files.
type Persisted = oneshot::Sender<Result<Position, EngineError>>;

/// The progress of a database's checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// Frames that the WAL had at the last one, if it did not start over since.
    last: u32,
    /// A SQL thread copies.
    copying: bool,
    /// Most frames that the WAL's file has had.
    longest: u32,
    /// Callers whose request table is not durable yet. A SQL thread writes it for the first of them.
    saving: VecDeque<Persisted>,
    /// Callers that wait for step 4, each with the position up to which the table is durable.
    asked: Vec<(Persisted, Position)>,
}

impl Writer {
    /// Step 1, after an apply.
    pub(super) fn checkpoint_if_due(&mut self) {
        let is_due = self.frames_since_last() >= DUE_FRAMES;
        if is_due && !self.checkpoints.copying && !self.owner.is_interactive() {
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

    /// Step 1, for a purge of the log.
    pub(crate) fn persist(&mut self, asked: Persisted) {
        self.checkpoints.saving.push_back(asked);
        if self.checkpoints.saving.len() == 1 {
            self.save_requests();
        }
    }

    fn save_requests(&mut self) {
        fail::fail_point!("primary::before_requests");
        let at = self.owner.position().unwrap_or(self.owner.durable());
        let table = self
            .requests
            .lock()
            .unsaved()
            .filter(|_| !self.replaced && !self.deleted);
        let Some(table) = table else {
            return self.requests_saved(Ok(at));
        };
        let Some(handle) = self.handle.upgrade() else {
            return self.checkpoints.saving.clear();
        };
        let directory = self.directory.clone();
        handle.run_in_background(
            move || table.save(&directory),
            move |writer, saved| {
                let saved = saved.map(|saved| writer.requests.lock().note_saved(saved));
                writer.requests_saved(saved.map(|()| at));
            },
        );
    }

    /// The table is replaced as a whole, so a write that found the disk full can be tried again later.
    fn requests_saved(&mut self, saved: io::Result<Position>) {
        let asked = self
            .checkpoints
            .saving
            .pop_front()
            .expect("it was written for the first");
        match saved {
            Ok(at) => {
                self.checkpoints.asked.push((asked, at));
                if !self.checkpoints.copying {
                    self.continue_copy();
                }
            }
            Err(source) => {
                // The caller may be gone.
                let _ = asked.send(Err(EngineError::Io {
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

    /// Step 2, or 4 if that is not worth it.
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

    /// Step 3.
    fn copied(&mut self, copied: Copied) {
        self.checkpoints.copying = false;
        match self.owner.copied(copied) {
            Ok(true) => self.continue_copy(),
            // A reader needs the database file as it is, or no file can be opened: another try would not help.
            Ok(false) => self.copy_rest(),
            Err(error) => {
                tracing::error!(database = %self.database.id(), %error, "copying the WAL failed");
                self.end_if_failed();
                self.finish_persist();
            }
        }
    }

    /// Step 4.
    fn copy_rest(&mut self) {
        if self.checkpoints.asked.is_empty() {
            self.checkpoint();
        } else if self.owner.is_interactive() && self.owner.position() != Some(self.owner.durable())
        {
            self.write_lock().when_free(|writer| {
                if !writer.checkpoints.copying {
                    writer.finish_persist();
                }
            });
        } else {
            self.finish_persist();
        }
    }

    fn finish_persist(&mut self) {
        for (asked, saved) in std::mem::take(&mut self.checkpoints.asked) {
            // The requests of what was committed since the table was written are in the log alone.
            let older = |durable| std::cmp::min_by(saved, durable, Position::age);
            // The caller may be gone.
            let _ = asked.send(self.make_durable().map(older));
        }
    }

    fn checkpoint(&mut self) {
        if self.replaced || self.deleted || self.owner.is_interactive() {
            return;
        }
        let frames = self.owner.wal_frames();
        let mode = if frames >= RESTART_FRAMES {
            CheckpointMode::Restart
        } else {
            CheckpointMode::Passive
        };
        // This counts even if a long reader blocks the checkpoint. Otherwise every commit would try again.
        self.checkpoints.last = frames;
        match self.owner.checkpoint(mode) {
            Ok(report) => self.note_readers(&report),
            Err(error) => {
                tracing::error!(database = %self.database.id(), %error, "checkpoint failed");
                self.end_if_failed();
            }
        }
    }

    /// Reports whether read transactions blocked the checkpoint. They may not do so for ever.
    fn note_readers(&self, report: &CheckpointReport) {
        if let Some(handle) = self.handle.upgrade() {
            let is_held_up = report.busy || report.durable.is_none();
            handle.read_transactions.note_checkpoint(is_held_up);
        }
    }

    /// A checkpoint that fails, even on a full disk, ends the node, because the file is between two states.
    fn make_durable(&mut self) -> Result<Position, EngineError> {
        if self.replaced || self.deleted {
            return Ok(self.owner.durable());
        }
        // The next open would read the whole WAL, even if all of it is copied.
        let has_wal = self.owner.wal_frames() > 0 && !self.owner.is_interactive();
        if has_wal || self.owner.position() != Some(self.owner.durable()) {
            // Freeing the WAL's file takes some milliseconds, and a busy database needs it again at once.
            let mode = if self.in_flight.is_empty() || self.checkpoints.longest > FRAMES_MAX {
                self.checkpoints.longest = 0;
                CheckpointMode::Truncate
            } else {
                CheckpointMode::Restart
            };
            let done = self.owner.checkpoint(mode);
            let report = done.inspect_err(|_| self.end_if_failed())?;
            self.note_readers(&report);
            self.checkpoints.last = self.owner.wal_frames();
        }
        self.owner.sync_wal().inspect_err(|_| self.end_if_failed())
    }
}
