//! Makes the databases' own files durable, so that the Raft log can be purged.
//!
//! A checkpoint takes six syncs, which is too much for each of thousands of databases that had one write. So a node with many databases
//! leaves short WALs as they are, when it closes a database and before it purges the log. It only lists them, and syncs them together.
//!
//! The log keeps every transaction after the last manifest. A manifest names only positions that were written before
//! [`Databases::sync_listed`] began, and is saved after that has ended. So the files or the log have each transaction at all times.
//!
//! A crash loses the list. The replay of the log opens each database that was on it, and finds its files ahead of the manifest. Such a database
//! gets a checkpoint, which writes its pages again: after a failed sync, the kernel may show frames that it will never write.

use std::io;

use tidemark_engine::{EngineError, sync_wals};
use tidemark_protocol::{LocalId, Position, with_causes};

use super::{DatabaseState, Databases};
use crate::pipeline::ShortWal;

/// Up to this many databases, checkpoints cost little, and each closed database is whole in its `main.db`.
const FEW_DATABASES_MAX: usize = 100;

impl Databases {
    /// Makes a database durable in its own files, or lists it for [`Self::sync_listed`]. Returns that position, or `None` if the
    /// database is not here.
    pub(crate) async fn persist(&self, database: LocalId) -> Result<Option<Position>, EngineError> {
        let short_wal = self.short_wal(database);
        // Do not hold the handle across the await: that would keep the files from closing.
        let persisted = match self.slots.read().get(&database) {
            Some(DatabaseState::Open(handle)) => handle.persist_with(short_wal),
            Some(DatabaseState::Asleep(asleep)) => return Ok(Some(asleep.durable)),
            None => return Ok(None),
        };
        persisted.await.map(Some)
    }

    pub(super) fn short_wal(&self, database: LocalId) -> ShortWal {
        match self.are_many() && !database.is_internal() {
            true => ShortWal::SyncLater,
            false => ShortWal::Checkpoint,
        }
    }

    fn are_many(&self) -> bool {
        fail::fail_point!("assume::many_databases", |_| true);
        self.slots.read().len() > FEW_DATABASES_MAX
    }

    /// Syncs the listed WALs, and blocks meanwhile. A failure ends the node, because a second try could succeed without the data.
    pub(crate) fn sync_listed(&self) -> io::Result<()> {
        fail::fail_point!("sabotage::listed_sync", |_| Ok(()));
        let mut has_failed = self.has_sync_failed.lock();
        let listed = std::mem::take(&mut *self.context.unsynced.lock());
        let directories = Vec::from_iter(listed.into_iter().map(|it| self.directory(it)));
        if !directories.is_empty()
            && let Err(error) = sync_wals(&self.root, &self.root_handle, &directories)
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
