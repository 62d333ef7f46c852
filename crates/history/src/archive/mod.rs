//! The archive records every committed transaction for a while, so that each past state can be rebuilt.
//!
//! Each voter archives the Raft log independently, so the history survives a failover. Reads of current data never use the archive.
//!
//! 1. The state machine passes each transaction in log order ([`Archive::record`]), before it is applied. If the history
//!    lacks the state before it, [`base_image`] writes an image of that state.
//! 2. The [`writer`] compresses some seconds of transactions at once into the files of `tidemark_archive`, and records their last
//!    positions in the [`ends_file`], with the time up to which they are complete ([`applied_time`]).
//! 3. The files are synced before the Raft log is purged ([`Archive::sync`]). After a crash, unsynced transactions are replayed from
//!    the Raft log.
//! 4. [`retention`] removes what is too old, and more when the disk gets full. [`erasure`] removes whole histories at once.
//! 5. [`restore_test`] regularly rebuilds the states and compares their checksums. [`integrity`] has SQLite check the newest ones.
//! 6. [`backfill`] gets from other members what this voter missed. A recovered cell begins with the history of the lost one
//!    ([`inherit`]).
//!
//! Archiving delays a transaction only if the writer's queue is full, or if the transaction needs a base image. When the disk is
//! full, or the files fail or hang, transactions are not recorded. That is a gap: the [`coverage`] begins again, and the next
//! transaction of each database restarts its history with an image.

mod applied_time;
mod backfill;
mod backup_status;
mod base_image;
mod blocks;
mod branch_file;
mod coverage;
pub(crate) mod disk_space;
mod ends_file;
mod erasure;
mod error;
mod files;
mod idle;
mod inherit;
mod integrity;
mod links;
mod lookup;
mod past_states;
mod peer;
mod pins;
mod restore_test;
mod retention;
mod routes;
mod shared;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tidemark_archive::{ArchiveError, History, PageFormat};
use tidemark_engine::{OpenDatabase, Owner, page_hash};
use tidemark_host::budget::Holder;
use tidemark_host::{DiskPath, Environment, Strand, on_thread};
use tidemark_protocol::{Incarnation, LocalId, Transaction};
use tokio::sync::{OwnedMutexGuard, RwLock, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use self::applied_time::AppliedTime;
use self::backfill::BackfillState;
use self::backup_status::BackupStatus;
use self::coverage::Coverage;
pub use self::coverage::history_is_whole;
use self::ends_file::EndsFile;
pub(crate) use self::erasure::ErasedSet;
pub use self::error::HistoryError;
pub(crate) use self::files::remove_if_present;
pub use self::inherit::{RestoredCell, inherit_history};
use self::integrity::IntegrityMetrics;
pub use self::lookup::{Gap, StateAtTime};
use self::past_states::PastStates;
pub use self::past_states::{PastPages, PastState, REMOTE_PAGES_MAX, RemoteState};
pub use self::peer::Peer;
pub use self::pins::RetentionPins;
use self::restore_test::RestoreTestMetrics;
pub use self::retention::is_history_marked_deleted;
pub use self::routes::routes;
use self::shared::Shared;
pub(crate) use self::shared::SyncedFiles;
use self::writer::Writer;
use crate::Databases;

/// The engine's page format, for the functions of `tidemark_archive`.
pub const PAGES: PageFormat = PageFormat {
    hash: page_hash,
    empty: Owner::EMPTY_PAGE,
};

/// The name of the archive's folder in a data directory.
pub const FOLDER: &str = tidemark_host::data_directory::ARCHIVE;
/// This file holds the incarnation (unique id) of the data directory that owns the archive folder.
const OWNER: &str = tidemark_host::data_directory::OWNER;
/// The extension of temporary files and folders. They are removed at startup.
const SCRATCH: &str = "scratch";
/// A transaction waits in memory at most this long until it is written.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// How long applying the Raft log may block on a full history queue.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a voter keeps its history, and for how long.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The voter's data directory.
    pub directory: DiskPath,
    /// The folder of the history. The default is [`FOLDER`] in the data directory.
    pub folder: Option<DiskPath>,
    /// The incarnation of the data directory. No other incarnation may use the folder.
    pub incarnation: Incarnation,
    /// How long past states are kept.
    pub retention: Duration,
}

