//! What the parts of a replica share: its databases, the catalogue in memory, the connection's outbox.
//!
//! Lock order: `outbox`, then `leaving`, then `roster`, then a copy's own.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};
use tidemark_host::on_thread;
use tidemark_protocol::catalogue::{Catalogue, CatalogueEntry, CatalogueReading};
use tidemark_protocol::node::RefusedSource;
use tidemark_protocol::render::ServedBy;
use tidemark_protocol::{ClusterId, DatabaseId, Position, Region};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster_file::ClusterFile;
use crate::config::ReplicaConfig;
use crate::copy::{Copy, Item};
use crate::metrics::{HeartbeatAge, Metrics};
use crate::outbox::Outbox;
use crate::site::Site;
use crate::sources::Sources;
use crate::standing::Condition;
use crate::term_file::TermFile;

/// The copies that are held.
type Roster = HashMap<DatabaseId, Arc<Copy>>;

/// What the parts of a replica share.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) config: ReplicaConfig,
    pub(crate) sources: Sources,
    pub(crate) served_by: ServedBy,
    pub(crate) site: Arc<Site>,
    pub(crate) cluster_file: ClusterFile,
    pub(crate) terms: TermFile,
    pub(crate) heartbeat: Arc<HeartbeatAge>,
    /// The database that lists all others.
    pub(crate) catalogue_copy: Arc<Copy>,
    roster: RwLock<Roster>,
    /// Copies that were let go of, until their files are gone.
    leaving: Mutex<Vec<Arc<Copy>>>,
    catalogue: RwLock<Option<Arc<Catalogue>>>,
    /// The position at which `catalogue` was read. It changes after `catalogue` does.
    pub(crate) catalogue_read_at: watch::Sender<Option<Position>>,
    /// A database of which a source lacked the state here. No source is followed until one has that state.
    disputed: Mutex<Option<DatabaseId>>,
    /// Of the connection that is up.
    outbox: Mutex<Option<Arc<Outbox>>>,
    source_region: Mutex<Option<Region>>,
    /// Since when there is no connection, while there is none.
    alone_since: Mutex<Option<Instant>>,
}

impl Core {
    pub(crate) fn new(
        config: ReplicaConfig,
        sources: Sources,
        site: Arc<Site>,
        cluster_file: ClusterFile,
        terms: TermFile,
        heartbeat: Arc<HeartbeatAge>,
    ) -> Self {
        let catalogue_copy = Copy::new(DatabaseId::CATALOGUE, Arc::clone(&site), None, Vec::new());
        let roster = HashMap::from([(DatabaseId::CATALOGUE, Arc::clone(&catalogue_copy))]);
        let served_by = ServedBy {
            region: config.region.to_string(),
            primary: false,
        };
        Self {
            config,
            served_by,
            sources,
            site,
            cluster_file,
            terms,
            heartbeat,
            catalogue_copy,
            roster: RwLock::new(roster),
            leaving: Mutex::default(),
            catalogue: RwLock::new(None),
            catalogue_read_at: watch::Sender::new(None),
            disputed: Mutex::new(None),
            outbox: Mutex::new(None),
            source_region: Mutex::new(None),
            alone_since: Mutex::new(Some(Instant::now())),
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.site.metrics
    }

    /// The copy of a database.
    pub(crate) fn copy(&self, database: DatabaseId) -> Option<Arc<Copy>> {
        self.roster.read().get(&database).cloned()
    }

    /// All copies.
    pub(crate) fn copies(&self) -> Vec<Arc<Copy>> {
        self.roster.read().values().cloned().collect()
    }

    /// The catalogue as of the newest state read from its copy.
    pub(crate) fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.catalogue.read().clone()
    }

    /// The newest state of the catalogue that this node knows it had.
    pub(crate) fn catalogue_position(&self) -> Option<Position> {
        let read_at = (*self.catalogue_read_at.borrow())?;
        let applied = self.catalogue_copy.stands_so(|standing| standing.position);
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
        let position = self.copy(database)?.stands_so(|standing| standing.position);
        Some((database, position?))
    }

    /// Notes that a source lacked the state of a database, or with `None` that a source was accepted.
    pub(crate) fn dispute(&self, database: Option<DatabaseId>) {
        *self.disputed.lock() = database;
    }

    /// The sources that are refused, while none is followed.
    pub(crate) fn refused(&self) -> Vec<RefusedSource> {
        if self.lock_alone_since().is_none() {
            return Vec::new();
        }
        self.sources.refused()
    }

