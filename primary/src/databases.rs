//! The databases of a node: one [`Line`] each while it is open. Opened on demand, put to sleep when nobody
//! uses them, dropped with their files.

mod removal;
mod sleep;
mod slot;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use tidemark_engine::{
    Database, EngineError, OpenError, Options, Prepared, RebuildError, SMALL_BYTES_MAX,
    genesis_position, is_marked, mark_damaged,
};
use tidemark_host::Threads;
use tidemark_protocol::{DatabaseId, Position, Seq, with_causes};
use tokio::sync::{Mutex, oneshot};

pub(crate) use self::slot::Asleep;
use self::slot::Slot;
use crate::pipeline::{HighestProposed, Line, PipelineContext, adopt_fetched};

/// Longest that a database to be replaced or removed waits for its readers, who have deadlines of their own.
const READERS_WAIT: Duration = Duration::from_secs(120);
/// Longest that the log waits for a database that is being replaced.
const REPLACED_WAIT: Duration = Duration::from_secs(180);
/// How often it is looked whether the last user of a database is gone.
const CLOSE_CHECK: Duration = Duration::from_millis(1);
/// Locks under which files are opened and closed. Databases that share one wait for each other.
const CHANGING: usize = 64;

/// A database cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabasesError {
    /// The engine refused.
    #[error("cannot open database {database}")]
    Open {
        /// Which.
        database: DatabaseId,
        /// Why.
        #[source]
        source: OpenError,
    },
    /// A file operation failed.
    #[error("cannot {doing} {path}", path = path.display())]
    Io {
        /// What was being done.
        doing: &'static str,
        /// To what.
        path: PathBuf,
        /// Why it failed.
        #[source]
        source: std::io::Error,
    },
    /// It was deleted. Its UUID is never used again.
    #[error("database {database} was deleted")]
    Gone {
        /// Which.
        database: DatabaseId,
    },
    /// A peer's copy is taking the place of the one here.
    #[error("database {database} is being replaced by a peer's copy")]
    Replacing {
        /// Which.
        database: DatabaseId,
    },
    /// The files of the old copy are still being read.
    #[error("database {database} is still read after {waited:?}")]
    StillRead {
        /// Which.
        database: DatabaseId,
        /// How long that was waited for.
        waited: Duration,
    },
    /// More was committed here than the peer's copy has.
    #[error("database {database} went on while a peer's copy came in")]
    WentOn {
        /// Which.
        database: DatabaseId,
    },
    /// The new files could not be put in place.
    #[error("cannot replace database {database}")]
    Replace {
        /// Which.
        database: DatabaseId,
        /// Why.
        #[source]
        source: RebuildError,
    },
    /// An open database failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The thread that did it is gone.
    #[error("the node is shutting down")]
    Stopped,
}

impl DatabasesError {
    /// Whether the files of the database could be read, and are not what was written.
    pub(crate) fn is_damage(&self) -> bool {
        self.is_damaged_content()
            || matches!(self, Self::Io { source, .. } if source.kind() == std::io::ErrorKind::InvalidData)
    }

    /// Whether the damage is in the database itself, and not in its table of requests.
    fn is_damaged_content(&self) -> bool {
        matches!(
            self,
            Self::Open {
                source: OpenError::NotADatabase { .. }
                    | OpenError::Storage(EngineError::Damaged { .. }),
                ..
            }
        )
    }
}

/// Looked up by every request. Ids are ours: nobody can choose them to collide. And the order is the same in every run of a
/// simulation.
type Slots = HashMap<DatabaseId, Slot, foldhash::fast::FixedState>;

