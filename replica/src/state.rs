//! What the tasks of a replica share: its copies, its streams, and the catalogue in memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tidemark_catalogue::{Catalogue, CatalogueReading};
use tidemark_directory::Directory;
use tidemark_host::{Environment, on_thread, poll_until};
use tidemark_protocol::attributes::Restrictions;
use tidemark_protocol::catalogue::CatalogueEntry;
use tidemark_protocol::node::RefusedSource;
use tidemark_protocol::placement::{CellId, Cells};
use tidemark_protocol::render::ServedBy;
use tidemark_protocol::{BookmarkKey, ClusterId, DatabaseId, LocalId, NodeId, Position, Region};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cell_stream::{CellStream, StreamUse};
use crate::config::ReplicaConfig;
use crate::copy::{Command, DatabaseCopy};
use crate::copy_set::CopySet;
use crate::demand::{self, Demand, ReadableCopy};
use crate::metrics::Metrics;
use crate::outbox::Outbox;
use crate::resources::Resources;
use crate::sources::Sources;
use crate::stream_client::StreamClient;

/// How long a replica that stops waits for its leaders to take their leases back.
const GIVE_BACK_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(1500);

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) config: ReplicaConfig,
    pub(crate) environment: Environment,
    pub(crate) stop: CancellationToken,
    pub(crate) served_by: ServedBy,
    pub(crate) resources: Arc<Resources>,
    pub(crate) directory: Arc<Directory>,
    /// The stream from the cell that `--upstream` names.
    pub(crate) own: Arc<CellStream>,
    /// The streams from the other cells that were ever needed.
    others: Mutex<BTreeMap<CellId, Arc<CellStream>>>,
    pub(crate) copy_set: CopySet,
    pub(crate) demand: Demand,
    /// The local copy of the catalogue of this replica's own cell, if it holds one.
    pub(crate) catalogue_copy: Option<Arc<DatabaseCopy>>,
    catalogue: RwLock<Option<Arc<Catalogue>>>,
    /// The position at which `catalogue` was read. It changes after `catalogue` does.
    pub(crate) catalogue_read_at: watch::Sender<Option<Position>>,
    /// Held while copies are set aside, because all streams use one folder for that.
    pub(crate) setting_aside: tokio::sync::Mutex<()>,
}