    /// Takes a newer catalogue: holds what it lists and what may lie in this region, and nothing else. What is listed
    /// again while the files of its former copy are still in use begins anew when those are gone: both have one
    /// name. `false`: it was not to be had.
    pub(crate) fn adopt(&self, reading: CatalogueReading) -> bool {
        match reading {
            CatalogueReading::Whole(catalogue) => {
                self.hold(|roster, place| {
                    let others = roster.keys().copied();
                    let others = others.filter(|id| *id != DatabaseId::CATALOGUE);
                    for id in others.collect::<Vec<_>>() {
                        place(roster, id, catalogue.get(id));
                    }
                    for entry in catalogue.entries() {
                        place(roster, entry.uuid, Some(entry));
                    }
                });
                *self.catalogue_write() = Some(Arc::new(catalogue));
            }
            CatalogueReading::Changes(changes) => {
                self.hold(|roster, place| {
                    for (id, entry) in changes.databases() {
                        place(roster, id, entry);
                    }
                });
                match &mut *self.catalogue_write() {
                    Some(catalogue) => Arc::make_mut(catalogue).apply(&changes),
                    None => return false,
                }
            }
            CatalogueReading::Lost => return false,
        }
        true
    }

    /// Has `work` place databases: held here if they are listed so, let go of if not.
    fn hold(
        &self,
        work: impl FnOnce(&mut Roster, &mut dyn FnMut(&mut Roster, DatabaseId, Option<&CatalogueEntry>)),
    ) {
        let may_hold = |entry: &&CatalogueEntry| {
            let ReplicaConfig {
                regions, region, ..
            } = &self.config;
            entry.replicated && regions.allow(entry.jurisdiction.as_deref(), region)
        };
        let outbox = self.lock_outbox();
        let mut gone = Vec::new();
        let mut leaving = self.leaving.lock();
        leaving.retain(|copy| !copy.stands_so(|standing| standing.condition == Condition::Closed));
        {
            let mut roster = self.roster.write();
            let mut place = |roster: &mut Roster, id, entry: Option<&CatalogueEntry>| {
                if entry.filter(may_hold).is_none() {
                    gone.extend(roster.remove(&id));
                    return;
                }
                roster.entry(id).or_insert_with(|| {
                    let former = leaving.iter().chain(&gone).filter(|copy| copy.id() == id);
                    let former = former.map(|copy| copy.standing()).collect();
                    Copy::new(id, Arc::clone(&self.site), outbox.as_ref(), former)
                });
            };
            work(&mut roster, &mut place);
            self.metrics()
                .databases
                .set(i64::try_from(roster.len()).unwrap_or(i64::MAX));
        }
        for copy in &gone {
            copy.feed(Item::Delete);
        }
        leaving.extend(gone);
    }

    fn catalogue_write(&self) -> RwLockWriteGuard<'_, Option<Arc<Catalogue>>> {
        self.catalogue.write()
    }

    /// A connection is up.
    pub(crate) fn connected(&self, outbox: &Arc<Outbox>, region: Region) {
        *self.source_region.lock() = Some(region);
        *self.lock_alone_since() = None;
        let mut current = self.lock_outbox();
        *current = Some(Arc::clone(outbox));
        // The catalogue first: what it brings is needed to answer anything at all.
        self.catalogue_copy
            .feed(Item::Connected(Arc::clone(outbox)));
        for copy in self.copies() {
            copy.feed(Item::Connected(Arc::clone(outbox)));
        }
    }

    /// It is down.
    pub(crate) fn disconnected(&self, outbox: &Outbox) {
        let mut current = self.lock_outbox();
        *current = None;
        self.lock_alone_since().get_or_insert_with(Instant::now);
        for copy in self.copies() {
            copy.feed(Item::Disconnected(outbox.number()));
        }
    }

    /// For how long there has been no connection.
    pub(crate) fn alone_for(&self) -> Duration {
        self.lock_alone_since()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Region of the node that this one follows, if it was ever reached.
    pub(crate) fn source_region(&self) -> Option<Region> {
        self.source_region.lock().clone()
    }

    /// Runs something that blocks on the threads for that. `None` if it panicked.
    pub(crate) async fn on_thread<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Option<R> {
        on_thread(&*self.site.threads, job).await
    }

    /// Like [`Core::on_thread`], for work on files. A panic is an error of it.
    pub(crate) async fn on_disk_thread<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let panicked = || Err(io::Error::other("the thread that did it panicked"));
        self.on_thread(job).await.unwrap_or_else(panicked)
    }

    fn lock_alone_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.alone_since.lock()
    }

    fn lock_outbox(&self) -> MutexGuard<'_, Option<Arc<Outbox>>> {
        self.outbox.lock()
    }
}