/// The histories of all databases of a voter.
#[derive(derive_more::Debug)]
#[debug("Archive {{ root: {root:?}, common: {shared:?}, .. }}")]
pub struct Archive {
    data_directory: DiskPath,
    root: DiskPath,
    retention: Duration,
    environment: Environment,
    writer: Strand<Writer>,
    shared: Arc<Shared>,
    applied_time: parking_lot::Mutex<AppliedTime>,
    /// This lock is held while the history of a database is begun or continued.
    beginning: tokio::sync::Mutex<()>,
    /// Counts the scratch paths that were given out.
    scratches: AtomicUsize,
    /// Readers of history files share this lock. Removing files takes it exclusively.
    reading: Arc<RwLock<()>>,
    /// Serializes retention sweeps and erasures, because each reloads the branches' links.
    removing: tokio::sync::Mutex<()>,
    erased: parking_lot::Mutex<ErasedSet>,
    past_states: PastStates,
    /// This lock is held while a past state is rebuilt.
    rebuilding: Arc<tokio::sync::Mutex<()>>,
    tests: RestoreTestMetrics,
    integrity: IntegrityMetrics,
    backfill: Arc<BackfillState>,
    backup: BackupStatus,
    /// The states that retention must keep, because branches need them.
    pub pins: RetentionPins,
}

impl Archive {
    /// Opens the archive, and creates its folder if need be. The caller replays the Raft log after `index`.
    pub fn open(
        config: &ArchiveConfig,
        index: Option<u64>,
        environment: Environment,
        registry: &mut Registry,
    ) -> io::Result<Arc<Self>> {
        let own = || config.directory.join(FOLDER);
        let root = config.folder.clone().unwrap_or_else(own);
        root.create_dir_all()?;
        tidemark_host::close_folder(&root);
        claim_folder(&root, config.incarnation)?;
        for path in root.list_extensions(&[SCRATCH])? {
            if path.is_dir() {
                path.remove_dir_all()?;
            } else {
                path.remove_file()?;
            }
        }
        inherit::move_inherited(&config.directory, &root)?;
        let now_ms = environment.clock.unix_ms();
        let queued = environment.budget.history_queue_bytes.clone();
        let shared = Arc::new(Shared::new(queued, Coverage::open(&root, index, now_ms)?));
        let registry = registry.sub_registry_with_prefix("tidemark_history");
        let help = "Bytes of transactions written to the history, packed";
        registry.register("written_bytes", help, shared.written.clone());
        let help = "1 while transactions are not kept in the history, for lack of room or because its files failed";
        registry.register("paused", help, shared.is_paused.clone());
        let backup = BackupStatus::default();
        backup.register(registry);
        let tests = RestoreTestMetrics::default();
        tests.register(registry);
        let integrity = IntegrityMetrics::default();
        integrity.register(registry);
        let is_new = index.is_none() && shared.coverage.lock().is_whole;
        let backfill = BackfillState::open(&root, &shared, is_new, registry);
        let clock = Arc::clone(&environment.clock);
        let (ends, unknown) = EndsFile::open(&root)?;
        *shared.grown.lock() = unknown;
        let writer = Writer::new(
            root.clone(),
            clock,
            Arc::clone(&shared),
            ends,
            config.retention,
        )?;
        Ok(Arc::new(Self {
            data_directory: config.directory.clone(),
            root,
            retention: config.retention,
            writer: Strand::new(writer, Arc::clone(&environment.threads), usize::MAX),
            environment,
            shared,
            applied_time: parking_lot::Mutex::default(),
            beginning: tokio::sync::Mutex::default(),
            scratches: AtomicUsize::new(0),
            reading: Arc::default(),
            removing: tokio::sync::Mutex::default(),
            erased: parking_lot::Mutex::default(),
            past_states: PastStates::default(),
            rebuilding: Arc::default(),
            tests,
            integrity,
            backfill,
            backup,
            pins: RetentionPins::default(),
        }))
    }

    /// Returns the Unix time in milliseconds since which every transaction was recorded, or `u64::MAX` while recording is paused.
    pub fn since_ms(&self) -> u64 {
        if self.is_paused() {
            return u64::MAX;
        }
        self.shared.coverage.lock().since_ms
    }

    /// Call this if the clock was wrong at startup, when it read `start_ms`. If the start of gap-free recording was timestamped since
    /// then, it is reset to the current time.
    pub fn correct_coverage(&self, start_ms: u64) {
        let mut coverage = self.shared.coverage.lock();
        if coverage.since_ms >= start_ms {
            coverage.since_ms = self.now_ms();
        }
    }

    /// Whether recording is paused because the disk is full or has failed.
    pub fn is_paused(&self) -> bool {
        self.shared.paused.load(Ordering::Acquire)
    }

