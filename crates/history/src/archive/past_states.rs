//! Past states that are read: each is a database of its own, for as long as somebody uses it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_archive::{ArchiveError, State};
use tidemark_engine::{Database, Opened, Options, Owner, Prepared};
use tidemark_protocol::{DatabaseId, Position};
use tokio::time::Instant;

use super::{Archive, HistoryError, PAGES, disk_space};

/// Past states that are there at a time, but for those that are being read. Each takes the room of a whole database.
const COPIES_MAX: usize = 4;
/// How long one stays after its last use.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A past state, open for reading.
#[derive(Debug)]
pub struct PastState {
    database: Arc<Database>,
    /// Never locked: the files are open as long as it is there.
    _owner: Mutex<Owner>,
    // Last: it goes when the files are closed.
    _folder: Folder,
}

/// A folder that goes with this.
#[derive(Debug)]
pub(crate) struct Folder(PathBuf);

impl Folder {
    /// This one, whether or not it is there yet.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // What is left of it goes at the next start.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl PastState {
    /// For who reads it.
    pub fn database(&self) -> &Arc<Database> {
        &self.database
    }
}

/// A past state that may be asked for again.
#[derive(Debug)]
pub(super) struct Known {
    database: DatabaseId,
    position: Position,
    used: Instant,
    copy: Arc<PastState>,
}

impl Archive {
    /// The state at a position of a database, to be read. Once begun it is made whether or not the caller waits, so that
    /// a query which took too long finds it the next time.
    pub async fn past_state(
        self: &Arc<Self>,
        database: DatabaseId,
        position: Position,
        options: Options,
    ) -> Result<Arc<PastState>, HistoryError> {
        if let Some(copy) = self.known_copy(database, position) {
            return Ok(copy);
        }
        // Not in its turn, which others wait for.
        self.image_written(database).await;
        let turn = self.turn().await;
        // Perhaps the turn before was for the same.
        if let Some(copy) = self.known_copy(database, position) {
            return Ok(copy);
        }
        let archive = Arc::clone(self);
        let making = tokio::spawn(async move {
            let _turn = turn;
            archive.make_copy(database, position, options).await
        });
        making.await.map_err(|_| HistoryError::Stopped)?
    }

    /// Rebuilds a past state in a file that has no name, and checks its checksum.
    pub async fn build_state(
        &self,
        database: DatabaseId,
        position: Position,
    ) -> Result<State, HistoryError> {
        let (scratch, root) = (self.scratch(database), self.root.clone());
        let permit = self.turn().await;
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
        let permit = self.turn().await;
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

    async fn make_copy(
        &self,
        database: DatabaseId,
        position: Position,
        options: Options,
    ) -> Result<Arc<PastState>, HistoryError> {
        let folder = self.scratch(database);
        let root = self.folder().to_owned();
        let made = self.read(database, move |history| {
            disk_space::check(&root, history.state_bytes_max())?;
            let folder = Folder(folder);
            make(&folder.0)?;
            State::build(history, position, &Prepared::path_in(&folder.0), PAGES)?;
            Ok(folder)
        });
        let folder = made.await?;
        let opened = self.on_thread(move || {
            Prepared::verified(&folder.0, database, position)?.install()?;
            let Opened { database, owner } = Database::open(&folder.0, database, &options)?;
            Ok::<_, HistoryError>(PastState {
                database,
                _owner: Mutex::new(owner),
                _folder: folder,
            })
        });
        let copy = Arc::new(opened.await??);
        self.copies().push(Known {
            database,
            position,
            used: Instant::now(),
            copy: Arc::clone(&copy),
        });
        self.drop_copies().await;
        Ok(copy)
    }

    fn copies(&self) -> parking_lot::MutexGuard<'_, Vec<Known>> {
        self.copies.lock()
    }

    fn known_copy(&self, database: DatabaseId, position: Position) -> Option<Arc<PastState>> {
        let mut copies = self.copies();
        let wanted = |known: &&mut Known| {
            // A damaged one is made again.
            (known.database, known.position) == (database, position)
                && known.copy.database.damage().is_none()
        };
        let known = copies.iter_mut().find(wanted)?;
        known.used = Instant::now();
        Some(Arc::clone(&known.copy))
    }

    /// Lets go of what nobody has used for a while, and of what was used longest ago if there are too many.
    pub(super) async fn drop_copies(&self) {
        let dropped: Vec<_> = {
            let mut copies = self.copies();
            copies.sort_by_key(|known| std::cmp::Reverse(known.used));
            let fresh = copies.partition_point(|known| known.used.elapsed() < UNUSED_MAX);
            copies.drain(fresh.min(COPIES_MAX)..).collect()
        };
        if !dropped.is_empty() {
            // Closing files takes a thread. One that is gone needs none.
            let _ = self.on_thread(move || drop(dropped)).await;
        }
    }
}

fn make(folder: &Path) -> Result<(), ArchiveError> {
    std::fs::create_dir_all(folder).map_err(|source| ArchiveError::Io {
        doing: "make",
        path: folder.to_owned(),
        source,
    })
}