impl ReplicaState {
    pub(crate) fn new(
        config: ReplicaConfig,
        environment: Environment,
        resources: Arc<Resources>,
        own: Arc<CellStream>,
    ) -> Self {
        let copy_set = CopySet::new(Arc::clone(&resources));
        let catalogue_copy = own
            .holds_catalogue
            .then(|| copy_set.add(&own, LocalId::CATALOGUE, false));
        let served_by = ServedBy {
            region: config.region.to_string(),
            primary: false,
        };
        let directory = Directory::new(
            &config.cluster_secret,
            &environment.connector,
            config.via.clone(),
            &environment.budget,
        );
        if !own.holds_catalogue {
            directory.set_without_catalogue();
        }
        Self {
            config,
            environment,
            stop: CancellationToken::new(),
            served_by,
            resources,
            directory,
            own,
            others: Mutex::default(),
            copy_set,
            demand: Demand::default(),
            catalogue_copy,
            catalogue: RwLock::new(None),
            catalogue_read_at: watch::Sender::new(None),
            setting_aside: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.resources.metrics
    }

    /// Returns the copy with this local id.
    pub(crate) fn copy(&self, database: LocalId) -> Option<Arc<DatabaseCopy>> {
        self.copy_set.get(database)
    }

    pub(crate) fn copies(&self) -> Vec<Arc<DatabaseCopy>> {
        self.copy_set.all()
    }

    pub(crate) fn copies_of(&self, stream: &CellStream) -> Vec<Arc<DatabaseCopy>> {
        let mut copies = self.copies();
        copies.retain(|copy| copy.stream().cell == stream.cell);
        copies
    }

    /// Whether the files of this database came by this stream.
    pub(crate) fn is_from(&self, stream: &CellStream, database: LocalId) -> bool {
        let cell = self.demand.cell_of(database);
        cell.map_or(stream.cell.is_none(), |cell| cell == self.cell_of(stream))
    }

    /// Returns the copy that answers the reads of a UUID.
    pub(crate) fn serving(&self, uuid: DatabaseId) -> Option<ReadableCopy> {
        let listed = self.catalogue().and_then(|catalogue| {
            let copy = self.copy(catalogue.local(uuid))?;
            let is_listed = copy.stream().holds_catalogue && uuid != DatabaseId::CATALOGUE;
            is_listed.then_some(ReadableCopy {
                copy,
                catalogue,
                listed_in: None,
            })
        });
        listed.or_else(|| self.demand.read(uuid))
    }

    /// Returns the copy of a UUID, whether or not it serves.
    pub(crate) fn copy_by_uuid(&self, uuid: DatabaseId) -> Option<Arc<DatabaseCopy>> {
        let listed = self
            .catalogue()
            .map_or(LocalId::first(uuid), |catalogue| catalogue.local(uuid));
        self.copy(listed)
            .or_else(|| self.copy(self.demand.entry(uuid, |entry| entry.id)?))
    }

    /// Returns the key that signs bookmarks, and the region of the first leader of this replica's own cell.
    pub(crate) fn key_and_region(&self) -> Option<(BookmarkKey, Region)> {
        if let Some(catalogue) = self.catalogue() {
            return Some((
                *catalogue.bookmark_key(),
                catalogue.primary_region().clone(),
            ));
        }
        let settings = self.demand.settings.get()?;
        Some((settings.bookmark_key, settings.first_region.clone()))
    }

    /// Whether the cluster has this cell, as far as is known here.
    pub(crate) fn has_cell(&self, cell: CellId) -> bool {
        let cells = self.directory.cells();
        cells.map_or(cell == CellId::HOME, |cells| {
            cells.living().any(|it| it.id == cell)
        })
    }

    /// Whether this replica has rejected the leader of this cell.
    pub(crate) fn refuses(&self, cell: CellId) -> bool {
        let own = (cell == self.cell_of(&self.own)).then(|| Arc::clone(&self.own));
        let stream = own.or_else(|| self.others.lock().get(&cell).cloned());
        stream.is_some_and(|stream| !stream.refused().is_empty())
    }

    /// Returns the number of a stream's cell.
    pub(crate) fn cell_of(&self, stream: &CellStream) -> CellId {
        let own = || {
            self.directory
                .cells()
                .map_or(CellId::HOME, |cells| cells.own)
        };
        stream.cell.unwrap_or_else(own)
    }

    /// Connects to a cell, unless that was done. Returns `None` if the cell is not known here.
    pub(crate) fn stream(self: &Arc<Self>, cell: CellId) -> Option<StreamUse> {
        if cell == self.cell_of(&self.own) {
            return Some(self.own.begin_use());
        }
        let mut others = self.others.lock();
        if let Some(stream) = others.get(&cell) {
            return Some(stream.begin_use());
        }
        let voters = voters_of(&*self.directory.cells()?, cell)?;
        let sources = Sources::of_voters(voters, &self.config.via).map_err(io::Error::other);
        // Blocking I/O, but only four small files, once for each cell.
        let open = |sources| CellStream::open(&self.config.directory, Some(cell), false, sources);
        let stream = sources.and_then(open);
        let stream = stream
            .inspect_err(|error| tracing::error!(%cell, %error, "a cell cannot be followed"))
            .ok()?;
        let client = StreamClient::new(Arc::clone(self), Arc::clone(&stream));
        self.resources
            .tasks
            .spawn("follow another cell", client.run(self.stop.clone()));
        Some(others.entry(cell).or_insert(stream).begin_use())
    }

    /// Whether the source of any stream has listed this token as revoked.
    pub(crate) fn is_revoked_at_a_source(&self, token: &str) -> bool {
        let lists = |stream: &Arc<CellStream>| stream.revoked.contains(token);
        lists(&self.own) || self.others.lock().values().any(lists)
    }

    /// Returns the restrictions that a database's source has named, unless the catalogue or the listing here is as new.
    pub(crate) fn newer_restrictions(&self, copy: &DatabaseCopy) -> Option<Restrictions> {
        let named = copy.restricted.get()?;
        let known = match copy.stream().holds_catalogue {
            true => *self.catalogue_read_at.borrow(),
            false => self.demand.listed_at(copy.id()),
        };
        let is_newer = known.is_none_or(|at| !at.reached(&named.catalogue));
        is_newer.then_some(named.restrictions)
    }

    /// Gives all read leases back, so that no write waits for this replica after its stop.
    pub(crate) async fn give_back_leases(&self) {
        let mut streams = Vec::from_iter(self.others.lock().values().cloned());
        streams.push(Arc::clone(&self.own));
        streams.iter().for_each(|it| it.lease.give_back());
        poll_until(GIVE_BACK_TIMEOUT, || {
            !streams.iter().any(|it| it.lease.was_requested())
        })
        .await;
    }

    /// Updates the directory and the streams with the newest list of cells.
    pub(crate) fn set_cells(&self, cells: Option<&Arc<Cells>>) {
        let Some(cells) = cells.filter(|_| self.directory.cells().as_ref() != cells) else {
            return;
        };
        self.directory.set_cells(Arc::clone(cells));
        for (cell, stream) in &*self.others.lock() {
            if let Some(voters) = voters_of(cells, *cell) {
                stream.sources.set_voters(voters);
            }
        }
    }

    /// Returns the in-memory catalogue of this replica's own cell, as last read from the local copy.
    pub(crate) fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.catalogue.read().clone()
    }

