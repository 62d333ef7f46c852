//! History: every committed transaction is kept for a while, so that each past state can be had again.
//!
//! A consumer of the committed log, as `ship` is, on every voter by itself: whoever leads next has the same past. It
//! is never asked what a database holds now.
//!
//! 1. The state machine hands over each transaction in log order ([`Archive::record`]), before the database's files
//!    change: the first of a database that has a past nobody kept pins that state, and an image of it is written.
//! 2. [`writer`] packs them, a few seconds' worth at once, into the files of `tidemark_archive`.
//! 3. Before the log is cut, they are synced ([`Archive::sync`]): what a crash takes away the log repeats.
//! 4. [`retention`] removes what is older than is asked for, and more where the disk gets full.
//! 5. [`restore_test`] restores what there is, again and again, and compares.
//! 6. [`backfill`] gets from other members what this voter missed. A restored cell begins with the history of the lost one
//!    ([`inherit`]).
//!
//! Transactions wait for none of it, but the first of a database for its pin, and for the image of a small one. When the
//! disk has no room to spare, or the files fail, transactions go by without being kept. That is a gap: the moment since
//! which nothing was missed ([`coverage`]) moves, and a database's next transaction begins anew with an image.

mod backfill;
mod backup_status;
mod base_image;
mod coverage;
pub(crate) mod disk_space;
mod files;
mod idle;
mod inherit;
mod lookup;
mod past_states;
mod peer;
mod pins;
mod restore_test;
mod retention;
mod routes;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_archive::{ArchiveError, History, Pages};
use tidemark_engine::{EngineError, OpenError, Owner, RebuildError, page_hash};
use tidemark_host::{Environment, Strand, on_thread};
use tidemark_protocol::{DatabaseId, Incarnation, Position, Transaction};
use tokio::sync::{Notify, OwnedMutexGuard, RwLock, Semaphore, oneshot};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use self::backfill::Fetching;
use self::backup_status::Copying;
pub(crate) use self::backup_status::Written;
use self::base_image::IMAGES_MAX;
use self::coverage::Reach;
pub use self::coverage::history_is_whole;
pub use self::inherit::{RestoredCell, inherit_history};
pub use self::lookup::Gap;
pub(crate) use self::past_states::Folder;
use self::past_states::Known;
pub use self::past_states::PastState;
pub use self::peer::Peer;
pub use self::pins::RetentionPins;
use self::restore_test::Proofs;
pub use self::retention::history_is_of_deleted;
pub use self::routes::routes;
use self::writer::Keeper;
use crate::{Databases, OpenDatabase};

/// What the files are told of pages.
pub const PAGES: Pages = Pages {
    hash: page_hash,
    empty: Owner::EMPTY_PAGE,
};

/// The folder's name in a node's directory.
pub const FOLDER: &str = "archive";
/// File in it that says whose it is.
const OWNER: &str = "owner";
/// Extension of a past state that is being made again. Worthless after a crash.
const SCRATCH: &str = "scratch";
/// Longest that a transaction waits in memory until it is written.
const WRITE_EVERY: Duration = Duration::from_secs(10);
/// Bytes of transactions in memory on their way to [`writer`]. Beyond that they go by.
const QUEUED_BYTES_MAX: usize = 256 << 20;

/// A past state cannot be had, or kept.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The files.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The database that an image is of.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A past state, as a database.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The same, being put in place.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// An image cannot be begun now.
    #[error("too many images are being written, or the database's files are behind")]
    Busy,
    /// This database is too large for an image.
    #[error("no room for an image")]
    Large(#[source] ArchiveError),
    /// The thread that did it is gone.
    #[error("the node is shutting down")]
    Stopped,
}

/// What the keeper and those who hand over share.
#[derive(Debug)]
struct Common {
    /// Databases whose next transaction joins what was kept.
    joined: Mutex<HashSet<DatabaseId>>,
    /// Databases whose history could not begin: tried again a little later.
    refused: Mutex<HashSet<DatabaseId>>,
    /// States of which an image is being written.
    imaging: Mutex<Vec<(DatabaseId, Position)>>,
    /// Told when one was written, or not.
    imaged: Notify,
    /// Since when no transaction was missed.
    reach: Mutex<Reach>,
    /// Transactions that were missed, or so many at once, since the start.
    gaps: AtomicUsize,
    /// Told after each gap.
    gapped: Notify,
    /// Times that files were removed.
    removals: AtomicUsize,
    /// Bytes on their way to the keeper, or waiting there.
    queued: AtomicUsize,
    /// Nothing is kept for the moment.
    paused: AtomicBool,
    written: Counter,
    is_paused: Gauge,
    /// Files that were written and synced since who copies them asked. Not set: nobody does.
    fresh: OnceLock<Mutex<Written>>,
}

