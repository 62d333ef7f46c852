//! Runs the long part of a checkpoint on another thread.
//!
//! A checkpoint syncs the WAL, copies its pages to the database file and syncs that. For some megabytes this takes tens to hundreds
//! of milliseconds, which would block the owner, the database's only writing connection. So a [`Copier`] does it first, on its own
//! thread and connection. [`Owner::checkpoint`] then copies only what was written meanwhile.
//!
//! # What is on disk when
//!
//! 1. The copier syncs the WAL up to the last frame that it had at the start. A torn copy of these pages can now be repeated.
//! 2. It compares each page with its known hash and writes it to the database file, unless a reader's snapshot needs the old
//!    one.
//! 3. It syncs the database file.
//!
//! The frames stay in the WAL, which recovery uses after a crash. Only the owner's own checkpoint advances [`Owner::durable`]
//! and rewrites the journal. It syncs both files again, but little is left to write by then.
//!
//! # Avoiding SQLite's WAL-reset bug
//!
//! A checkpoint that runs concurrently with commits can hit a SQLite bug (fixed in 3.51.3, not in libSQL's version). If a checkpoint
//! finds the WAL fully copied just before a commit starts the WAL over, it mistakes the new frames for the old ones and loses pages.
//! The WAL starts over only when it is fully copied, and only checkpoints copy it. So [`Owner::copier`] returns a copier only while a
//! frame is left to copy, and no other checkpoint runs until it ends. The WAL thus cannot start over before the copier has written
//! its last page.
//!
//! [`Owner::checkpoint`]: crate::Owner::checkpoint
//! [`Owner::copier`]: crate::Owner::copier
//! [`Owner::durable`]: crate::Owner::durable

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fail::fail_point;

use crate::error::EngineError;
use crate::ffi::{CheckpointCall, Code, Connection, InnerWal, VirtualWal};
use crate::files::hash_file::UnsyncedHeader;
use crate::state::known_hashes::KnownHashes;
use crate::state::shared::Shared;

/// A background checkpoint: copies WAL frames to the database file while the owner keeps writing.
#[derive(Debug)]
pub struct Copier {
    shared: Arc<Shared>,
    hashes: UnsyncedHeader,
}

/// The result of a copier, for [`Owner::copied`](crate::Owner::copied).
#[derive(Debug)]
pub struct CopyResult(pub(crate) Result<Option<Counts>, EngineError>);

/// The WAL's frame counts after a background checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Counts {
    pub(crate) frames: u32,
    /// How many frames are in the database file.
    pub(crate) copied: u32,
}

impl Copier {
    pub(crate) fn new(shared: Arc<Shared>, hashes: UnsyncedHeader) -> Self {
        Self { shared, hashes }
    }

    /// Copies the frames, and blocks until the disk has them.
    pub fn run(self) -> CopyResult {
        let copied = catch_unwind(AssertUnwindSafe(|| self.copy()));
        CopyResult(
            copied.unwrap_or_else(|_| Err(self.shared.poisoned_error("a panic beside the owner"))),
        )
    }

    /// Runs the checkpoint. Returns `None` if it could not start, in which case nothing has changed.
    fn copy(&self) -> Result<Option<Counts>, EngineError> {
        let wal = Arc::new(Mutex::new(CopierWal {
            inner: None,
            known: Arc::clone(&self.shared.known),
        }));
        let connection = match self.connect(&wal) {
            Ok(connection) => connection,
            Err(code) => {
                let (database, error) = (self.shared.id, code.name());
                tracing::warn!(%database, error, "nothing is copied beside the owner");
                return Ok(None);
            }
        };
        self.hashes.sync()?;
        fail_point!("engine-before-copy");
        let (_, counts) = connection
            .checkpoint(tidemark_libsql::SQLITE_CHECKPOINT_PASSIVE)
            .map_err(|code| {
                let damage = self
                    .shared
                    .known
                    .error()
                    .filter(|_| code.0 == Code::DAMAGED);
                damage.unwrap_or_else(|| EngineError::of_code("copy the WAL", code))
            })?;
        fail_point!("engine-after-copy");
        // SQLite syncs the file only in the checkpoint that copies the last frame.
        let synced = match wal.lock() {
            Ok(mut wal) => wal.inner().and_then(InnerWal::sync_file),
            Err(_) => Err(Code(Code::INTERNAL)),
        };
        synced.map_err(|code| EngineError::of_code("sync the database file", code))?;
        let frames = u32::try_from(counts.frames).ok();
        let copied = u32::try_from(counts.backfilled).ok();
        Ok(frames
            .zip(copied)
            .map(|(frames, copied)| Counts { frames, copied }))
    }

    /// Opens a connection, and runs a first transaction to open its WAL.
    fn connect(&self, wal: &Arc<Mutex<CopierWal>>) -> Result<Connection, Code> {
        let connection = self.shared.connect(Arc::clone(wal), Duration::ZERO)?;
        connection.run_internal(c"PRAGMA user_version")?;
        Ok(connection)
    }
}

/// libSQL's own WAL, for checkpoints alone.
#[derive(Debug)]
struct CopierWal {
    inner: Option<InnerWal>,
    known: Arc<KnownHashes>,
}

impl VirtualWal for CopierWal {
    fn inner_slot(&mut self) -> &mut Option<InnerWal> {
        &mut self.inner
    }

    fn checkpoint(&mut self, call: CheckpointCall) -> Result<(), Code> {
        let known = Arc::clone(&self.known);
        call.run(self.inner()?, |page, image| known.check_copied(page, image))
    }
}
