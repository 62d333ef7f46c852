//! The databases of a node. Each is opened on demand, and has a [`DatabaseHandle`] while it is open.
//!
//! - [`table`] has the state of each, and [`startup`] fills it.
//! - [`sleep`] closes idle databases, and [`removal`] removes the files of deleted ones.
//! - [`durability`] makes their files durable, so that the Raft log can be purged.
//! - [`install`] fetches copies from a peer, and [`replacement`] puts them in place.
//! - [`repair`] finds damaged copies and has them replaced. [`scrub`] checks pages in the background.

mod durability;
mod error;
mod install;
mod removal;
mod repair;
mod replacement;
mod scrub;
mod sleep;
mod startup;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::RwLock;
use tidemark_engine::{
    Database, Listeners, Options, genesis_position, is_marked_damaged, is_open, mark_damaged,
};
use tidemark_history::Archive;
use tidemark_host::budget::{Holder, Reservation};
use tidemark_host::{DiskFile, DiskPath, on_thread, poll_until};
use tidemark_protocol::{DatabaseId, Failure, LocalId, Position, Seq, with_causes};
use tidemark_replication::read::export_permit;
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::error::io_error;
use self::table::{Asleep, DatabaseState, Table};
use crate::pipeline::{DatabaseHandle, HighestProposed, PipelineContext};

pub(crate) use self::install::{ImageServer, Installer};
pub(crate) use self::repair::Repairer;
pub(crate) use self::table::Row;

pub use self::error::DatabasesError;
pub(crate) use self::install::fuzzing;

/// How long a purge of the Raft log or a stop waits for a writer, which may be in a long statement, before it does without.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replacement or a removal waits for readers, which have their own deadlines.
const READERS_TIMEOUT: Duration = Duration::from_secs(120);
/// The time between two checks whether a database's files are closed.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The number of locks under which files are opened and closed. Databases that share one wait for each other.
const OPEN_LOCKS: usize = 64;
/// A loop over all databases holds the table's lock for this many at a time.
const ROWS_AT_ONCE: usize = 1024;

/// The databases of a node.
#[derive(Debug)]
pub(crate) struct Databases {
    root: DiskPath,
    /// Stays open, so that the kernel reports every failed write to it.
    root_handle: DiskFile,
    options: Options,
    pub(crate) listeners: Arc<Listeners>,
    pub(crate) context: Arc<PipelineContext>,
    /// The store of past states, if the history is enabled. Set before the Raft log is replayed.
    pub(crate) archive: OnceLock<Arc<Archive>>,
    slots: RwLock<Table>,
    /// Databases that were deleted since this process started, or whose removal it finished.
    gone: RwLock<HashSet<LocalId>>,
    /// Databases whose files are being replaced.
    replacing: RwLock<HashSet<LocalId>>,
    /// Databases whose new files are being built or put in place.
    reserved: parking_lot::Mutex<HashSet<LocalId>>,
    /// Databases that may have a partly downloaded image on disk.
    unfinished: parking_lot::Mutex<BTreeSet<LocalId>>,
    /// Databases that were installed from a peer. The next read of the catalogue checks whether they were deleted.
    installed: parking_lot::Mutex<HashSet<LocalId>>,
    /// Databases whose files are being removed.
    removing: parking_lot::Mutex<HashSet<LocalId>>,
    /// Striped locks, held while a database is opened, closed or removed, so the same files are never open twice.
    open_lock: [Mutex<()>; OPEN_LOCKS],
    /// Whether a sync of many databases together has failed. It is locked during each such sync.
    has_sync_failed: parking_lot::Mutex<bool>,
    /// The node is stopping and opens no more databases.
    closed: AtomicBool,
}

impl Databases {
    /// Creates `root` if necessary, and finishes interrupted deletions.
    pub(crate) fn new(
        root: DiskPath,
        options: Options,
        context: Arc<PipelineContext>,
    ) -> Result<Arc<Self>, DatabasesError> {
        root.create_dir_all().map_err(io_error("create", &root))?;
        let gone = removal::finish_removals(&root)?;
        Ok(Arc::new(Self {
            root_handle: root.open().map_err(io_error("open", &root))?,
            root,
            options,
            listeners: Arc::default(),
            context,
            archive: OnceLock::new(),
            slots: RwLock::default(),
            gone: RwLock::new(gone),
            replacing: RwLock::default(),
            reserved: parking_lot::Mutex::default(),
            unfinished: parking_lot::Mutex::default(),
            installed: parking_lot::Mutex::default(),
            removing: parking_lot::Mutex::default(),
            open_lock: std::array::from_fn(|_| Mutex::default()),
            has_sync_failed: parking_lot::Mutex::default(),
            closed: AtomicBool::new(false),
        }))
    }