impl Common {
    fn joined(&self) -> MutexGuard<'_, HashSet<DatabaseId>> {
        self.joined.lock()
    }

    fn refused(&self) -> MutexGuard<'_, HashSet<DatabaseId>> {
        self.refused.lock()
    }

    fn imaging(&self) -> MutexGuard<'_, Vec<(DatabaseId, Position)>> {
        self.imaging.lock()
    }

    fn reach(&self) -> MutexGuard<'_, Reach> {
        self.reach.lock()
    }

    /// A file was written and synced.
    fn is_on_disk(&self, path: &Path) {
        let Some(fresh) = self.fresh.get() else {
            return;
        };
        let name = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
        let database = path.parent().and_then(name);
        let database = database.and_then(|name| name.parse().ok());
        // One that is gone was old.
        let length = std::fs::metadata(path).ok().map(|file| file.len());
        if let (Some(database), Some(name), Some(length)) = (database, name(path), length) {
            let mut fresh = fresh.lock();
            fresh.insert((database, name), length);
        }
    }

    /// Something was committed that is not kept.
    fn missed(&self, database: DatabaseId, now_ms: u64) {
        self.joined().remove(&database);
        self.begins_again(now_ms);
    }

    /// Not everything before this moment is kept.
    fn begins_again(&self, now_ms: u64) {
        let mut reach = self.reach();
        self.gaps.fetch_add(1, Ordering::AcqRel);
        self.gapped.notify_one();
        reach.since_ms = reach.since_ms.max(now_ms);
        reach.is_whole = false;
    }

    fn pause(&self, paused: bool) {
        self.paused.store(paused, Ordering::Release);
        self.is_paused.set(i64::from(paused));
    }
}

/// Where a voter keeps its history, and for how long.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The voter's data directory.
    pub directory: PathBuf,
    /// The folder of the history. The default is [`FOLDER`] in the data directory.
    pub folder: Option<PathBuf>,
    /// The incarnation of the data directory. No other incarnation may use the folder.
    pub incarnation: Incarnation,
    /// How long past states are kept.
    pub retention: Duration,
}

/// The history of a node's databases.
pub struct Archive {
    root: PathBuf,
    kept_for: Duration,
    environment: Environment,
    keeper: Strand<Keeper>,
    common: Arc<Common>,
    images: Arc<Semaphore>,
    ancestry_lookups: Arc<Semaphore>,
    /// Held while the history of a database is begun, or gone on with.
    beginning: tokio::sync::Mutex<()>,
    /// Past states that were begun to be made again.
    scratches: AtomicUsize,
    /// Held by who reads files, and alone by who removes some.
    reading: Arc<RwLock<()>>,
    /// Past states that are read.
    copies: Mutex<Vec<Known>>,
    /// Held while a past state is made again.
    building: Arc<tokio::sync::Mutex<()>>,
    proofs: Proofs,
    fetching: Fetching,
    /// What is known of the copy elsewhere.
    copying: Copying,
    /// States that branches need.
    pub pins: RetentionPins,
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archive")
            .field("root", &self.root)
            .field("common", &self.common)
            .finish_non_exhaustive()
    }
}

