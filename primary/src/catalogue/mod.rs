//! A voter's view of the catalogue, the database that lists all others.
//!
//! The leader writes the catalogue like any database. After each commit, every voter reads what changed, and removes the
//! databases that were deleted.

mod database_info;
mod pending_branch;

use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::deletions::{Deletion, DeletionReader};
use tidemark_catalogue::{Catalogue, CatalogueReader, CatalogueReading, answers, replicas};
use tidemark_consensus::ManifestFile;
use tidemark_directory::Directory;
use tidemark_engine::{Control, Database, ReadError};
use tidemark_history::Archive;
use tidemark_host::Deadline;
use tidemark_protocol::render::{RowCollector, RowShape};
use tidemark_protocol::{
    DatabaseId, Execute, Failure, FailureKind, LocalId, NodeId, Position, RequestId, Rights, Seq,
    Statement, Term, Value,
};
use tidemark_replication::{Shipper, read_catalogue};
use tokio::sync::{OnceCell, watch};

use crate::databases::{Databases, DatabasesError};
use crate::error::PrimaryError;
use crate::failures::not_leading;
use crate::leader_tracker::LeaderTracker;
use crate::pipeline::{DatabaseHandle, WriteResult};

pub(crate) use self::database_info::describe;
pub(crate) use self::pending_branch::is_pending;

/// Timeout for one write to the catalogue.
pub(crate) const CATALOGUE_DEADLINE: Duration = Duration::from_secs(10);

/// A newly published state of the catalogue, and how it differs from the previous one.
struct CatalogueUpdate {
    new: Arc<Catalogue>,
    /// The databases that were deleted.
    gone: Vec<LocalId>,
    /// The databases in `new` that may have been added.
    listed: Vec<LocalId>,
    /// The databases whose attributes have changed.
    edited: Vec<LocalId>,
}

#[derive(Debug)]
pub(crate) struct CatalogueView {
    pub(crate) databases: Arc<Databases>,
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) directory: Arc<Directory>,
    /// The position of the state that [`Self::get`] returns. Subscribe to wait for a change.
    pub(crate) position: watch::Sender<Option<Position>>,
    pub(crate) shipper: Arc<Shipper>,
    archive: Option<Arc<Archive>>,
    manifest: ManifestFile,
    /// Set once the manifest records that the cluster has several cells.
    manifest_marked: OnceCell<()>,
    /// The catalogue position last read. Locked during a refresh, so that an older state never replaces a newer one.
    refreshing: tokio::sync::Mutex<Option<Position>>,
}

