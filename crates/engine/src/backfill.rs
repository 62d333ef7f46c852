//! The long part of a checkpoint, beside the owner.
//!
//! A checkpoint syncs the WAL, copies its pages to the database file and syncs that. For some megabytes this takes tens
//! to hundreds of milliseconds, and an owner that does it does nothing else. So a [`Copier`] does it first, on another
//! thread and a connection of its own, while the owner goes on writing. What is left to [`Owner::checkpoint`] is what
//! was written meanwhile.
//!
//! # What is on disk when
//!
//! 1. The WAL is synced, up to the last frame that it had when the copier began: from here on a torn copy of these pages
//!    can be repeated from it.
//! 2. These pages are written to the database file, but for what a reader's snapshot still needs there. Each is compared
//!    with its known hash first.
//! 3. The database file is synced.
//!
//! The frames stay in the WAL, and after a crash it counts. Nothing is said to be durable because of a copier:
//! [`Owner::durable`] moves, and the WAL starts over, with the owner's own checkpoint alone. That syncs both files again, of
//! which little is left to be written.
//!
//! # Why it may run beside commits
//!
//! SQLite means checkpoints to, and has one bug there (mended in 3.51.3, not in libSQL's version): a checkpoint that looks at
//! the WAL when the database file has all of it, just before a commit starts the WAL over, takes the new frames for the old
//! ones and loses pages. A WAL is started over only when the database file has all of it, and only checkpoints bring that
//! about. So [`Owner::copier`] gives one only while the database file lacks a frame, and until its end there is no other,
//! nor a checkpoint of the owner: from before it looks to its last page the WAL cannot start over.
//!
//! [`Owner::checkpoint`]: crate::Owner::checkpoint
//! [`Owner::copier`]: crate::Owner::copier
//! [`Owner::durable`]: crate::Owner::durable

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fail::fail_point;

use crate::error::EngineError;
use crate::ffi::{CheckpointCall, Code, Connection, InnerWal, Setup, VirtualWal};
use crate::files;
use crate::known_hashes::KnownHashes;
use crate::shared::Shared;

/// Copies what the WAL holds to the database file while the owner goes on.
#[derive(Debug)]
pub struct Copier {
    shared: Arc<Shared>,
}

/// What a copier came to. It is the owner's: see [`Owner::copied`](crate::Owner::copied).
#[derive(Debug)]
pub struct Copied(pub(crate) Result<Option<Counts>, EngineError>);

/// Frames of the WAL as a copier found it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Counts {
    /// All of them.
    pub(crate) frames: u32,
    /// Those that the database file has.
    pub(crate) copied: u32,
}

impl Copier {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Does it. Takes as long as the disk.
    pub fn run(self) -> Copied {
        let copied = catch_unwind(AssertUnwindSafe(|| self.copy()));
        Copied(copied.unwrap_or_else(|_| {
            Err(EngineError::Poisoned {
                database: self.shared.id,
                reason: "a panic beside the owner".to_owned(),
            })
        }))
    }

    /// `None`: it could not begin, and changed nothing.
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
        let failed = |doing, code: Code| EngineError::Sqlite {
            doing,
            message: code.name().to_owned(),
            code: code.0,
        };
        fail_point!("engine-before-copy");
        let (_, counts) = connection
            .checkpoint(libsql_ffi::SQLITE_CHECKPOINT_PASSIVE)
            .map_err(|code| {
                let damage = self
                    .shared
                    .known
                    .error()
                    .filter(|_| code.0 == Code::DAMAGED);
                damage.unwrap_or_else(|| failed("copy the WAL", code))
            })?;
        fail_point!("engine-after-copy");
        // SQLite leaves that to the checkpoint which copies the last frame.
        let synced = match wal.lock() {
            Ok(mut wal) => wal.inner().and_then(InnerWal::sync_file),
            Err(_) => Err(Code(Code::INTERNAL)),
        };
        synced.map_err(|code| failed("sync the database file", code))?;
        let frames = u32::try_from(counts.frames).ok();
        let copied = u32::try_from(counts.backfilled).ok();
        Ok(frames
            .zip(copied)
            .map(|(frames, copied)| Counts { frames, copied }))
    }

    /// A connection that has the WAL open, as its first transaction does.
    fn connect(&self, wal: &Arc<Mutex<CopierWal>>) -> Result<Connection, Code> {
        let options = &self.shared.options;
        let setup = Setup {
            exclusive: options.exclusive,
            limits: &options.limits,
            busy_timeout: Duration::ZERO,
        };
        let main = files::main_path(&self.shared.path);
        let connection = Connection::open(&main, Arc::clone(wal), &setup)?;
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