    /// The databases that have files here, in order. Blocks.
    pub(crate) fn on_disk(&self) -> Result<Vec<LocalId>, DatabasesError> {
        let listed = self.root.list_parsed();
        listed.map_err(io_error("list", &self.root))
    }

    /// Registers a database that the catalogue lists. It gets files when they are needed.
    pub(crate) fn list(&self, database: LocalId) {
        if !self.has(database) && !self.is_gone(database) && !self.is_replacing(database) {
            self.register(database, genesis_position());
        }
    }

    fn register(&self, database: LocalId, durable: Position) {
        let mut slots = self.slots.write();
        if !slots.has(database) {
            self.context.feed.begin(database, durable);
            slots.set_asleep(database, Asleep::unopened(durable));
        }
    }

    /// Whether the database is registered, whether open or closed.
    pub(crate) fn has(&self, database: LocalId) -> bool {
        self.slots.read().has(database)
    }

    /// Returns the handle of an open database, and marks it as recently used.
    pub(crate) fn get(&self, database: LocalId) -> Option<Arc<DatabaseHandle>> {
        let handle = self.peek(database)?;
        handle.note_use(self.budget().scans());
        Some(handle)
    }

    /// Like [`Databases::get`], without marking the database as recently used.
    pub(crate) fn peek(&self, database: LocalId) -> Option<Arc<DatabaseHandle>> {
        self.slots.read().handle(database).cloned()
    }

    /// Returns a committed position that includes every answered write, without opening the database.
    pub(crate) fn newest_committed(&self, database: LocalId) -> Option<Position> {
        // The writer gets a transaction before the feed does, and may answer at once.
        let queued = self.peek(database).and_then(|handle| handle.newest());
        let known = [
            queued,
            self.position(database),
            self.context.feed.newest(database),
        ];
        known.into_iter().flatten().max_by(Position::age)
    }

    /// The applied position. It is `None` if the database is not here, or its files are damaged.
    pub(crate) fn position(&self, database: LocalId) -> Option<Position> {
        let slots = self.slots.read();
        match slots.handle(database) {
            Some(handle) => handle.database().position(),
            None => Some(slots.asleep(database)?.durable),
        }
    }

    /// Whether the local copy of the database is missing, empty, or at no known position.
    pub(crate) fn is_empty(&self, database: LocalId) -> bool {
        self.position(database).is_none_or(|at| at.seq == Seq::ZERO)
    }

    /// Opens a database that was closed as idle. Returns `None` if it is not registered or cannot be opened now.
    pub(crate) async fn wake(self: &Arc<Self>, database: LocalId) -> Option<Arc<DatabaseHandle>> {
        if !self.has(database) {
            return None;
        }
        let opened = self.open(database).await;
        opened
            .inspect_err(|error| tracing::warn!(%database, %error, "a database does not open"))
            .ok()
    }

    /// Like [`Self::wake`], for work that goes through all databases. It does not count as a use, so it pushes no other database out.
    pub(crate) async fn visit(self: &Arc<Self>, database: LocalId) -> Option<Arc<DatabaseHandle>> {
        if let Some(handle) = self.peek(database) {
            return Some(handle);
        }
        self.make_room_for(database).await;
        let handle = self.wake(database).await?;
        handle.note_use(sleep::NEVER_USED);
        Some(handle)
    }

    /// The open databases.
    pub(crate) fn all(&self) -> Vec<Arc<DatabaseHandle>> {
        self.slots.read().handles().cloned().collect()
    }

    /// Describes the databases after `after`, in the order of their ids. `describe` runs under the table's lock, which is released
    /// now and then.
    pub(crate) fn walk<T>(
        &self,
        mut after: Option<LocalId>,
        describe: impl Fn(LocalId, Row<'_>) -> Option<T>,
    ) -> impl Iterator<Item = T> {
        let pieces = std::iter::from_fn(move || {
            let (slots, mut last) = (self.slots.read(), None);
            let rows = slots.after(after).take(ROWS_AT_ONCE);
            let rows = rows.inspect(|(database, _)| last = Some(*database));
            let piece = Vec::from_iter(rows.filter_map(|(id, row)| describe(id, row)));
            after = Some(last?);
            Some(piece)
        });
        pieces.flatten()
    }

    fn open_lock(&self, database: LocalId) -> &Mutex<()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(database);
        let at = usize::try_from(hash % OPEN_LOCKS as u64).expect("below OPEN_LOCKS");
        &self.open_lock[at]
    }

