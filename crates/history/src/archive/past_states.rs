//! Builds and caches past states of databases, for reading.
//!
//! A state that differs little from the live database (a *near* state) reads only the differing [`pages`] from the history. Any other
//! state is fully rebuilt. Queries run on an empty database whose page reads are redirected to the past state.

mod pages;
mod remote;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidemark_archive::{ArchiveError, State};
use tidemark_engine::{Database, Opened, Options, Owner, Prepared};
use tidemark_host::budget::Permit;
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{LocalId, Position};
use tokio::time::Instant;

pub use self::pages::PastPages;
use self::pages::{Content, Fetcher, snapshot_of};
pub use self::remote::{REMOTE_PAGES_MAX, RemoteState};
use super::{Archive, HistoryError, PAGES, disk_space};

/// The cache's capacity in states. Each may be as large as its database. An evicted state is freed after its last reader.
const CACHED_MAX: usize = 4;
/// A state stays in the cache this long after its last use.
const CACHE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A past state, open for reading. It may hold a snapshot of the live database, so drop it soon.
#[derive(Debug)]
pub struct PastState {
    pages: PastPages,
    open: Arc<OpenState>,
}

impl PastState {
    pub fn pages(&self) -> &PastPages {
        &self.pages
    }

    /// Returns a database with this state's content. It is readable for as long as `self` lives.
    pub fn database(&self) -> &Arc<Database> {
        &self.open.database
    }
}

#[derive(Debug)]
struct OpenState {
    database: Arc<Database>,
    /// The owner connection, held only to keep the files open. The mutex is never locked.
    _owner: Mutex<Owner>,
    // This field is last, so that the folder is removed after the files are closed.
    _folder: TempDir,
}

/// An entry in the cache of past states.
#[derive(Clone, Debug)]
struct CachedState {
    key: (LocalId, Position),
    used: Instant,
    content: Arc<Content>,
    open: Arc<OpenState>,
}

/// The cache of past states, and the progress counter for building them.
#[derive(Debug, Default)]
pub(super) struct PastStates {
    cached: Mutex<Vec<CachedState>>,
    progress: Arc<AtomicU64>,
}

/// A request for a past state.
#[derive(Clone)]
struct StateRequest {
    database: LocalId,
    position: Position,
    /// The live database. The reference is weak, so that a waiting request does not block deleting or replacing its files.
    present: Weak<Database>,
}

impl StateRequest {
    fn new(database: LocalId, position: Position, present: Option<Arc<Database>>) -> Self {
        let present = present.filter(|present| present.id() == database);
        Self {
            database,
            position,
            present: present.as_ref().map(Arc::downgrade).unwrap_or_default(),
        }
    }
}

