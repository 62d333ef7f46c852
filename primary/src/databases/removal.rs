//! Removes the files of a deleted database once they are no longer open.
//!
//! Removing open files would look like a disk failure to the writer, and shut down the node. So a background task removes a database
//! in this order:
//!
//! 1. It marks the database, so that it is not opened again and no peer's copy is fetched.
//! 2. It syncs the database's history. An undelete needs the last transactions, and a Raft log replay would skip them.
//! 3. It creates the empty directory `UUID.deleted`, durably. After a crash or a power failure, the next start finishes the removal.
//! 4. It waits for the writer, the readers and a copy that is being fetched.
//! 5. It renames the database's directory and removes it.
//!
//! A deletion is normally detected as a change of the catalogue. After a restart or a snapshot install, the catalogue may already
//! include it. So each database that a snapshot or the Raft log creates here is also checked against the catalogue.

use std::collections::{BTreeSet, HashSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::Catalogue;
use tidemark_catalogue::answers::{KEPT_MS, LastWrites};
use tidemark_consensus::{Manifest, unreadable_requests};
use tidemark_engine::{genesis_position, is_open};
use tidemark_host::{DiskPath, if_exists, poll_until};
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::{Failure, LocalId};
use tokio::task::JoinHandle;

use super::error::{DatabasesError, io_error};
use super::install::INCOMING;
use super::{DatabaseState, Databases, READERS_TIMEOUT};

/// The fewest request ids of recent writes that a deletion saves for retries. Their age is ignored, as the clock may jump.
const WRITES_MIN: usize = 100;
/// A deletion may save this many request ids even on a full disk: they fit into the space that is always kept free.
const IDS_MIN: usize = 4096;
/// The bytes that one request id takes in the catalogue's pages, with a margin for the rest of the deletion.
const ID_BYTES_MAX: u64 = 64;
/// How long a purge of the Raft log waits for a deleted database's files to be removed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The extension of the directory that marks a deletion.
const DELETED: &str = "deleted";

/// Finishes the removals that an earlier process began, and returns their databases. Also removes the copies that it had not
/// put in place.
pub(super) fn finish_removals(root: &DiskPath) -> Result<HashSet<LocalId>, DatabasesError> {
    let mut removed = HashSet::new();
    let listed = root.list_extensions(&[DELETED, INCOMING]);
    for deleted in listed.map_err(io_error("list", root))? {
        if deleted.extension().is_some_and(|it| it == INCOMING) {
            remove_directory(&deleted)?;
            continue;
        }
        let directory = deleted.with_extension("");
        remove_directory(&directory)?;
        remove_directory(&deleted)?;
        removed.extend(directory.name().parse::<LocalId>().ok());
    }
    Ok(removed)
}

impl Databases {
    /// Returns the ids of the last writes to a database that is about to be deleted. No further write may begin.
    pub(crate) async fn last_writes(
        self: &Arc<Self>,
        database: LocalId,
    ) -> Result<LastWrites, Failure> {
        let Some(handle) = self.wake(database).await else {
            return Ok(LastWrites::default());
        };
        let (begun, table) = handle.last_requests();
        let context = &self.context;
        let since_ms = context
            .environment
            .clock
            .expiry_ms()
            .saturating_sub(KEPT_MS);
        let read = self.on_thread(move || {
            let begun = BTreeSet::from_iter(begun);
            let mut writes = Vec::from_iter(begun.iter().copied());
            for (younger, committed) in table.newest_first().enumerate() {
                let (request, at_ms) = committed?;
                // Skip duplicates: a write that has just committed is both in `begun` and in the request table.
                if (at_ms >= since_ms || younger < WRITES_MIN) && !begun.contains(&request) {
                    writes.push(request);
                }
            }
            io::Result::Ok(writes)
        });
        let read = read
            .await
            .map_err(|error| Failure::unavailable(error.to_string()))?;
        let mut ids = read.map_err(unreadable_requests)?;
        // Record fewer ids if space is short: a deletion must succeed on a full disk, because it frees space.
        let fits = |count: usize| {
            let bytes = count as u64 * ID_BYTES_MAX;
            let consensus = context.consensus.get();
            count <= IDS_MIN || consensus.is_none_or(|it| context.disk_room.fits(it, bytes))
        };
        let mut count = ids.len();
        while !fits(count) {
            count = (count / 2).max(IDS_MIN);
        }
        let is_cut = count < ids.len();
        ids.truncate(count);
        Ok(LastWrites { ids, is_cut })
    }

    /// Removes a deleted database. The task of the first call ends when the files are gone.
    pub(crate) fn remove(self: &Arc<Self>, database: LocalId) -> JoinHandle<()> {
        tracing::info!(%database, "database deleted");
        self.context.feed.announce_deletion(database);
        let is_first = self.removing.lock().insert(database);
        self.mark_gone(database);
        let slot = self.slots.write().remove(database);
        if let Some(DatabaseState::Open(handle)) = slot {
            handle.mark_deleted();
            self.release(handle);
        }
        self.context.feed.forget(database);
        let databases = Arc::clone(self);
        tokio::spawn(async move {
            if !is_first {
                return;
            }
            if let Err(error) = databases.remove_files(database).await {
                tracing::error!(%database, %error, "files of a deleted database remain until the next start");
            }
            databases.removing.lock().remove(&database);
        })
    }

    /// Removes the deleted databases from a manifest.
    pub(crate) fn unlist_gone(&self, manifest: &mut Manifest) {
        for database in &*self.gone.read() {
            manifest.positions.remove(database);
        }
    }

    /// Waits some seconds until the files of a deleted database are gone. Returns false at once if it was not deleted.
    pub(crate) async fn wait_removed(&self, database: LocalId) -> bool {
        let is_done = || !self.removing.lock().contains(&database);
        self.is_gone(database) && poll_until(REMOVAL_TIMEOUT, is_done).await
    }

    /// Blocks client access to the databases that have moved to another cell. Their files stay.
    pub(crate) fn close_moved(&self, catalogue: &Catalogue) {
        let given = || {
            let given = catalogue
                .hidden()
                .filter(|it| matches!(it.hidden(), Some(HiddenReason::Given(_))));
            given.map(|entry| entry.id)
        };
        self.context.write_fences.set_moved(given().collect());
        for handle in given().filter_map(|database| self.peek(database)) {
            handle.dismiss_readers();
        }
    }

    /// Notes that applying the Raft log resumes from `manifest`, and queues its databases for a deletion check. Other local databases
    /// are not checked, as they may be newer than the catalogue.
    pub(crate) fn begin_at(&self, manifest: &Manifest) {
        if let Some(catalogue) = self.peek(LocalId::CATALOGUE) {
            let logged = manifest.positions.get(&LocalId::CATALOGUE);
            catalogue.set_committed(logged.copied().unwrap_or_else(genesis_position));
        }
        self.note_installed(manifest.positions.keys().copied());
    }

    /// Queues these databases for a deletion check at the next catalogue refresh. The transaction that listed each one must already
    /// be applied to, or queued for, the local catalogue.
    pub(crate) fn note_installed(&self, databases: impl IntoIterator<Item = LocalId>) {
        self.requeue_installed(databases);
        self.context.catalogue_changed.notify_one();
    }

    /// Requeues databases that cannot be checked for deletion yet.
    pub(crate) fn requeue_installed(&self, databases: impl IntoIterator<Item = LocalId>) {
        self.installed.lock().extend(databases);
    }

    /// Takes the databases queued for a deletion check. Check them only against a catalogue that is read afterwards.
    pub(crate) fn take_installed(&self) -> HashSet<LocalId> {
        std::mem::take(&mut *self.installed.lock())
    }

    async fn remove_files(&self, database: LocalId) -> Result<(), DatabasesError> {
        if let Some(archive) = self.archive.get() {
            archive.sync_database(database).await;
        }
        let directory = self.directory(database);
        let deleted = directory.with_extension(DELETED);
        let noted = deleted.clone();
        let note = move || {
            noted.create_dir()?;
            noted.parent().map_or(Ok(()), |parent| parent.sync())
        };
        let noted = self.on_thread(note).await?;
        if let Err(error) = noted
            && error.kind() != ErrorKind::AlreadyExists
        {
            // Continue without the marker: the disk may be full, and the removal frees space.
            tracing::warn!(%database, %error, "a deletion is not noted, only done");
        }
        // Wait for any task that is opening the database: it has not seen the deletion, and may still create files.
        drop(self.open_lock(database).lock().await);
        let is_free = || !self.reserved.lock().contains(&database) && !is_open(&directory);
        let waited = READERS_TIMEOUT;
        if !poll_until(waited, is_free).await {
            return Err(DatabasesError::StillRead { database, waited });
        }
        let remove = move || {
            match directory.rename(&deleted) {
                // The database was never written to, so it has no directory.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                renamed => renamed.map_err(io_error("move", &directory))?,
            }
            remove_directory(&deleted)
        };
        self.on_thread(remove).await?
    }
}

pub(super) fn remove_directory(path: &DiskPath) -> Result<(), DatabasesError> {
    if_exists(path.remove_dir_all()).map_err(io_error("remove", path))?;
    Ok(())
}