    /// Opens a database, or creates its files. The work continues if the caller is dropped.
    pub(crate) async fn open(
        self: &Arc<Self>,
        database: LocalId,
    ) -> Result<Arc<DatabaseHandle>, DatabasesError> {
        if let Some(handle) = self.get(database) {
            return Ok(handle);
        }
        let opening = tokio::spawn(Arc::clone(self).open_task(database));
        opening.await.map_err(|_| DatabasesError::Stopped)?
    }

    /// Opens a database for a request. Fails if its copy is damaged.
    pub(crate) fn handle(
        self: &Arc<Self>,
        database: LocalId,
    ) -> impl Future<Output = Result<Arc<DatabaseHandle>, Failure>> {
        self.handle_as(database, None)
    }

    /// Like [`Self::handle`], and sets `uuid` as the name of the database in error messages from now on.
    pub(crate) async fn handle_as(
        self: &Arc<Self>,
        database: LocalId,
        uuid: Option<DatabaseId>,
    ) -> Result<Arc<DatabaseHandle>, Failure> {
        let handle = match self.get(database) {
            Some(handle) => handle,
            None => {
                let files = self
                    .reserve_files(database)
                    .await
                    .or_else(|| self.budget().try_reserve_last_handles(Holder::of(database)));
                if files.is_none() && self.peek(database).is_none() {
                    let text = "this node has no file handles or no memory to open the database: try again, or raise its limit of open files";
                    return Err(Failure::overloaded(text));
                }
                let named = uuid.unwrap_or(database.uuid_if_first());
                self.open(database)
                    .await
                    .map_err(|error| error.into_failure(named))?
            }
        };
        handle.named(uuid)
    }

    async fn open_task(
        self: Arc<Self>,
        database: LocalId,
    ) -> Result<Arc<DatabaseHandle>, DatabasesError> {
        let _open_lock = self.open_lock(database).lock().await;
        if let Some(handle) = self.get(database) {
            return Ok(handle);
        }
        if self.closed.load(Ordering::Acquire) {
            return Err(DatabasesError::Stopped);
        }
        if self.is_gone(database) {
            return Err(DatabasesError::Gone { database });
        }
        if self.is_replacing(database) {
            return Err(DatabasesError::Replacing { database });
        }
        let asleep = self.asleep(database);
        let proposed = HighestProposed::new(asleep.map_or(Seq::ZERO, |it| it.proposed));
        let handle = self.open_files(database, proposed).await?;
        if let Some(asleep) = asleep {
            self.check_reached(&handle, asleep.durable, asleep.was_open);
        }
        self.publish(handle)
    }

    /// Marks a newly opened database as damaged if its files are behind `committed`. Files at an unknown position are tolerated on
    /// their first opening, because replaying the Raft log may fix them.
    fn check_reached(&self, handle: &DatabaseHandle, committed: Position, was_open: bool) {
        let found = handle.database().position();
        if found == Some(committed) {
            handle.opened_as_expected.get_or_init(|| committed);
        }
        if found.is_some_and(|found| found.reached(&committed)) {
            return;
        }
        handle.set_committed(committed);
        if found.is_some() || was_open {
            let database = handle.id();
            tracing::error!(%database, ?found, %committed, "the files of a closed database changed");
            self.context.metrics.damaged();
            handle.mark_damaged();
        }
    }

    /// Registers an opened handle. If the database was deleted while it was being opened, marks the handle as deleted and fails.
    fn publish(&self, handle: Arc<DatabaseHandle>) -> Result<Arc<DatabaseHandle>, DatabasesError> {
        let database = handle.id();
        let mut slots = self.slots.write();
        if self.is_gone(database) {
            drop(slots);
            handle.mark_deleted();
            return Err(DatabasesError::Gone { database });
        }
        slots.set_open(Arc::clone(&handle));
        Ok(handle)
    }

    /// Opens the files. The caller holds `open_lock` or is replacing the database, and publishes the handle.
    async fn open_files(
        &self,
        database: LocalId,
        proposed: HighestProposed,
    ) -> Result<Arc<DatabaseHandle>, DatabasesError> {
        let directory = self.directory(database);
        let (options, listeners) = (self.options.clone(), Arc::clone(&self.listeners));
        let context = Arc::clone(&self.context);

        // Opening may read every page, so it runs on a SQL thread.
        let opened = self.on_thread(move || {
            let open = || {
                open(
                    &directory,
                    database,
                    proposed.clone(),
                    &options,
                    &listeners,
                    &context,
                )
            };
            open().or_else(|error| {
                set_aside(&directory, error, &context)?;
                open()
            })
        });
        let handle = opened.await??;
        handle.note_use(self.budget().scans());
        Ok(handle)
    }