    /// Records a committed transaction. Call it in log order, before the transaction is applied.
    pub async fn record(&self, open: &Arc<impl OpenDatabase>, transaction: &Transaction) {
        if self.is_paused() {
            return;
        }
        let header = transaction.header();
        let database = header.database;
        if self.shared.is_recording(database) {
            return self.enqueue(transaction.clone()).await;
        }
        if self.shared.deferred.lock().contains(&database) {
            return self.shared.record_gap(database, self.now_ms());
        }
        let open = Arc::clone(open);
        let begun = self.begin(open, header.base, header.next, header.proposed_at_ms);
        match begun.await {
            Ok(()) => self.enqueue(transaction.clone()).await,
            Err(error) => {
                let causes = tidemark_protocol::with_causes(&error);
                tracing::warn!(%database, error = %causes, "a transaction is not kept in the history");
                self.shared.record_gap(database, self.now_ms());
                if matches!(error, HistoryError::Archive(_)) {
                    // A file error pauses all recording, because all databases share the disk.
                    self.shared.pause(true);
                } else {
                    self.shared.deferred.lock().insert(database);
                }
            }
        }
    }

    async fn enqueue(&self, transaction: Transaction) {
        let bytes = transaction.memory_bytes();
        let pool = &self.shared.queued;
        let is_full = pool.used() > 0 && pool.used() + bytes > pool.size();
        let database = transaction.header().database;
        let posted = if is_full && !Box::pin(self.drain_queue()).await {
            // Drop the transaction now: the writer may not get to this job for long.
            self.writer.post(move |writer| writer.interrupt(database))
        } else {
            let memory = pool.reserve_anyway(Holder::of(database), bytes);
            self.writer
                .post(move |writer| writer.push(transaction, memory))
        };
        if posted.is_err() {
            // The writer has panicked, which is already logged.
            self.shared.pause(true);
        }
    }

    /// Waits for the writer to drain its queue. Returns false on timeout, or at once if an earlier drain is still pending.
    async fn drain_queue(&self) -> bool {
        if self.shared.is_draining.swap(true, Ordering::AcqRel) {
            return false;
        }
        let shared = Arc::clone(&self.shared);
        let written = self.on_writer(move |writer| {
            writer.write_all();
            shared.is_draining.store(false, Ordering::Release);
        });
        let is_done = matches!(timeout(DRAIN_TIMEOUT, written).await, Ok(Ok(())));
        if !is_done {
            tracing::warn!(
                "the history's disk is too slow: transactions are not kept until it has caught up"
            );
        }
        is_done
    }

    /// Makes all recorded transactions durable, which are those committed up to `index`. It never fails: a write error leaves a gap
    /// in the history.
    pub async fn sync(&self, index: Option<u64>) {
        let applied_ms = self.applied_ms();
        let synced = self.on_writer(move |writer| writer.sync(index, applied_ms));
        // Ignore the error: it means that the writer panicked, which is already logged.
        let _ = synced.await;
    }

    /// Makes the recorded transactions of one database durable. A write error leaves a gap in the history.
    pub async fn sync_database(&self, database: LocalId) {
        // Ignore the error: it means that the writer panicked, which is already logged.
        let _ = self
            .on_writer(move |writer| writer.sync_database(database))
            .await;
    }

    /// Records a gap: the voter has installed the databases of a peer at `index`, without the transactions that led there.
    pub async fn skip_to(&self, index: Option<u64>) {
        let now_ms = self.now_ms();
        let forgotten = self.on_writer(move |writer| {
            writer.interrupt_all(now_ms);
            writer.sync(index, None);
        });
        // Ignore the error: it means that the writer panicked, which is already logged.
        let _ = forgotten.await;
    }

    /// Runs `read` on the history of a database, which then has all transactions that were recorded before the call.
    pub async fn read<T: Send + 'static>(
        &self,
        database: LocalId,
        read: impl FnOnce(&History) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, HistoryError> {
        let reading = Arc::clone(&self.reading).read_owned().await;
        let written = self.on_writer(move |writer| writer.write(database));
        written.await.map_err(|_| HistoryError::Stopped)?;
        // Wait for an image that is being written, because every state may depend on it.
        self.wait_for_image(database).await;
        let directory = self.directory(database);
        let read = self.on_thread(move || {
            // The thread holds the lock, because it keeps running if the caller is cancelled.
            let _reading = reading;
            read(&History::open(&directory)?)
        });
        Ok(read.await??)
    }