/// The databases of a node.
#[derive(Debug)]
pub(crate) struct Databases {
    root: PathBuf,
    options: Options,
    context: Arc<PipelineContext>,
    slots: RwLock<Slots>,
    /// Looks at which databases are idle, counted: the time that lines note their uses by.
    looks: AtomicU64,
    /// Those that were deleted since this process started, or whose files it found on the way out.
    gone: RwLock<HashSet<DatabaseId>>,
    /// Those whose files are being replaced.
    replacing: RwLock<HashSet<DatabaseId>>,
    /// Those whose new files are made or put in place.
    arriving: parking_lot::Mutex<HashSet<DatabaseId>>,
    /// Those of peers' states that were taken over, for the catalogue to look through.
    taken_over: parking_lot::Mutex<HashSet<DatabaseId>>,
    /// Those whose files are being removed.
    removing: parking_lot::Mutex<HashSet<DatabaseId>>,
    /// Held while one is being opened, closed or dropped: nobody opens the same files twice.
    changing: [Mutex<()>; CHANGING],
    /// Nothing is opened any more.
    closed: AtomicBool,
}

/// A peer's copy of a database on its way. Whoever writes any of its files owns this until it ends: what
/// was broken off may still run when the next try begins, and two of them would share their files.
#[derive(Debug)]
pub(crate) struct Arrival {
    databases: Arc<Databases>,
    database: DatabaseId,
}

impl Drop for Arrival {
    fn drop(&mut self) {
        self.databases.arriving().remove(&self.database);
    }
}

impl Databases {
    /// Those below `root`, which is made if need be. What a deletion left behind is removed.
    pub(crate) fn new(
        root: PathBuf,
        options: Options,
        context: Arc<PipelineContext>,
    ) -> Result<Arc<Self>, DatabasesError> {
        std::fs::create_dir_all(&root).map_err(io("create", &root))?;
        let gone = removal::finish_removals(&root)?;
        Ok(Arc::new(Self {
            root,
            options,
            context,
            slots: RwLock::default(),
            looks: AtomicU64::new(0),
            gone: RwLock::new(gone),
            replacing: RwLock::default(),
            arriving: parking_lot::Mutex::default(),
            taken_over: parking_lot::Mutex::default(),
            removing: parking_lot::Mutex::default(),
            changing: std::array::from_fn(|_| Mutex::default()),
            closed: AtomicBool::new(false),
        }))
    }