    fn asleep(&self, database: LocalId) -> Option<Asleep> {
        self.slots.read().asleep(database)
    }

    /// Keeps a deleted database from being opened again.
    pub(crate) fn mark_gone(&self, database: LocalId) {
        self.gone.write().insert(database);
    }

    /// Whether this process has seen the deletion of the database.
    pub(crate) fn is_gone(&self, database: LocalId) -> bool {
        self.gone.read().contains(&database)
    }

    pub(crate) fn is_replacing(&self, database: LocalId) -> bool {
        self.replacing.read().contains(&database)
    }

    /// Closes all databases. Waits until the last request has ended and deleted databases are removed. Returns false if
    /// that takes longer than `limit`, or if a writer is still in a statement. Its files are then left as after a crash.
    pub(crate) async fn close(&self, limit: Duration) -> bool {
        self.closed.store(true, Ordering::Release);
        for open_lock in &self.open_lock {
            // Wait for a database that is being opened or closed.
            drop(open_lock.lock().await);
        }
        let slots = std::mem::take(&mut *self.slots.write());
        let handles = Vec::from_iter(slots.handles().cloned());
        let drained = |handle: Arc<DatabaseHandle>| async move {
            timeout(WRITER_TIMEOUT, handle.wait_drained()).await.ok()?;
            Some(self.directory(handle.id()))
        };
        let open = join_all(handles.into_iter().map(drained)).await;
        drop(slots);
        let removed = poll_until(limit, || self.removing.lock().is_empty());
        let closed = poll_until(limit, || !open.iter().flatten().any(is_open));
        let (closed, removed) = tokio::join!(closed, removed);
        closed && removed && !open.contains(&None)
    }

    /// Runs file work on a SQL thread.
    async fn on_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DatabasesError> {
        let done = on_thread(&*self.context.environment.threads, job).await;
        done.ok_or(DatabasesError::Stopped)
    }

    /// Drops a value on a SQL thread, because that may close files.
    pub(crate) fn release(&self, value: impl Send + 'static) {
        let threads = &self.context.environment.threads;
        threads.run(Box::new(move || drop(value)));
    }

    /// Returns the permit that an export or a comparison holds, because it may read a whole database.
    pub(crate) fn begin_export(&self) -> Result<Reservation, Failure> {
        export_permit(&self.context.environment.budget, "exports and previews")
    }

    /// Returns the directory of a database's files.
    pub(crate) fn directory(&self, database: LocalId) -> DiskPath {
        self.root.join(database.to_string())
    }
}

fn open(
    directory: &DiskPath,
    database: LocalId,
    proposed: HighestProposed,
    options: &Options,
    listeners: &Arc<Listeners>,
    context: &Arc<PipelineContext>,
) -> Result<Arc<DatabaseHandle>, DatabasesError> {
    let opened = Database::open(directory, database, options)
        .map_err(|source| DatabasesError::Open { database, source })?;
    opened.database.set_listeners(listeners);
    match opened.database.position() {
        Some(position) => tracing::debug!(%database, %position, "database opened"),
        None => tracing::warn!(
            %database,
            durable = %opened.owner.durable(),
            "database opened with content at no known position; the log must bring it to one"
        ),
    }
    let handle = DatabaseHandle::new(opened, directory.to_owned(), proposed, Arc::clone(context));
    handle.map_err(io_error("read", directory))
}

/// Quarantines files that are too corrupt to open, so that the database can be reopened and repaired. Returns `error` if no repair is
/// possible, or during startup, when the operator must decide.
fn set_aside(
    directory: &DiskPath,
    error: DatabasesError,
    context: &PipelineContext,
) -> Result<(), DatabasesError> {
    let can_repair = context.consensus.get().is_some_and(|consensus| {
        // A corrupt request table can only be repaired from another voter, because the history does not store it.
        error.is_damaged_content() || (error.is_damage() && consensus.has_other_voters())
    });
    // Marking the database as damaged twice would overwrite the files that were set aside the first time.
    if !can_repair || is_marked_damaged(directory) {
        return Err(error);
    }
    let error = with_causes(&error);
    tracing::error!(error, "the damaged files of a database are set aside");
    Ok(mark_damaged(directory, &error)?)
}