    /// Waits for the permit to rebuild a past state. There is only one, because a rebuild takes the space of a whole
    /// database and occupies a thread for long.
    async fn rebuild_permit(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.rebuilding).lock_owned().await
    }

    /// Resolves when no image of this database is being written.
    async fn wait_for_image(&self, database: LocalId) {
        loop {
            let mut written = pin!(self.shared.image_done.notified());
            written.as_mut().enable();
            if self
                .shared
                .images_in_progress
                .lock()
                .iter()
                .all(|(of, _)| *of != database)
            {
                return;
            }
            written.await;
        }
    }

    /// Returns a new path for a temporary file or folder. It is never reused, because the thread of a cancelled caller may still use
    /// the last one.
    pub(crate) fn scratch(&self, database: LocalId) -> DiskPath {
        let number = self.scratches.fetch_add(1, Ordering::Relaxed);
        self.root.join(format!("{database}-{number}.{SCRATCH}"))
    }

    pub(crate) fn data_directory(&self) -> &DiskPath {
        &self.data_directory
    }

    /// Returns the folder of all histories.
    pub(crate) fn folder(&self) -> &DiskPath {
        &self.root
    }

    fn directory(&self, database: LocalId) -> DiskPath {
        self.root.join(database.to_string())
    }

    pub fn now_ms(&self) -> u64 {
        self.environment.clock.unix_ms()
    }

    /// Returns the current time as used to decide which states have expired.
    pub(crate) fn expiry_ms(&self) -> u64 {
        self.environment.clock.expiry_ms()
    }

    pub(crate) fn random_bytes(&self) -> [u8; 16] {
        self.environment.random.bytes16()
    }

    /// Returns how long history is kept, in milliseconds.
    pub(crate) fn retention_ms(&self) -> u64 {
        u64::try_from(self.retention.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the oldest time of which states are kept, in milliseconds since 1970.
    pub fn horizon_ms(&self) -> u64 {
        self.expiry_ms().saturating_sub(self.retention_ms())
    }

    /// Returns the oldest time that a restore test must cover. [`Self::horizon_ms`] may include states that are already removed.
    pub(crate) fn tested_since_ms(&self) -> u64 {
        self.now_ms().saturating_sub(self.retention_ms())
    }

    /// Runs a blocking job on the thread pool.
    pub async fn on_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HistoryError> {
        let done = on_thread(&*self.environment.threads, job).await;
        done.ok_or(HistoryError::Stopped)
    }

    fn on_writer<A: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Writer) -> A + Send + 'static,
    ) -> oneshot::Receiver<A> {
        let (done, answer) = oneshot::channel();
        // If the writer has panicked, the job is dropped and the receiver fails.
        let _ = self.writer.post(move |writer| {
            // The caller may have dropped the receiver.
            let _ = done.send(operation(writer));
        });
        answer
    }

    /// Runs the archive's background tasks until `stop`: flushing, resuming after a pause, retention and restore tests.
    #[inline(never)]
    pub fn run(
        self: Arc<Self>,
        databases: Arc<dyn Databases>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        self.date_by(&databases);
        let work = async move {
            tokio::join!(
                self.write_regularly(),
                self.maintain(&*databases),
                self.test_regularly(&*databases),
                self.check_integrity_regularly(&*databases),
            )
        };
        Box::pin(async move {
            stop.run_until_cancelled(work).await;
        })
    }

    async fn write_regularly(&self) {
        let mut tick = interval(WRITE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.shared.deferred.lock().clear();
            self.evict_past_states().await;
            if self.is_paused() {
                self.resume().await;
            }
            let has_grown = !self.shared.grown.lock().is_empty();
            if has_grown || self.shared.queued.used() > 0 {
                self.confirm_date().await;
                let applied_ms = self.applied_ms();
                let written = self.on_writer(move |writer| {
                    writer.write_all();
                    writer.confirm_complete(applied_ms);
                    writer.save_end_positions();
                });
                // Ignore the error: it means that the writer panicked, which is already logged.
                let _ = written.await;
            }
        }
    }

    /// Stops recording, as a full disk does. It is for tests.
    pub fn pause(&self) {
        self.shared.pause(true);
    }

    /// Resumes recording, if the disk has space.
    pub fn resume(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let root = self.root.clone();
            let room = self.on_thread(move || disk_space::check(&root, 0)).await;
            if !self.is_paused() || self.writer.is_poisoned() || !matches!(room, Ok(Ok(()))) {
                return;
            }
            let now_ms = self.now_ms();
            // Record a gap in all histories, because no transaction was recorded during the pause.
            if self
                .on_writer(move |writer| writer.interrupt_all(now_ms))
                .await
                .is_ok()
            {
                tracing::info!("transactions are kept in the history again");
                self.shared.pause(false);
            }
        })
    }
}

/// Claims the folder for this incarnation. Two nodes that wrote to it would destroy each other's history.
fn claim_folder(root: &DiskPath, own: Incarnation) -> io::Result<()> {
    let path = root.join(OWNER);
    let read = path.read();
    match read.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            path.replace(format!("{own}\n").as_bytes())
        }
        Ok(owner) if owner.trim() != own.to_string() => {
            let text = format!(
                "'{}' has the history of another data directory, incarnation {}; this one is {own}: give it a folder \
                 of its own. If no other node uses this folder, its file '{OWNER}' is damaged: remove that",
                root.display(),
                owner.trim().escape_debug()
            );
            Err(io::Error::new(io::ErrorKind::AlreadyExists, text))
        }
        read => read.map(drop),
    }
}
