//! What the tasks of a replica share: its copies, the catalogue in memory, and the state of the connection.
//!
//! Lock order: `outbox`, then `leaving`, then `copies`, then a copy's own locks.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tidemark_host::on_thread;
use tidemark_protocol::catalogue::{Catalogue, CatalogueEntry, CatalogueReading};
use tidemark_protocol::node::RefusedSource;
use tidemark_protocol::render::ServedBy;
use tidemark_protocol::{ClusterId, DatabaseId, Position, Region};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster_file::ClusterFile;
use crate::config::ReplicaConfig;
use crate::copy::{Command, DatabaseCopy};
use crate::copy_status::Condition;
use crate::metrics::{Age, Metrics};
use crate::outbox::Outbox;
use crate::resources::Resources;
use crate::sources::Sources;
use crate::term_file::TermFile;

type Copies = HashMap<DatabaseId, Arc<DatabaseCopy>>;

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) config: ReplicaConfig,
    pub(crate) sources: Sources,
    pub(crate) served_by: ServedBy,
    pub(crate) resources: Arc<Resources>,
    pub(crate) cluster_file: ClusterFile,
    pub(crate) terms: TermFile,
    pub(crate) heartbeat: Arc<Age>,
    /// The database that lists all others.
    pub(crate) catalogue_copy: Arc<DatabaseCopy>,
    copies: RwLock<Copies>,
    /// Copies that were removed, until their files are gone.
    leaving: Mutex<Vec<Arc<DatabaseCopy>>>,
    catalogue: RwLock<Option<Arc<Catalogue>>>,
    /// The position at which `catalogue` was read. It changes after `catalogue` does.
    pub(crate) catalogue_read_at: watch::Sender<Option<Position>>,
    /// A database of which a source lacked the state here. No source is followed until one has that state.
    disputed: Mutex<Option<DatabaseId>>,
    /// The outbox of the current connection.
    outbox: Mutex<Option<Arc<Outbox>>>,
    source_region: Mutex<Option<Region>>,
    /// When the last connection ended. It is `None` while there is one.
    disconnected_since: Mutex<Option<Instant>>,
}

impl ReplicaState {
    pub(crate) fn new(
        config: ReplicaConfig,
        sources: Sources,
        resources: Arc<Resources>,
        cluster_file: ClusterFile,
        terms: TermFile,
        heartbeat: Arc<Age>,
    ) -> Self {
        let catalogue_copy = DatabaseCopy::new(
            DatabaseId::CATALOGUE,
            Arc::clone(&resources),
            None,
            Vec::new(),
            false,
        );
        let copies = HashMap::from([(DatabaseId::CATALOGUE, Arc::clone(&catalogue_copy))]);
        let served_by = ServedBy {
            region: config.region.to_string(),
            primary: false,
        };
        Self {
            config,
            served_by,
            sources,
            resources,
            cluster_file,
            terms,
            heartbeat,
            catalogue_copy,
            copies: RwLock::new(copies),
            leaving: Mutex::default(),
            catalogue: RwLock::new(None),
            catalogue_read_at: watch::Sender::new(None),
            disputed: Mutex::new(None),
            outbox: Mutex::new(None),
            source_region: Mutex::new(None),
            disconnected_since: Mutex::new(Some(Instant::now())),
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.resources.metrics
    }

    pub(crate) fn copy(&self, database: DatabaseId) -> Option<Arc<DatabaseCopy>> {
        self.copies.read().get(&database).cloned()
    }

    pub(crate) fn copies(&self) -> Vec<Arc<DatabaseCopy>> {
        self.copies.read().values().cloned().collect()
    }

    /// The catalogue as of the newest state read from its copy.
    pub(crate) fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.catalogue.read().clone()
    }

    /// The newest state of the catalogue that this node knows it had.
    pub(crate) fn catalogue_position(&self) -> Option<Position> {
        let read_at = (*self.catalogue_read_at.borrow())?;
        let applied = self.catalogue_copy.with_status(|status| status.position);
        applied.filter(|at| at.reached(&read_at)).or(Some(read_at))
    }