impl CatalogueView {
    pub(crate) fn new(
        databases: Arc<Databases>,
        tracker: Arc<LeaderTracker>,
        shipper: Arc<Shipper>,
        archive: Option<Arc<Archive>>,
        manifest: ManifestFile,
    ) -> Arc<Self> {
        let (config, connector) = (&tracker.config, &databases.context.environment.connector);
        Arc::new(Self {
            directory: Directory::new(
                &config.cluster_secret,
                connector,
                config.via.clone(),
                &databases.context.environment.budget,
            ),
            position: watch::Sender::default(),
            databases,
            tracker,
            shipper,
            archive,
            manifest,
            manifest_marked: OnceCell::new(),
            refreshing: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the newest catalogue state that this node has read.
    pub(crate) fn get(&self) -> Option<Arc<Catalogue>> {
        self.databases.context.catalogue.read().clone()
    }

    /// Like [`Self::get`], for a request that fails without a catalogue.
    pub(crate) fn require(&self) -> Result<Arc<Catalogue>, Failure> {
        self.get().ok_or_else(not_leading)
    }

    /// Returns the local id for a UUID.
    pub(crate) fn local(&self, uuid: DatabaseId) -> LocalId {
        let catalogue = self.directory.has_cells().then(|| self.get()).flatten();
        catalogue.map_or(LocalId::first(uuid), |catalogue| catalogue.local(uuid))
    }

    /// Commits statements to the catalogue, as the leader of `term`.
    ///
    /// A leader that serves first waits for the check that its cell was not replaced. The check finds an old disk by the position of
    /// its catalogue, which a write would advance.
    pub(crate) async fn write(
        &self,
        statements: Vec<Statement>,
        request: Option<RequestId>,
        term: Term,
    ) -> Result<WriteResult, Failure> {
        self.write_to(LocalId::CATALOGUE, statements, request, term)
            .await
    }

    /// Like [`Self::write`], for any internal database.
    pub(crate) async fn write_to(
        &self,
        database: LocalId,
        statements: Vec<Statement>,
        request: Option<RequestId>,
        term: Term,
    ) -> Result<WriteResult, Failure> {
        if self.tracker.term() == Some(term) && !self.tracker.wait_replacement_check(term).await {
            return Err(self.tracker.check.failure().unwrap_or_else(not_leading));
        }
        self.write_unchecked(database, statements, request, term)
            .await
    }

    /// Like [`Self::write_to`], without the wait. It is for the check itself.
    pub(crate) async fn write_unchecked(
        &self,
        database: LocalId,
        statements: Vec<Statement>,
        request: Option<RequestId>,
        term: Term,
    ) -> Result<WriteResult, Failure> {
        let handle = self.databases.handle(database).await?;
        let deadline = Deadline::after(CATALOGUE_DEADLINE);
        let call = deadline.call(Rights::ALL, request);
        let request = Execute {
            shape: RowShape::Objects.into(),
            ..Execute::new(call, database.uuid_if_first(), statements)
        };
        let written = handle.write(request, Seq::ZERO, term, deadline).await;
        written.map_err(answers::reword)
    }

    /// Refreshes the view after a committed write. A failure is reported as an unknown outcome, so a retry must reuse its id.
    pub(crate) async fn refresh_after_write(&self) -> Result<(), Failure> {
        let refreshed = self.refresh().await;
        refreshed.map_err(|error| Failure::new(FailureKind::Unknown, error.to_string()))
    }

    /// Reads the changes of the catalogue, and removes the databases that it no longer lists. Followers do this too. It
    /// does nothing before the catalogue's first write.
    pub(crate) async fn refresh(&self) -> Result<(), PrimaryError> {
        let mut read_at = self.refreshing.lock().await;
        let handle = match self.databases.open(LocalId::CATALOGUE).await {
            // A peer's copy is replacing the catalogue, which is refreshed again afterwards.
            Err(DatabasesError::Replacing { .. }) => return Ok(()),
            opened => opened?,
        };
        if handle.is_damaged() {
            // The copy may be old. Databases that were created since would look deleted.
            return Err(PrimaryError::catalogue("this node's copy of it is damaged"));
        }
        // Take this list before the read: a database installed later could be missing from the catalogue and look deleted.
        let installed = self.databases.take_installed();
        let (position, update) = match self.update(&handle, *read_at) {
            Ok(Some(read)) => read,
            unread => {
                self.databases.requeue_installed(installed);
                return unread.map(drop);
            }
        };
        let CatalogueUpdate {
            new,
            gone,
            listed,
            edited,
        } = update;
        *read_at = Some(position);
        if let Some(cells) = new.cells() {
            self.tracker.check.require();
            self.directory.set_cells(Arc::clone(cells));
            self.databases.close_moved(&new);
        }
        if let Some(archive) = &self.archive {
            archive.pins.set_branches(new.origins().collect());
        }
        for database in gone {
            self.databases.remove(database);
        }
        for database in edited {
            self.databases.context.feed.announce_edit(database);
        }
        let mut unlisted = Vec::from_iter(installed);
        unlisted.retain(|id| *id != LocalId::CATALOGUE && new.get(*id).is_none());
        unlisted.sort_unstable();
        // Remove unlisted databases only if the local catalogue matches the Raft log. If it is behind, it may not list them yet. If
        // it is ahead, the history may still lack their last transactions.
        if handle.newest().is_none_or(|logged| logged == position) {
            for database in unlisted {
                self.databases.remove(database);
            }
        } else {
            self.databases.requeue_installed(unlisted);
        }
        // Register new databases now, because replicas request them before their first write.
        for database in listed {
            self.databases.list(database);
        }
        self.position
            .send_if_modified(|known| known.replace(position) != Some(position));
        if new.cells().is_some() {
            self.manifest_marked
                .get_or_try_init(|| self.require_cells())
                .await?;
        }
        Ok(())
    }

    /// Marks the manifest so that releases without support for cells refuse to open the data directory.
    async fn require_cells(&self) -> Result<(), PrimaryError> {
        let (file, context) = (self.manifest.clone(), &self.databases.context);
        let manifest_marked = context.on_sql_thread(move || file.require_cells()).await;
        manifest_marked
            .map_err(PrimaryError::catalogue)?
            .map_err(PrimaryError::Manifest)
    }

    /// Reads and publishes what has changed since `read_at`. Returns `None` before the catalogue's first write.
    fn update(
        &self,
        handle: &DatabaseHandle,
        read_at: Option<Position>,
    ) -> Result<Option<(Position, CatalogueUpdate)>, PrimaryError> {
        // Several tasks refresh after the same commit. Only the first has anything to read.
        if let Some(position) = read_at
            && handle.database().position() == read_at
            && let Some(new) = self.get()
        {
            let unchanged = CatalogueUpdate {
                new,
                gone: Vec::new(),
                listed: Vec::new(),
                edited: Vec::new(),
            };
            return Ok(Some((position, unchanged)));
        }
        let read = read_changes(handle, read_at, self.get())?;
        Ok(read.map(|(position, reading)| (position, self.adopt(reading))))
    }

    /// Publishes a newer state of the catalogue.
    fn adopt(&self, reading: CatalogueReading) -> CatalogueUpdate {
        let mut current = self.databases.context.catalogue.write();
        let edited = current.as_ref().map(|it| it.changed_attributes(&reading));
        let edited = edited.unwrap_or_default();
        match (reading, &mut *current) {
            (CatalogueReading::Changes(changes), Some(current)) => {
                Arc::make_mut(current).apply(&changes);
                let changed = changes.databases().map(|(database, _)| database);
                self.shipper.jurisdictions.adopt(current, changed);
                let (listed, gone): (Vec<_>, Vec<_>) =
                    changes.databases().partition(|(_, entry)| entry.is_some());
                let ids = |of: Vec<(LocalId, _)>| of.into_iter().map(|(id, _)| id).collect();
                CatalogueUpdate {
                    new: Arc::clone(current),
                    gone: ids(gone),
                    listed: ids(listed),
                    edited,
                }
            }
            (CatalogueReading::Whole(new), current) => {
                let new = Arc::new(new);
                let old = current.replace(Arc::clone(&new));
                let before = || old.iter().flat_map(|old| old.ids());
                self.shipper.jurisdictions.adopt(&new, before());
                let gone = before().filter(|id| new.get(*id).is_none());
                CatalogueUpdate {
                    gone: gone.collect(),
                    listed: new.ids().collect(),
                    edited,
                    new,
                }
            }
            (CatalogueReading::Changes(_) | CatalogueReading::Lost, _) => {
                unreachable!(
                    "changes are read of a known catalogue, and the whole if they are lost"
                )
            }
        }
    }

    /// Removes the databases that were deleted while this node was down. `on_disk` must have been listed before the last refresh.
    pub(crate) fn remove_leftovers(&self, on_disk: Vec<LocalId>) {
        let Some(catalogue) = self.get() else {
            return;
        };
        for database in on_disk {
            if database != LocalId::CATALOGUE && catalogue.get(database).is_none() {
                self.databases.remove(database);
            }
        }
    }
}

/// Reads the changes since `known`, the state at `read_at`, or else the whole catalogue. Returns `None` before its first write.
fn read_changes(
    handle: &DatabaseHandle,
    read_at: Option<Position>,
    known: Option<Arc<Catalogue>>,
) -> Result<Option<(Position, CatalogueReading)>, PrimaryError> {
    let position = handle.database().position();
    if position.is_none_or(|position| position.seq == Seq::ZERO) {
        return Ok(None);
    }
    let read = |reader| read_catalogue(handle.database(), reader).map_err(PrimaryError::catalogue);
    if let Some((read_at, changes)) = read_at.zip(known.as_ref().and_then(|it| it.changes())) {
        let (position, reading) = read(CatalogueReader::since(changes))?;
        let same_history = position.epoch == read_at.epoch;
        if same_history && !matches!(reading, CatalogueReading::Lost) {
            return Ok(Some((position, reading)));
        }
    }
    read(CatalogueReader::replacing(known)).map(Some)
}

/// Runs a query on an internal database. Blocks.
pub(crate) fn read_rows(
    database: &Database,
    query: Statement,
) -> Result<Vec<Vec<Value>>, ReadError> {
    let control = Control::until(std::time::Instant::now() + CATALOGUE_DEADLINE);
    let mut collected = RowCollector::default();
    database.read(&[query], &control, &mut collected)?;
    Ok(collected.rows)
}

/// Reads the recorded deletion of one database, or all of them. Blocks.
pub(crate) fn read_deletions(
    database: &Database,
    only: Option<LocalId>,
) -> Result<Vec<Deletion>, PrimaryError> {
    let control = Control::until(std::time::Instant::now() + CATALOGUE_DEADLINE);
    let read = DeletionReader::read(only, |statement, sink| {
        database.read(&[statement], &control, sink).map(drop)
    });
    let reader = read.map_err(PrimaryError::catalogue)?;
    reader.finish().map_err(PrimaryError::catalogue)
}

/// Whether the catalogue's `replicas` table lists `node`. Returns false if the table is missing or unreadable.
///
/// Reads on the caller's thread, so that a replica can connect while all SQL threads are busy.
pub(crate) async fn has_replica(databases: &Arc<Databases>, node: NodeId) -> bool {
    let select = replicas::find(node);
    let catalogue = databases.handle(LocalId::CATALOGUE).await;
    catalogue.is_ok_and(|it| read_rows(it.database(), select).is_ok_and(|rows| !rows.is_empty()))
}

#[cfg(test)]
mod tests;
