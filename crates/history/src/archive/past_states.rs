//! Rebuilds past states. A state that is queried is a database of its own, which stays in a cache while it is used.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_archive::State;
use tidemark_engine::{Database, Opened, Options, Owner, Prepared};
use tidemark_protocol::{DatabaseId, Position};
use tokio::time::Instant;

use super::files::{ScratchFolder, failed};
use super::{Archive, HistoryError, PAGES, disk_space};

/// The cache holds at most this many states. Evicted ones live on while they are read. Each takes the space of a whole
/// database.
const CACHED_MAX: usize = 4;
/// A state stays in the cache this long after its last use.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A past state, open for reading.
#[derive(Debug)]
pub struct PastState {
    database: Arc<Database>,
    /// It is never locked. It keeps the files open.
    _owner: Mutex<Owner>,
    // This field is last, so that the folder is removed after the files are closed.
    _folder: ScratchFolder,
}

impl PastState {
    /// Returns the database that has this state.
    pub fn database(&self) -> &Arc<Database> {
        &self.database
    }
}

/// A past state that may be asked for again.
#[derive(Debug)]
pub(super) struct CachedState {
    database: DatabaseId,
    position: Position,
    used: Instant,
    state: Arc<PastState>,
}

impl Archive {
    /// Opens the state at a position for reading. A rebuild continues if the caller gives up, so a query that took too long
    /// finds the state the next time.
    pub async fn past_state(
        self: &Arc<Self>,
        database: DatabaseId,
        position: Position,
        options: Options,
    ) -> Result<Arc<PastState>, HistoryError> {
        if let Some(state) = self.cached_state(database, position) {
            return Ok(state);
        }
        // Wait without the permit, which other callers need.
        self.image_written(database).await;
        let permit = self.rebuild_permit().await;
        // The last holder of the permit may have rebuilt the same state.
        if let Some(state) = self.cached_state(database, position) {
            return Ok(state);
        }
        let archive = Arc::clone(self);
        let rebuilding = tokio::spawn(async move {
            let _permit = permit;
            archive.open_past_state(database, position, options).await
        });
        rebuilding.await.map_err(|_| HistoryError::Stopped)?
    }

    /// Rebuilds a past state in a file that has no name, and checks its checksum.
    pub async fn build_state(
        &self,
        database: DatabaseId,
        position: Position,
    ) -> Result<State, HistoryError> {
        let (scratch, root) = (self.scratch(database), self.root.clone());
        let permit = self.rebuild_permit().await;
        let built = self.read(database, move |history| {
            let _permit = permit;
            disk_space::check(&root, history.state_bytes_max())?;
            let state = State::build(history, position, &scratch, PAGES)?;
            state.unlink()?;
            Ok(state)
        });
        built.await
    }

    /// Rebuilds the newest state of a database as a durable [`Prepared`] file in `folder`. Returns `None` if the history has a
    /// state after `position`.
    ///
    /// The thread that writes holds `guard`, even if the caller gives up. The caller gets it back on success.
    pub async fn prepare_newest<G: Send + 'static>(
        &self,
        database: DatabaseId,
        position: Position,
        folder: PathBuf,
        guard: G,
    ) -> Result<Option<G>, HistoryError> {
        let permit = self.rebuild_permit().await;
        let built = self.read(database, move |history| {
            let _permit = permit;
            let stretches = history.stretches();
            if stretches.iter().any(|kept| !position.reached(&kept.last)) {
                return Ok(None);
            }
            disk_space::check(&folder, history.state_bytes_max())?;
            State::build(history, position, &Prepared::path_in(&folder), PAGES)?.sync()?;
            Ok(Some(guard))
        });
        built.await
    }

    async fn open_past_state(
        &self,
        database: DatabaseId,
        position: Position,
        options: Options,
    ) -> Result<Arc<PastState>, HistoryError> {
        let folder = self.scratch(database);
        let root = self.folder().to_owned();
        let made = self.read(database, move |history| {
            disk_space::check(&root, history.state_bytes_max())?;
            let folder = ScratchFolder::new(folder);
            let made = std::fs::create_dir_all(folder.path());
            made.map_err(|error| failed("make", folder.path(), error))?;
            State::build(history, position, &Prepared::path_in(folder.path()), PAGES)?;
            Ok(folder)
        });
        let folder = made.await?;
        let opened = self.on_thread(move || {
            Prepared::verified(folder.path(), database, position)?.install()?;
            let Opened { database, owner } = Database::open(folder.path(), database, &options)?;
            Ok::<_, HistoryError>(PastState {
                database,
                _owner: Mutex::new(owner),
                _folder: folder,
            })
        });
        let state = Arc::new(opened.await??);
        self.past_states.lock().push(CachedState {
            database,
            position,
            used: Instant::now(),
            state: Arc::clone(&state),
        });
        self.evict_past_states().await;
        Ok(state)
    }

    fn cached_state(&self, database: DatabaseId, position: Position) -> Option<Arc<PastState>> {
        let mut past_states = self.past_states.lock();
        let wanted = |cached: &&mut CachedState| {
            // A damaged one is rebuilt.
            (cached.database, cached.position) == (database, position)
                && cached.state.database.damage().is_none()
        };
        let cached = past_states.iter_mut().find(wanted)?;
        cached.used = Instant::now();
        Some(Arc::clone(&cached.state))
    }

    /// Evicts the states that were not used for a while, and the least recently used ones if there are too many.
    pub(super) async fn evict_past_states(&self) {
        let dropped: Vec<_> = {
            let mut past_states = self.past_states.lock();
            past_states.sort_by_key(|cached| std::cmp::Reverse(cached.used));
            let fresh = past_states.partition_point(|cached| cached.used.elapsed() < UNUSED_MAX);
            past_states.drain(fresh.min(CACHED_MAX)..).collect()
        };
        if !dropped.is_empty() {
            // Closing files blocks. If the threads have ended, the job is dropped, which closes them too.
            let _ = self.on_thread(move || drop(dropped)).await;
        }
    }
}
