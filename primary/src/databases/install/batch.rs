//! Fetches many small databases of which this voter has no files, as when it is new, and syncs them together.
//!
//! A [`Fetch`](super::fetch::Fetch) takes eleven syncs, because it keeps an old copy safe. Here a whole batch takes one:
//!
//! 1. Each database is received in memory, verified, and written into the folder `ID.incoming`, with its request table.
//! 2. All files of the batch are synced.
//! 3. Each folder is renamed to `ID`, and the database is registered as closed.
//!
//! So a folder with a database's name is whole, whenever the power fails. The next start removes the other folders. The new names
//! are synced before any manifest is saved.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tidemark_consensus::EncodedTable;
use tidemark_engine::SmallCopy;
use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, PAGE_SIZE, Position, Seq};

use super::download::{Download, Part};
use super::error::InstallError;
use super::{Installer, check_covers, run_until_failure};
use crate::databases::error::{DatabasesError, io_error};
use crate::databases::removal::remove_directory;
use crate::databases::replacement::CopyReservation;
use crate::databases::{Asleep, Databases};

/// The extension of a database's folder until its files are synced.
pub(in crate::databases) const INCOMING: &str = "incoming";
/// The most databases of one batch.
pub(super) const BATCH_MAX: usize = 512;
/// Databases that are received at once. The peer sends no more, and refuses a request that has waited for long.
pub(super) const DOWNLOADS_MAX: usize = 4;
/// A database with more bytes of pages or of request ids is left to a fetch, which resumes after a broken connection.
const BYTES_MAX: usize = 1 << 20;

/// A database in its folder `ID.incoming`.
struct Incoming {
    database: LocalId,
    position: Position,
    pages: u32,
    folder: DiskPath,
    /// The jobs that use the folder own it.
    _reservation: CopyReservation,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Err(error) = remove_directory(&self.folder) {
            tracing::warn!(%error, "an unfinished copy remains until the next start");
        }
    }
}

impl Installer {
    /// Durably installs those of the databases that are small and have no files here. Returns the others.
    pub(super) async fn install_batch(
        &self,
        mut wanted: Vec<(LocalId, Position)>,
        source: &str,
    ) -> Result<Vec<(LocalId, Position)>, InstallError> {
        let databases = &self.databases;
        let receive = |(database, at)| self.receive(database, at, source);
        // After a failure, keep what has arrived.
        let (received, outcome) = run_until_failure(wanted.clone(), DOWNLOADS_MAX, receive).await;
        let received = Vec::from_iter(received.into_iter().flatten());
        if !received.is_empty() {
            // The work continues if the caller is dropped.
            let placed = tokio::spawn(Arc::clone(databases).put_batch_in_place(received));
            let placed = placed.await.map_err(|_| InstallError::Stopped)??;
            wanted.retain(|(database, _)| !placed.contains(database));
        }
        outcome.map(|()| wanted)
    }

    /// Does step 1. Returns `None` if the database has files here, is large, or was deleted.
    async fn receive(
        &self,
        database: LocalId,
        at: Position,
        source: &str,
    ) -> Result<Option<Incoming>, InstallError> {
        let databases = &self.databases;
        if !databases.lacks_files(database) {
            return Ok(None);
        }
        let Ok(reservation) = databases.reserve(database) else {
            return Ok(None);
        };
        let Some(mut download) = Download::begin(&self.client, source, database, &[], None).await?
        else {
            return Ok(None);
        };
        let (mut copy, mut pages, mut table) = (SmallCopy::default(), 0, Bytes::new());
        while let Some(part) = download.next().await? {
            match part {
                Part::Begin { page_count, .. } => pages = page_count,
                Part::Pages(received) => {
                    for (page, image) in received.iter() {
                        copy.receive(page, image);
                    }
                }
                Part::RequestsLength(bytes) if bytes > BYTES_MAX => return Ok(None),
                Part::RequestsLength(_) => {}
                Part::Requests(bytes) => table = bytes,
            }
            if (u64::from(pages) * PAGE_SIZE as u64).max(copy.bytes()) > BYTES_MAX as u64 {
                return Ok(None);
            }
        }
        let position = download.position()?;
        check_covers(database, position, at)?;
        let folder = databases.directory(database).with_extension(INCOMING);
        let write = move || {
            let bytes = table.len() as u64;
            let table =
                EncodedTable::check(table).ok_or(InstallError::Requests { database, bytes })?;
            let incoming = Incoming {
                database,
                position,
                pages,
                folder,
                _reservation: reservation,
            };
            let folder = &incoming.folder;
            copy.write_unsynced(folder, database, (position, pages))
                .map_err(|source| DatabasesError::Replace { database, source })?;
            table
                .write_unsynced(folder)
                .map_err(|source| InstallError::Files { database, source })?;
            Ok(Some(incoming))
        };
        databases.on_thread(write).await?
    }
}

impl Databases {
    /// Whether a database is closed and empty, and has no folder.
    fn lacks_files(&self, database: LocalId) -> bool {
        self.peek(database).is_none()
            && (self.asleep(database)).is_none_or(|it| it.durable.seq == Seq::ZERO)
            && matches!(self.directory(database).try_exists(), Ok(false))
    }

    /// Does steps 2 and 3, and returns the databases that are in place. One that was opened or deleted meanwhile is left out.
    async fn put_batch_in_place(
        self: Arc<Self>,
        batch: Vec<Incoming>,
    ) -> Result<Vec<LocalId>, DatabasesError> {
        let this = Arc::clone(&self);
        let synced = self.on_thread(move || {
            let [main, positions] = SmallCopy::FILES;
            let folders = || batch.iter().map(|it| it.folder.clone()).collect();
            let synced = this.sync_together(&[main, positions, EncodedTable::FILE], folders);
            synced.map(|()| batch).map_err(io_error("sync", &this.root))
        });
        let batch = synced.await??;
        // With all these locks, no database is opened or removed. Renaming a batch takes some milliseconds.
        let mut locks = Vec::new();
        for lock in &self.open_lock {
            locks.push(lock.lock().await);
        }
        let this = Arc::clone(&self);
        let renamed = self.on_thread(move || {
            let mut placed = Vec::new();
            for incoming in batch {
                placed.extend(
                    this.rename_incoming(&incoming)?
                        .then_some(incoming.database),
                );
            }
            Ok::<_, DatabasesError>(placed)
        });
        renamed.await?
    }

    fn rename_incoming(&self, incoming: &Incoming) -> Result<bool, DatabasesError> {
        let database = incoming.database;
        if self.closed.load(Ordering::Acquire) {
            return Err(DatabasesError::Stopped);
        }
        if self.is_gone(database) || !self.lacks_files(database) {
            return Ok(false);
        }
        let directory = self.directory(database);
        let renamed = incoming.folder.rename(&directory);
        renamed.map_err(io_error("rename to", &directory))?;
        let mut slots = self.slots.write();
        // A removal marks the database before it takes the row, and then waits for the reservation before it removes the files.
        if !self.is_gone(database) {
            let row = Asleep {
                durable: incoming.position,
                was_open: true,
                is_fetched: true,
                proposed: slots.asleep(database).map_or(Seq::ZERO, |it| it.proposed),
            };
            slots.set_asleep(database, row);
            self.context.feed.begin(database, incoming.position);
        }
        self.context
            .metrics
            .record_install(incoming.pages.into(), 0);
        Ok(true)
    }
}
