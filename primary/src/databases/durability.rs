//! Makes the databases' own files durable, so that the Raft log can be purged.
//!
//! A checkpoint takes six syncs, which is too much for each of thousands of databases that had one write. So a node with many databases
//! leaves short WALs as they are, when it closes a database and before it purges the log. It only lists them, and syncs them together.
//!
//! The log keeps every transaction after the last manifest. A manifest names only positions that were written before
//! [`Databases::sync_listed`] began, and is saved after that has ended. So the files or the log have each transaction at all times.
//!
//! A database whose writer is in a long statement is listed too, if its WAL already has all that was committed.
//!
//! A crash loses the list. The replay of the log opens each database that was on it, and finds its files ahead of the manifest. Such a database
//! gets a checkpoint, which writes its pages again: after a failed sync, the kernel may show frames that it will never write.

use std::collections::HashSet;
use std::io;
use std::pin::pin;

use tidemark_consensus::Manifest;
use tidemark_engine::{EngineError, WAL_FILES, sync_files};
use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, Position, with_causes};
use tokio::time::timeout;

use super::{Databases, WRITER_TIMEOUT};
use crate::pipeline::ShortWal;

/// Up to this many databases, checkpoints cost little, and each closed database is whole in its `main.db`.
const FEW_DATABASES_MAX: usize = 100;

impl Databases {
    /// Makes a database durable in its own files, or lists it for [`Self::sync_listed`]. Returns that position, or `None` if the
    /// database is not here.
    pub(crate) async fn persist(&self, database: LocalId) -> Result<Option<Position>, EngineError> {
        let short_wal = self.short_wal(database);
        // Do not hold the handle across the await: that would keep the files from closing.
        let (persisted, committed) = {
            let slots = self.slots.read();
            match slots.handle(database) {
                Some(handle) => (handle.persist_with(short_wal), handle.newest()),
                None => return Ok(slots.asleep(database).map(|it| it.durable)),
            }
        };
        let mut persisted = pin!(persisted);
        loop {
            if let Ok(durable) = timeout(WRITER_TIMEOUT, &mut persisted).await {
                return durable.map(Some);
            }
            let listed = self.list_without_writer(database, committed).await;
            if listed.is_some() || self.is_gone(database) {
                return Ok(listed);
            }
        }
    }

    /// Saves the request table of a database whose writer is busy, and lists it for [`Self::sync_listed`]. Returns the position that
    /// this makes durable, or `None` if the files lack `committed`, which only the writer can add.
    async fn list_without_writer(
        &self,
        database: LocalId,
        committed: Option<Position>,
    ) -> Option<Position> {
        // The offline tools read the catalogue's files, so it always gets a checkpoint.
        let handle = self
            .peek(database)
            .filter(|it| !it.is_at_rest() && !database.is_internal())?;
        let written = (*handle.written.lock())?;
        if handle.is_damaged()
            || handle.is_closing()
            || committed.is_some_and(|it| !written.reached(&it))
        {
            return None;
        }
        let directory = self.directory(database);
        let saved = self.on_thread(move || handle.save_requests(&directory));
        // Ignore a failure: the writer tries the same, and reports it.
        saved.await.ok()?.ok()?;
        self.context.unsynced.lock().insert(database);
        Some(written)
    }

    /// Returns the open databases, and a check that all others are durable as `manifest` has them. The check visits every database, so
    /// it belongs on a SQL thread. It returns one that is not.
    pub(crate) fn open_and_check(
        &self,
        manifest: Manifest,
    ) -> (
        Vec<LocalId>,
        impl FnOnce() -> Option<(LocalId, Position)> + Send + use<>,
    ) {
        let (open, rows) = self.slots.read().split();
        let is_open = HashSet::<_>::from_iter(open.iter().copied());
        let check = move || {
            let is_durable = |id, at| rows.get(id).is_some_and(|it| it.durable.reached(at));
            let mut all = manifest.positions.iter();
            let missing = all.find(|(id, at)| !is_durable(id, at) && !is_open.contains(id));
            missing.map(|(database, at)| (*database, *at))
        };
        (open, check)
    }

    pub(super) fn short_wal(&self, database: LocalId) -> ShortWal {
        match self.are_many() && !database.is_internal() {
            true => ShortWal::SyncLater,
            false => ShortWal::Checkpoint,
        }
    }

    pub(super) fn are_many(&self) -> bool {
        are_many(self.slots.read().len())
    }

    /// Syncs the listed WALs, and the names of all databases, which even an earlier process may have left unsynced. Blocks.
    pub(crate) fn sync_listed(&self) -> io::Result<()> {
        fail::fail_point!("sabotage::listed_sync", |_| Ok(()));
        self.sync_together(WAL_FILES, || {
            let listed = std::mem::take(&mut *self.context.unsynced.lock());
            listed.into_iter().map(|it| self.directory(it)).collect()
        })?;
        self.root.sync()
    }

    /// Syncs the files with these names in many directories, and blocks meanwhile. A failure ends the node, because a second try could
    /// succeed without the data, also that of other files.
    pub(super) fn sync_together(
        &self,
        names: &[&str],
        directories: impl FnOnce() -> Vec<DiskPath>,
    ) -> io::Result<()> {
        let mut has_failed = self.has_sync_failed.lock();
        let directories = directories();
        if !directories.is_empty()
            && let Err(error) = sync_files(&self.root, &self.root_handle, &directories, names)
        {
            *has_failed = true;
            self.context.fail(with_causes(&error));
        }
        match *has_failed {
            true => Err(io::Error::other(
                "the files of the databases could not be synced",
            )),
            false => Ok(()),
        }
    }
}

/// Whether so many databases are synced together, and stay open while there is room.
pub(super) fn are_many(count: usize) -> bool {
    fail::fail_point!("assume::many_databases", |_| true);
    count > FEW_DATABASES_MAX
}