    /// The databases that have files here.
    pub(crate) fn on_disk(&self) -> Result<Vec<DatabaseId>, DatabasesError> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.root).map_err(io("list", &self.root))? {
            let entry = entry.map_err(io("list", &self.root))?;
            if let Some(Ok(id)) = entry.file_name().to_str().map(str::parse) {
                found.push(id);
            }
        }
        Ok(found)
    }

    /// Takes note of those that have files here. `durable` says where they were when the log that is left
    /// began. Large ones are opened at once, for that takes time; small ones when they are needed.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        durable: &HashMap<DatabaseId, Position>,
    ) -> Result<(), DatabasesError> {
        for database in self.on_disk()? {
            let at = durable.get(&database).copied();
            self.note(database, at.unwrap_or_else(genesis_position));
            // The catalogue is open already.
            if let (Some(line), Some(at)) = (self.peek(database), at)
                && line.database().position().is_none()
            {
                line.lacks(at);
            }
            let main = self.directory(database).join("main.db");
            let large = std::fs::metadata(main).is_ok_and(|file| file.len() > SMALL_BYTES_MAX);
            if large {
                self.open(database).await?;
            }
        }
        Ok(())
    }

    /// A listed database is here from now on, if it was not before. It gets files when they are needed.
    pub(crate) fn list(&self, database: DatabaseId) {
        if !self.has(database) && !self.is_gone(database) && !self.is_replacing(database) {
            self.note(database, genesis_position());
        }
    }

    fn note(&self, database: DatabaseId, durable: Position) {
        let mut slots = self.slots_write();
        slots.entry(database).or_insert_with(|| {
            self.context.feed.begin(database, durable);
            Slot::Asleep(Asleep {
                durable,
                was_open: false,
                proposed: HighestProposed::default(),
            })
        });
    }

    /// Whether it is here, open or asleep.
    pub(crate) fn has(&self, database: DatabaseId) -> bool {
        self.slots().contains_key(&database)
    }

    /// An open one, which is being used by that.
    pub(crate) fn get(&self, database: DatabaseId) -> Option<Arc<Line>> {
        let line = self.peek(database)?;
        line.note_use(self.looks.load(Ordering::Relaxed));
        Some(line)
    }

    /// As [`Databases::get`], without counting as a use.
    fn peek(&self, database: DatabaseId) -> Option<Arc<Line>> {
        match self.slots().get(&database)? {
            Slot::Open(line) => Some(Arc::clone(line)),
            Slot::Asleep(_) => None,
        }
    }

    /// Where one stands. `None`: it is not here, or its files are damaged.
    pub(crate) fn position(&self, database: DatabaseId) -> Option<Position> {
        match self.slots().get(&database)? {
            Slot::Open(line) => line.database().position(),
            Slot::Asleep(slot) => Some(slot.durable),
        }
    }

    /// Whether its files here are not known to hold any transaction.
    pub(crate) fn is_empty(&self, database: DatabaseId) -> bool {
        self.position(database).is_none_or(|at| at.seq == Seq::ZERO)
    }

    /// One that is here, opened if it sleeps. `None`: it is not here, or cannot be opened at the moment.
    pub(crate) async fn wake(self: &Arc<Self>, database: DatabaseId) -> Option<Arc<Line>> {
        if !self.has(database) {
            return None;
        }
        let opened = self.open(database).await;
        opened
            .inspect_err(|error| tracing::warn!(%database, %error, "a database does not open"))
            .ok()
    }

    /// All open ones.
    pub(crate) fn all(&self) -> Vec<Arc<Line>> {
        self.all_and_asleep().0
    }

    /// All open ones, and where those are that sleep: at one moment.
    pub(crate) fn all_and_asleep(&self) -> (Vec<Arc<Line>>, HashMap<DatabaseId, Position>) {
        let slots = self.slots();
        let mut lines = Vec::new();
        let mut asleep = HashMap::new();
        for (database, slot) in &*slots {
            match slot {
                Slot::Open(line) => lines.push(Arc::clone(line)),
                Slot::Asleep(slot) => drop(asleep.insert(*database, slot.durable)),
            }
        }
        (lines, asleep)
    }

    /// Uses are noted as of another look from now on.
    fn begin_look(&self) -> u64 {
        self.looks.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn changing(&self, database: DatabaseId) -> &Mutex<()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(database);
        let at = usize::try_from(hash % CHANGING as u64).expect("below CHANGING");
        &self.changing[at]
    }

    /// Opens one, or makes it if it has no files yet. Goes on to its end even if the caller does not.
    pub(crate) async fn open(
        self: &Arc<Self>,
        database: DatabaseId,
    ) -> Result<Arc<Line>, DatabasesError> {
        if let Some(line) = self.get(database) {
            return Ok(line);
        }
        let opening = tokio::spawn(Arc::clone(self).open_here(database));
        opening.await.map_err(|_| DatabasesError::Stopped)?
    }

    async fn open_here(self: Arc<Self>, database: DatabaseId) -> Result<Arc<Line>, DatabasesError> {
        let _changing = self.changing(database).lock().await;
        if let Some(line) = self.get(database) {
            return Ok(line);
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
        let proposed = asleep.as_ref().map(|asleep| asleep.proposed.clone());
        let line = self
            .open_files(database, proposed.unwrap_or_default())
            .await?;
        if let Some(asleep) = asleep {
            self.check_reached(&line, asleep.durable, asleep.was_open);
        }
        self.put_to_work(line)
    }

    /// Marks a line that was just opened as damaged if its files lack what is `committed`. Content at no known position is
    /// left to the log, unless this process had the files open before.
    fn check_reached(&self, line: &Line, committed: Position, was_open: bool) {
        let found = line.database().position();
        if found.is_some_and(|found| found.reached(&committed)) {
            return;
        }
        line.lacks(committed);
        if found.is_some() || was_open {
            let database = line.id();
            tracing::error!(%database, ?found, %committed, "the files of a closed database changed");
            self.context.metrics.damaged();
            line.mark_damaged();
        }
    }

    /// Lets everybody have it, unless it was deleted meanwhile: whoever did so found no line.
    fn put_to_work(&self, line: Arc<Line>) -> Result<Arc<Line>, DatabasesError> {
        let database = line.id();
        let mut slots = self.slots_write();
        if self.is_gone(database) {
            drop(slots);
            line.deleted();
            return Err(DatabasesError::Gone { database });
        }
        slots.insert(database, Slot::Open(Arc::clone(&line)));
        Ok(line)
    }

    /// As [`Databases::open`], once it is not being replaced any more: for the log, which cannot go on
    /// without it.
    pub(crate) async fn open_replaced(
        self: &Arc<Self>,
        database: DatabaseId,
    ) -> Result<Arc<Line>, DatabasesError> {
        let opened = async {
            loop {
                match self.open(database).await {
                    Err(DatabasesError::Replacing { .. }) => tokio::time::sleep(CLOSE_CHECK).await,
                    opened => return opened,
                }
            }
        };
        let opened = tokio::time::timeout(REPLACED_WAIT, opened).await;
        opened.unwrap_or(Err(DatabasesError::Replacing { database }))
    }

    /// Opens the files, for the caller to put to work. `changing` is held, or it is being replaced.
    async fn open_files(
        &self,
        database: DatabaseId,
        proposed: HighestProposed,
    ) -> Result<Arc<Line>, DatabasesError> {
        let directory = self.directory(database);
        let options = self.options.clone();
        let context = Arc::clone(&self.context);
        let (done, opened) = oneshot::channel();
        // Opening reads and hashes every page: not on a thread that answers requests.
        self.context.environment.threads.run(Box::new(move || {
            let open = || {
                open(
                    &directory,
                    database,
                    proposed.clone(),
                    &options,
                    Arc::clone(&context),
                )
            };
            let result = open().or_else(|error| {
                set_aside(&directory, error, &context)?;
                open()
            });
            // Whoever is gone wants no database.
            let _ = done.send(result);
        }));
        let line = opened.await.map_err(|_| DatabasesError::Stopped)??;
        line.note_use(self.looks.load(Ordering::Relaxed));
        Ok(line)
    }

    fn asleep(&self, database: DatabaseId) -> Option<Asleep> {
        match self.slots().get(&database)? {
            Slot::Asleep(asleep) => Some(asleep.clone()),
            Slot::Open(_) => None,
        }
    }

    /// From now on nobody opens it any more.
    pub(crate) fn mark_gone(&self, database: DatabaseId) {
        let mut gone = self.gone.write();
        gone.insert(database);
    }

    /// Whether it was deleted, as far as this process knows.
    pub(crate) fn is_gone(&self, database: DatabaseId) -> bool {
        let gone = self.gone.read();
        gone.contains(&database)
    }

    /// Reserves a database for a peer's copy: for making its files and for [`Databases::replace`].
    pub(crate) fn expect(
        self: &Arc<Self>,
        database: DatabaseId,
    ) -> Result<Arrival, DatabasesError> {
        if !self.arriving().insert(database) {
            return Err(DatabasesError::Replacing { database });
        }
        let arrival = Arrival {
            databases: Arc::clone(self),
            database,
        };
        // Only now: whoever removes it marks it before looking for arrivals.
        if self.is_gone(database) {
            return Err(DatabasesError::Gone { database });
        }
        Ok(arrival)
    }

    fn arriving(&self) -> parking_lot::MutexGuard<'_, HashSet<DatabaseId>> {
        self.arriving.lock()
    }

    /// Puts a peer's copy in place of the files of a database, or where there were none, and opens it.
    /// Reads in progress end on the old files first. Goes on to its end even if the caller does not.
    pub(crate) async fn replace(
        self: &Arc<Self>,
        arrival: Arrival,
        copy: Prepared,
    ) -> Result<(), DatabasesError> {
        let replacing = tokio::spawn(Arc::clone(self).replace_here(arrival, copy));
        replacing.await.map_err(|_| DatabasesError::Stopped)?
    }

    async fn replace_here(
        self: Arc<Self>,
        arrival: Arrival,
        copy: Prepared,
    ) -> Result<(), DatabasesError> {
        let database = arrival.database;
        let old = {
            let _changing = self.changing(database).lock().await;
            if self.is_gone(database) {
                return Err(DatabasesError::Gone { database });
            }
            self.replacing_write().insert(database);
            self.slots_write().remove(&database)
        };
        let replaced = self.replace_closed(database, old, copy).await;
        let _changing = self.changing(database).lock().await;
        self.replacing_write().remove(&database);
        if self.is_gone(database) && replaced.is_err() {
            return Err(DatabasesError::Gone { database });
        }
        let (line, content) = replaced?;
        self.put_to_work(line)?;
        match content {
            Content::New => Ok(()),
            Content::Old => Err(DatabasesError::WentOn { database }),
        }
    }

    /// The line on what is there in the end, for the caller to put to work.
    async fn replace_closed(
        &self,
        database: DatabaseId,
        old: Option<Slot>,
        copy: Prepared,
    ) -> Result<(Arc<Line>, Content), DatabasesError> {
        let directory = self.directory(database);
        let (handed, durable, proposed) = match old {
            Some(Slot::Open(old)) => {
                old.retire().await;
                (Some(old.watch_newest()), None, old.proposed().clone())
            }
            Some(Slot::Asleep(old)) => (None, Some(old.durable), old.proposed),
            None => (None, None, HighestProposed::default()),
        };
        if !self
            .are_closed(std::slice::from_ref(&directory), READERS_WAIT)
            .await
        {
            let waited = READERS_WAIT;
            // What is committed from now on has no place to go to.
            self.context.give_up(format!(
                "database {database} is still read after {waited:?}"
            ));
            return Err(DatabasesError::StillRead { database, waited });
        }
        // Only now: until the files closed, the log could hand a transaction to the old line.
        let newest = handed.and_then(|handed| handed.get()).or(durable);
        if let Some(newest) = newest.filter(|newest| !copy.position().reached(newest)) {
            // Nothing may be lost of that: the old copy again.
            let line = self.open_files(database, proposed).await?;
            self.check_reached(&line, newest, true);
            return Ok((line, Content::Old));
        }
        let (done, installed) = oneshot::channel();
        self.threads().run(Box::new(move || {
            // Whoever is gone wants no outcome.
            let _ = done.send(put_in_place(&directory, database, copy));
        }));
        installed.await.map_err(|_| DatabasesError::Stopped)??;
        let line = self.open_files(database, proposed).await?;
        Ok((line, Content::New))
    }

    /// Whether a peer's copy is taking the place of the one here.
    pub(crate) fn is_replacing(&self, database: DatabaseId) -> bool {
        let replacing = self.replacing.read();
        replacing.contains(&database)
    }

    fn slots(&self) -> parking_lot::RwLockReadGuard<'_, Slots> {
        self.slots.read()
    }

    fn slots_write(&self) -> parking_lot::RwLockWriteGuard<'_, Slots> {
        self.slots.write()
    }

    fn replacing_write(&self) -> parking_lot::RwLockWriteGuard<'_, HashSet<DatabaseId>> {
        self.replacing.write()
    }

    /// These were taken over from a peer, some of them perhaps deleted a moment later: the catalogue, which
    /// came with them, says so, and is to be read again.
    pub(crate) fn note_taken_over(&self, databases: HashSet<DatabaseId>) {
        self.put_back_taken_over(databases);
        self.context.catalogue_changed.notify_one();
    }

    /// As [`Databases::note_taken_over`], for who took it and could not read the catalogue.
    pub(crate) fn put_back_taken_over(&self, databases: HashSet<DatabaseId>) {
        self.taken_over.lock().extend(databases);
    }

    /// Takes what was noted. Only a catalogue that is read later says anything about it.
    pub(crate) fn take_taken_over(&self) -> HashSet<DatabaseId> {
        std::mem::take(&mut *self.taken_over.lock())
    }

    /// The threads that run SQL.
    pub(crate) fn threads(&self) -> &Arc<dyn Threads> {
        &self.context.environment.threads
    }

    /// Lets go of all of them, and waits until their files are closed: until the last request that uses
    /// one has ended, and deleted ones are removed. False if that did not happen within `limit`.
    pub(crate) async fn close(&self, limit: Duration) -> bool {
        self.closed.store(true, Ordering::Release);
        for changing in &self.changing {
            // What is being opened or closed comes to its end.
            drop(changing.lock().await);
        }
        let slots = std::mem::take(&mut *self.slots_write());
        let open = slots
            .iter()
            .filter(|(_, slot)| matches!(slot, Slot::Open(_)));
        let open: Vec<_> = open
            .map(|(database, _)| self.directory(*database))
            .collect();
        drop(slots);
        let removed = async {
            while !self.removing().is_empty() {
                tokio::time::sleep(CLOSE_CHECK).await;
            }
        };
        let removed = tokio::time::timeout(limit, removed);
        let (closed, removed) = tokio::join!(self.are_closed(&open, limit), removed);
        closed && removed.is_ok()
    }

    /// Waits until nobody holds these files open. False if that did not happen within `limit`.
    async fn are_closed(&self, directories: &[PathBuf], limit: Duration) -> bool {
        let closed = async {
            while directories
                .iter()
                .any(|directory| tidemark_engine::is_open(directory))
            {
                tokio::time::sleep(CLOSE_CHECK).await;
            }
        };
        tokio::time::timeout(limit, closed).await.is_ok()
    }

    /// Where a database's files are.
    pub(crate) fn directory(&self, database: DatabaseId) -> PathBuf {
        self.root.join(database.to_string())
    }
}