impl Archive {
    /// Returns the pages of a past state. `present` is the database as it is now, which the caller keeps open. Without it, the state
    /// is fully rebuilt.
    pub fn past_pages(
        &self,
        database: LocalId,
        position: Position,
        present: Option<Arc<Database>>,
    ) -> BoxFuture<'_, Result<PastPages, HistoryError>> {
        Box::pin(async move {
            let wanted = StateRequest::new(database, position, present);
            let permit = self.fetch_permit(database).await;
            match self.build_from_live(wanted, permit).await {
                Some(pages) => Ok(pages),
                None => Ok(self.build_state(database, position).await?.into()),
            }
        })
    }

    /// Reattaches `pages` to a new snapshot of the live database `present`. Pages overwritten since the previous snapshot are read
    /// from the history. Returns false if there are too many of them, or the history lacks them.
    pub async fn reattach_pages(&self, pages: &mut PastPages, present: &Arc<Database>) -> bool {
        let wanted = StateRequest::new(present.id(), pages.position(), Some(Arc::clone(present)));
        let resumed = self.attach(&pages.content, &wanted).await;
        resumed.map(|resumed| *pages = resumed).is_some()
    }

    /// Opens the state of [`Archive::past_pages`] for reading. The work continues if the caller is cancelled, so the retry of a query
    /// that timed out finds the state in the cache.
    pub fn past_state(
        self: &Arc<Self>,
        database: LocalId,
        position: Position,
        present: Option<Arc<Database>>,
        options: Options,
    ) -> BoxFuture<'_, Result<PastState, HistoryError>> {
        Box::pin(async move {
            let wanted = StateRequest::new(database, position, present);
            if let Some(state) = self.cached_state(&wanted).await {
                return Ok(state);
            }
            // Take the permit before spawning the task, to bound the number of tasks whose callers were cancelled.
            let permit = self.fetch_permit(database).await;
            if wanted.present.strong_count() == 0 || self.cached(&wanted).is_some() {
                drop(permit);
                if let Some(state) = self.cached_state(&wanted).await {
                    return Ok(state);
                }
            } else {
                let (archive, wanted, options) =
                    (Arc::clone(self), wanted.clone(), options.clone());
                let near = tokio::spawn(async move {
                    let pages = archive.build_from_live(wanted, permit).await?;
                    Some(archive.open_past_state(database, pages, options).await)
                });
                if let Some(state) = near.await.map_err(|_| HistoryError::Stopped)? {
                    return state;
                }
            }
            let permit = self.rebuild_permit().await;
            // The last holder of the permit may have rebuilt the same state.
            if let Some(state) = self.cached_state(&wanted).await {
                return Ok(state);
            }
            let archive = Arc::clone(self);
            let rebuilding = tokio::spawn(async move {
                let _permit = permit;
                let pages = archive.rebuild(database, position, ()).await?.into();
                archive.open_past_state(database, pages, options).await
            });
            rebuilding.await.map_err(|_| HistoryError::Stopped)?
        })
    }

    /// Rebuilds a past state in an unlinked temporary file, and verifies its checksum.
    pub fn build_state(
        &self,
        database: LocalId,
        position: Position,
    ) -> BoxFuture<'_, Result<State, HistoryError>> {
        Box::pin(async move {
            let permit = self.rebuild_permit().await;
            self.rebuild(database, position, permit).await
        })
    }

    /// Returns the number of pages read for past states. It counts all databases, so that a queued caller sees progress too.
    pub fn progress(&self) -> u64 {
        self.past_states.progress.load(Ordering::Relaxed)
    }

    pub(super) fn note_progress(&self, page_count: usize) {
        let progress = &self.past_states.progress;
        progress.fetch_add(page_count as u64, Ordering::Relaxed);
    }

    /// Rebuilds the newest state of a database as a durable [`Prepared`] file in `folder`. Returns `None` if the history has a
    /// state after `position`.
    ///
    /// The thread that writes holds `guard`, even if the caller is cancelled. The caller gets it back on success.
    pub async fn prepare_newest<G: Send + 'static>(
        &self,
        database: LocalId,
        position: Position,
        folder: DiskPath,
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

    /// Rebuilds a state on a blocking thread, which holds `guard` even if the caller is cancelled.
    async fn rebuild(
        &self,
        database: LocalId,
        position: Position,
        guard: impl Send + 'static,
    ) -> Result<State, HistoryError> {
        let root = self.root.clone();
        let built = self.fetch_pages(database, guard, move |from| {
            disk_space::check(&root, from.history.state_bytes_max())?;
            let count = || _ = from.progress.fetch_add(1, Ordering::Relaxed);
            let state =
                State::build_with_progress(from.history, position, from.scratch, PAGES, &count)?;
            state.unlink()?;
            Ok(state)
        });
        built.await
    }

    /// Builds a past state from the live database plus the pages that differ. On `None`, the caller falls back to a full rebuild.
    async fn build_from_live(&self, wanted: StateRequest, permit: Permit) -> Option<PastPages> {
        let (position, present) = (wanted.position, wanted.present);
        let of = Weak::clone(&present);
        // Take the snapshot before opening the history, so that the history includes the snapshot's state.
        let now = self.on_thread(move || {
            let (database, snapshot) = snapshot_of(&of)?;
            Some(match snapshot.position() {
                now if now == position => Break(PastPages::of_snapshot(database, snapshot)),
                now => Continue((now, snapshot.known_hashes())),
            })
        });
        let now = match now.await.ok()?? {
            Break(same) => return Some(same),
            Continue(now) => now,
        };
        let near = self.fetch_pages(wanted.database, permit, move |fetcher| {
            let content = Content::near(fetcher, position, now)?;
            Ok(content.and_then(|content| content.attach(&present, Some(fetcher))))
        });
        near.await.ok()?
    }

    async fn fetch_permit(&self, database: LocalId) -> Permit {
        // Wait for an unfinished image before taking the permit, which other callers need.
        self.wait_for_image(database).await;
        let fetches = &self.environment.budget.history_fetches;
        fetches.reserve(1).await
    }

    async fn fetch_pages<T: Send + 'static>(
        &self,
        database: LocalId,
        guard: impl Send + 'static,
        fetch: impl FnOnce(&Fetcher<'_>) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, HistoryError> {
        let scratch = self.scratch(database);
        let progress = Arc::clone(&self.past_states.progress);
        let fetched = self.read(database, move |history| {
            let _guard = guard;
            fetch(&Fetcher {
                history,
                scratch: &scratch,
                progress: &progress,
            })
        });
        fetched.await
    }

    async fn open_past_state(
        &self,
        database: LocalId,
        pages: PastPages,
        options: Options,
    ) -> Result<PastState, HistoryError> {
        let folder = TempDir::at(self.scratch(database));
        let opened = self.on_thread(move || {
            let Opened { database, owner } = Database::open(folder.path(), database, &options)?;
            database.show(pages.position(), pages.content.clone());
            let open = Arc::new(OpenState {
                database,
                _owner: Mutex::new(owner),
                _folder: folder,
            });
            Ok::<_, HistoryError>(PastState { pages, open })
        });
        let state = opened.await??;
        self.past_states.cached.lock().push(CachedState {
            key: (database, state.pages.position()),
            used: Instant::now(),
            content: Arc::clone(&state.pages.content),
            open: Arc::clone(&state.open),
        });
        self.evict_past_states().await;
        Ok(state)
    }

    /// Returns a cached state, attached to a new snapshot of the live database. If that fails, the caller must build it again.
    async fn cached_state(&self, wanted: &StateRequest) -> Option<PastState> {
        let CachedState { content, open, .. } = self.cached(wanted)?;
        let pages = self.attach(&content, wanted).await?;
        Some(PastState { pages, open })
    }

    async fn attach(&self, content: &Arc<Content>, wanted: &StateRequest) -> Option<PastPages> {
        let (state, present) = (Arc::clone(content), wanted.present.clone());
        let attached = self.on_thread(move || state.attach(&present, None));
        let mut pages = attached.await.ok()?;
        if pages.is_none() {
            let permit = self.fetch_permit(wanted.database).await;
            let (state, present) = (Arc::clone(content), wanted.present.clone());
            let attached = self.fetch_pages(wanted.database, permit, move |fetcher| {
                Ok(state.attach(&present, Some(fetcher)))
            });
            pages = attached.await.ok().flatten();
        }
        if pages.is_none() {
            content.mark_failed();
        }
        pages
    }

    fn cached(&self, wanted: &StateRequest) -> Option<CachedState> {
        let mut cached = self.past_states.cached.lock();
        let mut sound = cached.iter_mut().filter(|it| !it.content.has_failed());
        let found = sound.find(|it| it.key == (wanted.database, wanted.position))?;
        found.used = Instant::now();
        Some(found.clone())
    }

    /// Evicts the states that were not used for a while, and the least recently used ones if there are too many.
    pub(super) async fn evict_past_states(&self) {
        let dropped: Vec<_> = {
            let mut past_states = self.past_states.cached.lock();
            past_states.sort_by_key(|cached| std::cmp::Reverse(cached.used));
            let fresh =
                past_states.partition_point(|cached| cached.used.elapsed() < CACHE_IDLE_TIMEOUT);
            past_states.drain(fresh.min(CACHED_MAX)..).collect()
        };
        if !dropped.is_empty() {
            // Closing files blocks. If the threads have ended, the job is dropped, which closes them too.
            let _ = self.on_thread(move || drop(dropped)).await;
        }
    }

    /// Drops the cached states of a database.
    pub(super) async fn drop_past_states(&self, database: LocalId) -> Result<(), HistoryError> {
        let dropped: Vec<_> = {
            let mut cached = self.past_states.cached.lock();
            cached.extract_if(.., |it| it.key.0 == database).collect()
        };
        self.on_thread(move || drop(dropped)).await
    }
}