impl Archive {
    /// The history of a node, in a folder that is made if need be. The log repeats what came after `index`.
    pub fn open(
        config: &ArchiveConfig,
        index: Option<u64>,
        environment: Environment,
        registry: &mut Registry,
    ) -> io::Result<Arc<Self>> {
        let own = || config.directory.join(FOLDER);
        let root = config.folder.clone().unwrap_or_else(own);
        std::fs::create_dir_all(&root)?;
        claim(&root, config.incarnation)?;
        for entry in std::fs::read_dir(&root)? {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == SCRATCH)
            {
                if path.is_dir() {
                    std::fs::remove_dir_all(path)?;
                } else {
                    std::fs::remove_file(path)?;
                }
            }
        }
        inherit::move_carried(&config.directory, &root)?;
        let now_ms = environment.clock.unix_ms();
        let common = Arc::new(Common {
            joined: Mutex::default(),
            refused: Mutex::default(),
            imaging: Mutex::default(),
            imaged: Notify::new(),
            reach: Mutex::new(Reach::open(&root, index, now_ms)?),
            gaps: AtomicUsize::new(0),
            gapped: Notify::new(),
            removals: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
            paused: AtomicBool::new(false),
            written: Counter::default(),
            is_paused: Gauge::default(),
            fresh: OnceLock::new(),
        });
        let registry = registry.sub_registry_with_prefix("tidemark_history");
        registry.register(
            "written_bytes",
            "Bytes of transactions written to the history, packed",
            common.written.clone(),
        );
        registry.register(
            "paused",
            "1 while transactions are not kept in the history, for lack of room or because its files failed",
            common.is_paused.clone(),
        );
        let copying = Copying::default();
        copying.register(registry);
        let proofs = Proofs::default();
        proofs.register(registry);
        let reach = *common.reach();
        let fetching = Fetching::open(&root, reach, index.is_none() && reach.is_whole, registry);
        let clock = Arc::clone(&environment.clock);
        let keeper = Keeper::new(root.clone(), clock, Arc::clone(&common));
        Ok(Arc::new(Self {
            root,
            kept_for: config.retention,
            keeper: Strand::new(keeper, Arc::clone(&environment.threads), usize::MAX),
            environment,
            common,
            images: Arc::new(Semaphore::new(IMAGES_MAX)),
            beginning: tokio::sync::Mutex::default(),
            scratches: AtomicUsize::new(0),
            reading: Arc::default(),
            copies: Mutex::default(),
            building: Arc::default(),
            proofs,
            fetching,
            copying,
            pins: RetentionPins::default(),
            ancestry_lookups: Arc::new(Semaphore::new(lookup::ANCESTRY_LOOKUPS_MAX)),
        }))
    }

    /// Since when no transaction was missed, in milliseconds since 1970. Never, while none is kept.
    pub fn since_ms(&self) -> u64 {
        if self.common.paused.load(Ordering::Acquire) {
            return u64::MAX;
        }
        self.common.reach().since_ms
    }

    /// Keeps a committed transaction. To be called in log order, before the database's files change.
    pub async fn record(&self, open: &Arc<impl OpenDatabase>, transaction: &Transaction) {
        if self.common.paused.load(Ordering::Acquire) {
            return;
        }
        let header = transaction.header();
        let database = header.database;
        if self.common.joined().contains(&database) {
            return self.hand_over(transaction.clone());
        }
        if self.common.refused().contains(&database) {
            return self.common.missed(database, self.now_ms());
        }
        let open = Arc::clone(open);
        let begun = self.begin(open, header.base, header.next, header.proposed_at_ms);
        match begun.await {
            Ok(()) => self.hand_over(transaction.clone()),
            Err(error) => {
                tracing::warn!(%database, %error, "a transaction is not kept in the history");
                self.common.missed(database, self.now_ms());
                if matches!(error, HistoryError::Archive(_)) {
                    // The disk is the same for all of them.
                    self.common.pause(true);
                } else {
                    self.common.refused().insert(database);
                }
            }
        }
    }

    fn hand_over(&self, transaction: Transaction) {
        let bytes = transaction.memory_bytes();
        let queued = self.common.queued.fetch_add(bytes, Ordering::AcqRel);
        let goes_by = queued > 0 && queued + bytes > QUEUED_BYTES_MAX;
        let posted = if goes_by {
            self.keeper.post(move |keeper| keeper.skip(&transaction))
        } else {
            // Another thread is woken only to write.
            let strand = self.keeper.clone();
            self.keeper.post_here(move |keeper| {
                keeper.keep(transaction);
                if keeper.is_due() {
                    // It has not panicked: this job runs.
                    let _ = strand.post(Keeper::write_due);
                }
            })
        };
        if posted.is_err() {
            // It panicked, and said so.
            self.common.pause(true);
        }
    }

    /// Makes durable what was handed over so far, all that was committed up to `index`. Never fails: what cannot be kept is a gap.
    pub async fn sync(&self, index: Option<u64>) {
        // One that is gone has said so.
        let _ = self.ask(move |keeper| keeper.sync(index)).await;
    }

    /// The databases jumped to where a peer had them, at `index`: what led there is not known here.
    pub async fn skip_to(&self, index: Option<u64>) {
        let now_ms = self.now_ms();
        let forgotten = self.ask(move |keeper| {
            keeper.forget_all(now_ms);
            keeper.sync(index);
        });
        // One that is gone has said so.
        let _ = forgotten.await;
    }

    /// Reads the history of a database, with all that was committed before.
    pub async fn read<T: Send + 'static>(
        &self,
        database: DatabaseId,
        read: impl FnOnce(&History) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, HistoryError> {
        let reading = Arc::clone(&self.reading).read_owned().await;
        let written = self.ask(move |keeper| keeper.write(database));
        written.await.map_err(|_| HistoryError::Stopped)?;
        // Perhaps all of it rests on that.
        self.image_written(database).await;
        let directory = self.directory(database);
        let read = self.on_thread(move || {
            // By the thread, which goes on if the caller gives up.
            let _reading = reading;
            read(&History::open(&directory)?)
        });
        Ok(read.await??)
    }

    /// Waits for the turn to make a past state again: that takes the room of a whole database, and a thread for long.
    async fn turn(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.building).lock_owned().await
    }

    /// Resolves when no image of this database is being written.
    async fn image_written(&self, database: DatabaseId) {
        loop {
            let mut written = pin!(self.common.imaged.notified());
            written.as_mut().enable();
            if self.common.imaging().iter().all(|(of, _)| *of != database) {
                return;
            }
            written.await;
        }
    }

    /// Where a past state of a database is made again: a file of its own each time, for who gave up on the last one may
    /// have left it at work.
    pub(crate) fn scratch(&self, database: DatabaseId) -> PathBuf {
        let number = self.scratches.fetch_add(1, Ordering::Relaxed);
        self.root.join(format!("{database}-{number}.{SCRATCH}"))
    }

    /// The folder of all histories.
    pub(crate) fn folder(&self) -> &Path {
        &self.root
    }

    fn directory(&self, database: DatabaseId) -> PathBuf {
        self.root.join(database.to_string())
    }

    pub fn now_ms(&self) -> u64 {
        self.environment.clock.unix_ms()
    }

    pub async fn on_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HistoryError> {
        let done = on_thread(&*self.environment.threads, job).await;
        done.ok_or(HistoryError::Stopped)
    }

    fn ask<A: Send + 'static>(
        &self,
        question: impl FnOnce(&mut Keeper) -> A + Send + 'static,
    ) -> oneshot::Receiver<A> {
        let (done, answer) = oneshot::channel();
        // Posted in vain, the answer breaks off.
        let _ = self.keeper.post(move |keeper| {
            // Whoever is gone wants no answer.
            let _ = done.send(question(keeper));
        });
        answer
    }

    /// Writes what waits, goes on after a pause, removes what is too old, and proves the rest, until `stop`.
    #[inline(never)]
    pub fn run(
        self: Arc<Self>,
        databases: Arc<dyn Databases>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let work = async move {
            tokio::join!(
                self.write_regularly(),
                self.look_after(&*databases),
                self.prove_regularly(&*databases),
            )
        };
        Box::pin(async move {
            stop.run_until_cancelled(work).await;
        })
    }

    async fn write_regularly(&self) {
        let mut tick = interval(WRITE_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.common.refused().clear();
            self.drop_copies().await;
            if self.common.paused.load(Ordering::Acquire) {
                self.resume().await;
            }
            if self.common.queued.load(Ordering::Acquire) > 0 {
                // One that is gone has said so.
                let _ = self.ask(Keeper::write_all).await;
            }
        }
    }

    /// Stops recording, as a full disk does. It is for tests.
    pub fn pause(&self) {
        self.common.pause(true);
    }

    /// Keeps transactions again, if there is room for them.
    pub async fn resume(&self) {
        let root = self.root.clone();
        let room = self.on_thread(move || disk_space::check(&root, 0)).await;
        if self.keeper.is_poisoned() || !matches!(room, Ok(Ok(()))) {
            return;
        }
        let now_ms = self.now_ms();
        // All that was committed meanwhile went by.
        if self
            .ask(move |keeper| keeper.forget_all(now_ms))
            .await
            .is_ok()
        {
            tracing::info!("transactions are kept in the history again");
            self.common.pause(false);
        }
    }
}

/// Takes the folder for this life of a node's directory. Two that write to it would destroy each other's history.
fn claim(root: &Path, own: Incarnation) -> io::Result<()> {
    let path = root.join(OWNER);
    let read = std::fs::read(&path);
    match read.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tidemark_host::replace_file(&path, format!("{own}\n").as_bytes())
        }
        Ok(owner) if owner.trim() != own.to_string() => {
            let text = format!(
                "'{}' has the history of another data directory, incarnation {}; this one is {own}: give it a folder \
                 of its own",
                root.display(),
                owner.trim()
            );
            Err(io::Error::new(io::ErrorKind::AlreadyExists, text))
        }
        read => read.map(drop),
    }
}