    /// The cluster that this node belongs to, if it ever had a catalogue.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        let read = self.catalogue().map(|catalogue| catalogue.cluster());
        read.or_else(|| Some(self.cluster_file.get()?.0))
    }

    /// The database of which a source lacked the state here, and that state.
    pub(crate) fn disputed(&self) -> Option<(DatabaseId, Position)> {
        let database = (*self.disputed.lock())?;
        let position = self.copy(database)?.with_status(|status| status.position);
        Some((database, position?))
    }

    /// Notes that a source lacked the state of a database, or with `None` that a source was accepted.
    pub(crate) fn dispute(&self, database: Option<DatabaseId>) {
        *self.disputed.lock() = database;
    }

    /// The sources that are refused, while none is followed.
    pub(crate) fn refused(&self) -> Vec<RefusedSource> {
        if self.disconnected_since.lock().is_none() {
            return Vec::new();
        }
        self.sources.refused()
    }

    /// Adopts a newer catalogue, and holds exactly the databases that it lists and that may lie in this region. Returns false if
    /// the caller must read the whole catalogue.
    ///
    /// If a database is listed again while its former copy is still in use, the new copy waits until those files are gone, because
    /// both have the same directory.
    pub(crate) fn adopt(&self, reading: CatalogueReading) -> bool {
        match reading {
            CatalogueReading::Whole(catalogue) => {
                self.hold(|copies, place| {
                    let others = copies.keys().copied();
                    let others = others.filter(|id| *id != DatabaseId::CATALOGUE);
                    for id in others.collect::<Vec<_>>() {
                        place(copies, id, catalogue.get(id));
                    }
                    for entry in catalogue.entries() {
                        place(copies, entry.id, Some(entry));
                    }
                });
                *self.catalogue.write() = Some(Arc::new(catalogue));
            }
            CatalogueReading::Changes(changes) => {
                self.hold(|copies, place| {
                    for (id, entry) in changes.databases() {
                        place(copies, id, entry);
                    }
                });
                match &mut *self.catalogue.write() {
                    Some(catalogue) => Arc::make_mut(catalogue).apply(&changes),
                    None => return false,
                }
            }
            CatalogueReading::Lost => return false,
        }
        true
    }

    /// Calls `work` with a function that adds or removes one copy, according to its entry in the catalogue.
    fn hold(
        &self,
        work: impl FnOnce(&mut Copies, &mut dyn FnMut(&mut Copies, DatabaseId, Option<&CatalogueEntry>)),
    ) {
        let may_hold = |entry: &&CatalogueEntry| {
            let ReplicaConfig {
                regions, region, ..
            } = &self.config;
            entry.replicated && regions.allow(entry.jurisdiction.as_deref(), region)
        };
        let is_new = self.catalogue.read().is_some();
        let outbox = self.outbox.lock();
        let mut gone = Vec::new();
        let mut leaving = self.leaving.lock();
        leaving.retain(|copy| !copy.with_status(|status| status.condition == Condition::Closed));
        {
            let mut copies = self.copies.write();
            let mut place = |copies: &mut Copies, id, entry: Option<&CatalogueEntry>| {
                if entry.filter(may_hold).is_none() {
                    gone.extend(copies.remove(&id));
                    return;
                }
                copies.entry(id).or_insert_with(|| {
                    let former = leaving.iter().chain(&gone).filter(|copy| copy.id() == id);
                    let former = former.map(|copy| copy.watch_status()).collect();
                    DatabaseCopy::new(
                        id,
                        Arc::clone(&self.resources),
                        outbox.as_ref(),
                        former,
                        is_new,
                    )
                });
            };
            work(&mut copies, &mut place);
            self.metrics()
                .databases
                .set(i64::try_from(copies.len()).unwrap_or(i64::MAX));
        }
        for copy in &gone {
            copy.send(Command::Delete);
        }
        leaving.extend(gone);
    }

    /// Tells all copies of a new connection.
    pub(crate) fn connected(&self, outbox: &Arc<Outbox>, region: Region) {
        *self.source_region.lock() = Some(region);
        *self.disconnected_since.lock() = None;
        let mut current = self.outbox.lock();
        *current = Some(Arc::clone(outbox));
        // The catalogue goes first, because no request can be answered without it.
        self.catalogue_copy
            .send(Command::Connected(Arc::clone(outbox)));
        for copy in self.copies() {
            copy.send(Command::Connected(Arc::clone(outbox)));
        }
    }

    /// Tells all copies that the connection has ended.
    pub(crate) fn disconnected(&self, outbox: &Outbox) {
        let mut current = self.outbox.lock();
        *current = None;
        self.disconnected_since
            .lock()
            .get_or_insert_with(Instant::now);
        for copy in self.copies() {
            copy.send(Command::Disconnected(outbox.number()));
        }
    }

    /// For how long there has been no connection.
    pub(crate) fn disconnected_for(&self) -> Duration {
        self.disconnected_since
            .lock()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Region of the node that this one follows, if it was ever reached.
    pub(crate) fn source_region(&self) -> Option<Region> {
        self.source_region.lock().clone()
    }

    /// Runs a job that blocks on a SQL thread. Returns `None` if it panicked.
    pub(crate) async fn on_thread<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Option<R> {
        on_thread(&*self.resources.threads, job).await
    }

    /// Like [`ReplicaState::on_thread`], for work on files. A panic is an error of it.
    pub(crate) async fn on_disk_thread<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let panicked = || Err(io::Error::other("the thread that did it panicked"));
        self.on_thread(job).await.unwrap_or_else(panicked)
    }
}