    /// Returns the newest known position of the catalogue of a stream's cell.
    pub(crate) fn catalogue_position(&self, stream: &CellStream) -> Option<Position> {
        let copy = self
            .catalogue_copy
            .as_ref()
            .filter(|_| stream.holds_catalogue);
        let read_at = *self.catalogue_read_at.borrow();
        let Some((copy, read_at)) = copy.zip(read_at) else {
            let known = self
                .demand
                .settings
                .position()
                .filter(|_| stream.cell.is_none());
            return self.demand.catalogue_position(self.cell_of(stream), known);
        };
        let applied = copy.with_status(|status| status.position);
        applied.filter(|at| at.reached(&read_at)).or(Some(read_at))
    }

    /// The cluster that this node belongs to, if it ever reached one.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        let read = self.catalogue().map(|catalogue| catalogue.cluster());
        read.or_else(|| Some(self.demand.settings.get()?.bookmark_key.cluster()))
            .or_else(|| Some(self.own.cluster_file.get()?.0))
    }

    /// Returns the database whose local state a source lacked, with its local position.
    pub(crate) fn disputed(&self, stream: &CellStream) -> Option<(LocalId, Position)> {
        let database = stream.disputed()?;
        let position = self.copy(database)?.with_status(|status| status.position);
        Some((database, position?))
    }

    /// Returns the rejected sources of all cells that have no connected stream.
    pub(crate) fn refused(&self) -> Vec<RefusedSource> {
        let mut refused = self.own.refused();
        refused.extend(
            self.others
                .lock()
                .values()
                .flat_map(|stream| stream.refused()),
        );
        refused
    }

    /// Whether this replica is allowed to hold a copy of the database.
    pub(crate) fn may_hold(&self, entry: &CatalogueEntry) -> bool {
        let (regions, region) = (&self.config.regions, &self.config.region);
        entry.replicated
            && entry.hidden().is_none()
            && regions.allow(entry.jurisdiction.as_deref(), region)
    }

    /// Applies a newer catalogue, and adds or removes copies to match the databases that it lists and that are allowed here. Returns
    /// false if the caller must read the whole catalogue.
    pub(crate) fn adopt(&self, reading: CatalogueReading) -> bool {
        let edited = self.catalogue().map(|it| it.changed_attributes(&reading));
        for database in edited.unwrap_or_default() {
            self.resources.children.announce_edit(&self.own, database);
        }
        match reading {
            CatalogueReading::Whole(catalogue) => {
                self.set_cells(catalogue.cells());
                for copy in self.copies_of(&self.own) {
                    if copy.id() != LocalId::CATALOGUE {
                        self.reconcile_copy(copy.id(), catalogue.get(copy.id()));
                    }
                }
                for entry in catalogue.entries() {
                    self.reconcile_copy(entry.id, Some(entry));
                }
                *self.catalogue.write() = Some(Arc::new(catalogue));
            }
            CatalogueReading::Changes(changes) => {
                for (id, entry) in changes.databases() {
                    self.reconcile_copy(id, entry);
                }
                match &mut *self.catalogue.write() {
                    Some(catalogue) => Arc::make_mut(catalogue).apply(&changes),
                    None => return false,
                }
                self.set_cells(self.catalogue().as_deref().and_then(Catalogue::cells));
            }
            CatalogueReading::Lost => return false,
        }
        self.demand.work.notify_one();
        true
    }

    /// Adds or removes one copy, according to its entry in the next catalogue.
    fn reconcile_copy(&self, id: LocalId, entry: Option<&CatalogueEntry>) {
        let has_cells = self.directory.has_cells();
        if let Some(entry) = entry.filter(|entry| self.may_hold(entry)) {
            if entry.moves > 0 || has_cells {
                demand::on_listed(self, entry);
            }
            let is_new = self.catalogue.read().is_some();
            self.copy_set.add(&self.own, id, is_new);
        } else if has_cells && entry.is_none_or(|entry| entry.hidden().is_some()) {
            let uuid = self
                .catalogue()
                .map_or(id.uuid_if_first(), |before| before.uuid_of(id));
            demand::on_unlisted(self, id, uuid);
        } else {
            self.copy_set.delete(id);
        }
    }

    /// Notifies the copies of a stream of its new connection.
    pub(crate) fn notify_connected(
        &self,
        stream: &CellStream,
        outbox: &Arc<Outbox>,
        region: Region,
    ) {
        stream.note_connected(region);
        let mut current = stream.outbox();
        *current = Some(Arc::clone(outbox));
        // The catalogue goes first, because no request can be answered without it.
        let catalogue = self
            .catalogue_copy
            .clone()
            .filter(|_| stream.holds_catalogue);
        for copy in catalogue.into_iter().chain(self.copies_of(stream)) {
            copy.send(Command::Connected(Arc::clone(outbox)));
        }
    }

    /// Notifies the copies of a stream that its connection has ended.
    pub(crate) fn notify_disconnected(&self, stream: &CellStream, outbox: &Outbox) {
        let mut current = stream.outbox();
        *current = None;
        stream.note_disconnected();
        for copy in self.copies_of(stream) {
            copy.send(Command::Disconnected(outbox.number()));
        }
    }

    /// Runs a blocking job on a SQL thread. Returns `None` if it panicked.
    pub(crate) async fn on_thread<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Option<R> {
        on_thread(&*self.resources.threads, job).await
    }

    /// Like [`ReplicaState::on_thread`], for work on files. A panic becomes an I/O error.
    pub(crate) async fn on_disk_thread<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let panicked = || Err(io::Error::other("the thread that did it panicked"));
        self.on_thread(job).await.unwrap_or_else(panicked)
    }
}

fn voters_of(cells: &Cells, cell: CellId) -> Option<Vec<(NodeId, String)>> {
    let voters = cells.all.get(&cell)?.voters.iter();
    Some(
        voters
            .map(|voter| (voter.node, voter.url.clone()))
            .collect(),
    )
}