/// Which content a replacement ended with.
#[derive(Debug)]
enum Content {
    /// The peer's copy.
    New,
    /// What was there, because it went on meanwhile.
    Old,
}

fn open(
    directory: &Path,
    database: DatabaseId,
    proposed: HighestProposed,
    options: &Options,
    context: Arc<PipelineContext>,
) -> Result<Arc<Line>, DatabasesError> {
    let opened = Database::open(directory, database, options)
        .map_err(|source| DatabasesError::Open { database, source })?;
    match opened.database.position() {
        Some(position) => tracing::debug!(%database, %position, "database opened"),
        None => tracing::warn!(
            %database,
            durable = %opened.owner.durable(),
            "database opened with content at no known position; the log must bring it to one"
        ),
    }
    Line::new(opened, directory.to_owned(), proposed, context).map_err(io("read", directory))
}

/// Sets aside files that are too damaged to open, so that the database opens at no position and is repaired. Otherwise
/// returns the `error`. A node that is starting refuses them instead, and leaves the decision to its operator.
fn set_aside(
    directory: &Path,
    error: DatabasesError,
    context: &PipelineContext,
) -> Result<(), DatabasesError> {
    let can_repair = context.consensus.get().is_some_and(|consensus| {
        // The history has no table of requests.
        error.is_damaged_content() || (error.is_damage() && consensus.has_other_voters())
    });
    // A second mark would overwrite what the first one set aside.
    if !can_repair || is_marked(directory) {
        return Err(error);
    }
    let error = with_causes(&error);
    tracing::error!(error, "the damaged files of a database are set aside");
    Ok(mark_damaged(directory, &error)?)
}

/// The order matters, see [`crate::install`].
fn put_in_place(
    directory: &Path,
    database: DatabaseId,
    copy: Prepared,
) -> Result<(), DatabasesError> {
    fail::fail_point!("primary::before_adopt");
    adopt_fetched(directory).map_err(io("renew the table of requests in", directory))?;
    fail::fail_point!("primary::before_install");
    let installed = copy.install();
    installed.map_err(|source| DatabasesError::Replace { database, source })?;
    Ok(())
}

fn io<'a>(doing: &'static str, path: &'a Path) -> impl Fn(std::io::Error) -> DatabasesError + 'a {
    move |source| DatabasesError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}
