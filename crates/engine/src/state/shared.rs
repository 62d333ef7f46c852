//! The state shared by a database's writing connection (the owner) and its readers.
//!
//! Each read must report the exact position of its snapshot, but SQLite identifies a snapshot only by a [`WalKey`]: the WAL's salt
//! and last frame. So after each write the owner publishes the new key with its position, and readers look their key up. It can be
//! missing in three cases:
//!
//! - The key is too new, as frames become visible just before it is published. The owner flags that window ([`Shared::begin_wal_change`]), and
//!   the reader waits until the key is published. It never waits out a following checkpoint, because Raft shares its thread.
//! - The key is too old, as only the last [`SNAPSHOTS_KEPT`] are kept. The reader takes a new snapshot.
//! - The WAL has just restarted with a new salt, and is still empty. The reader uses the previous WAL's last position.
//!
//! A write that only adds [dirty pages](crate::state::dirty_pages) in memory keeps the key, and updates its position. Once those
//! pages are flushed, that key counts as too old. A checkpoint changes the key only if it truncates the WAL, and then publishes it
//! like a write.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tidemark_host::DiskPath;
use tidemark_host::budget::Holder;
use tidemark_protocol::{LocalId, Position, Seq};

use crate::error::{EngineError, ReadError};
use crate::ffi::{Code, Connection, Setup, VirtualWal, WalKey};
use crate::files;
use crate::files::open_directory::OpenDirectory;
use crate::files::sqlite_files::SqliteFiles;
use crate::options::Options;
use crate::read::branch_view::BranchView;
use crate::state::dirty_pages::DirtyPages;
use crate::state::idle::LastUse;
use crate::state::known_hashes::{KnownHashes, Version};
use crate::state::listeners::Listeners;

const SNAPSHOTS_KEPT: usize = 64;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) id: LocalId,
    pub(crate) path: DiskPath,
    pub(crate) options: Options,
    pub(crate) known: Arc<KnownHashes>,
    visible: Mutex<VisibleState>,
    /// Signalled when the owner records a snapshot or ends its change of the WAL.
    recorded: Condvar,
    pub(crate) files: Arc<SqliteFiles>,
    pub(crate) listeners: OnceLock<Arc<Listeners>>,
    /// Held for a whole apply, including the lookup of listeners, so that a new listener can wait for a running apply.
    pub(crate) applying: Mutex<()>,
    pub(crate) owner_use: LastUse,
    /// Keeps the directory marked as open until the last user of the files is gone.
    _directory: OpenDirectory,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotInfo {
    pub(crate) position: Position,
    pub(crate) pages: u32,
    /// The version of the page hashes that the snapshot's pages must match.
    pub(crate) version: Version,
}

#[derive(Debug, Default)]
struct VisibleState {
    /// The applied position, or `None` while the files match no known position.
    position: Option<Position>,
    /// The page count of the applied state.
    pages: u32,
    /// Recent WAL snapshots, newest last. An entry keeps only its key once its dirty pages have been released.
    snapshots: VecDeque<(WalKey, Option<SnapshotInfo>)>,
    /// The dirty pages of the newest snapshot.
    dirty: DirtyPages,
    /// The owner is changing the WAL, so the newest snapshot may be missing from `snapshots`.
    changing_wal: bool,
    /// Counts the calls of `record`.
    records: u64,
    /// The number of readers that wait for the next call of `record`.
    waiting: usize,
    branch_view: Option<BranchView>,
}

/// A guard that marks the WAL as being changed, until it is dropped.
#[derive(Debug)]
pub(crate) struct WalChangeGuard<'s>(&'s Shared);

impl Shared {
    pub(crate) fn new(
        id: LocalId,
        path: DiskPath,
        options: Options,
        directory: OpenDirectory,
    ) -> Self {
        Self {
            id,
            known: Arc::new(KnownHashes::new(id, path.clone())),
            files: SqliteFiles::within(files::main_path(&path), Arc::clone(&options.budget)),
            path,
            options,
            visible: Mutex::default(),
            recorded: Condvar::new(),
            listeners: OnceLock::new(),
            applying: Mutex::default(),
            owner_use: LastUse::default(),
            _directory: directory,
        }
    }

    /// Opens a connection to the database's files through `wal`.
    pub(crate) fn connect<W: VirtualWal>(
        &self,
        wal: Arc<std::sync::Mutex<W>>,
        busy_timeout: Duration,
    ) -> Result<Connection, Code> {
        let setup = Setup {
            files: Some(&self.files),
            limits: &self.options.limits,
            busy_timeout,
        };
        let connection = Connection::open(&self.files.main, wal, &setup)?;
        let (budget, patterns) = (&self.options.budget, &self.options.patterns);
        connection.report_load(budget, self.id);
        Ok(connection.charged_to(budget, patterns.clone(), Holder::of(self.id)))
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.visible.lock().position
    }

    /// Returns the applied position, or that of the branch view while the files are empty.
    pub(crate) fn read_position(&self) -> Option<Position> {
        let visible = self.visible.lock();
        match (visible.position, &visible.branch_view) {
            (Some(at), Some(branch_view)) if at.seq == Seq::ZERO => Some(branch_view.position),
            (position, _) => position,
        }
    }

    /// Whether a page was found that does not have its known hash.
    pub(crate) fn is_damaged(&self) -> bool {
        self.known.damage().is_some()
    }

    pub(crate) fn damaged_error(&self) -> ReadError {
        ReadError::Damaged { database: self.id }
    }

    pub(crate) fn poisoned_error(&self, reason: &str) -> EngineError {
        let (database, reason) = (self.id, reason.to_owned());
        EngineError::Poisoned { database, reason }
    }

    pub(crate) fn branch_view(&self) -> Option<BranchView> {
        self.visible.lock().branch_view.clone()
    }

    /// Sets the branch view. Returns the previous one, so that the caller drops it outside the lock.
    pub(crate) fn show(&self, branch_view: BranchView) -> Option<BranchView> {
        self.visible.lock().branch_view.replace(branch_view)
    }

    /// Returns the page count of the applied state.
    pub(crate) fn pages(&self) -> u32 {
        self.visible.lock().pages
    }

    /// Flags that the WAL is about to change, so that a reader with an unknown snapshot waits for its position. Keep the guard until
    /// after [`Shared::record`]. Only the single writer calls this, so guards never overlap.
    pub(crate) fn begin_wal_change(&self) -> WalChangeGuard<'_> {
        self.visible.lock().changing_wal = true;
        WalChangeGuard(self)
    }

    /// Whether some applied pages are only in memory.
    pub(crate) fn has_dirty_pages(&self) -> bool {
        !self.visible.lock().dirty.is_empty()
    }

    /// Publishes the position of the WAL snapshot `key`, with no dirty pages on top. `None` means that it is unknown.
    pub(crate) fn record(&self, key: WalKey, position: Option<Position>, pages: u32) {
        self.record_dirty(key, position, pages, DirtyPages::default());
    }

    /// Records the position of the snapshot `key` with `dirty` on top of it.
    pub(crate) fn record_dirty(
        &self,
        key: WalKey,
        position: Option<Position>,
        pages: u32,
        dirty: DirtyPages,
    ) {
        let version = self.known.version();
        let mut visible = self.visible.lock();
        visible.record(key, position, pages, version);
        let replaced = std::mem::replace(&mut visible.dirty, dirty);
        self.wake(&visible);
        // Freeing may take long, so it happens without the lock.
        drop(visible);
        drop(replaced);
    }

    /// Looks up a snapshot and its dirty pages. Returns `None` if it is too old to be remembered.
    pub(crate) fn locate(&self, key: WalKey) -> Option<(SnapshotInfo, DirtyPages)> {
        let mut visible = self.visible.lock();
        let found = visible.find(key);
        if found.is_some() || !visible.changing_wal || !visible.may_be_unrecorded(key) {
            return found;
        }
        let before = visible.records;
        visible.waiting += 1;
        self.recorded.wait_while(&mut visible, |visible| {
            visible.changing_wal && visible.records == before
        });
        visible.waiting -= 1;
        visible.find(key)
    }

    fn wake(&self, visible: &VisibleState) {
        if visible.waiting > 0 {
            self.recorded.notify_all();
        }
    }
}

impl VisibleState {
    fn record(&mut self, key: WalKey, position: Option<Position>, pages: u32, version: Version) {
        self.records += 1;
        self.position = position;
        self.pages = pages;
        let Some(position) = position else {
            self.snapshots.clear();
            return;
        };
        let located = SnapshotInfo {
            position,
            pages,
            version,
        };
        match self.snapshots.back_mut() {
            Some((newest, at)) if *newest == key => {
                *at = Some(located);
                return;
            }
            Some((_, at)) if !self.dirty.is_empty() => *at = None,
            _ => {}
        }
        if self.snapshots.len() == SNAPSHOTS_KEPT {
            self.snapshots.pop_front();
        }
        self.snapshots.push_back((key, Some(located)));
    }

    fn find(&self, key: WalKey) -> Option<(SnapshotInfo, DirtyPages)> {
        let last = |is_it: &dyn Fn(WalKey) -> bool| {
            self.snapshots.iter().rposition(|(known, _)| is_it(*known))
        };
        let index = last(&|known| known == key);
        let index = index.or_else(|| last(&|known| key.begins_after(known)))?;
        let located = self.snapshots[index].1?;
        let is_newest = index + 1 == self.snapshots.len();
        let dirty = is_newest.then(|| self.dirty.clone());
        Some((located, dirty.unwrap_or_default()))
    }

    /// Whether the snapshot may be newer than all recorded ones.
    fn may_be_unrecorded(&self, key: WalKey) -> bool {
        let mut known = self.snapshots.iter();
        !known.any(|(known, _)| key.is_within(*known))
    }
}

impl Drop for WalChangeGuard<'_> {
    fn drop(&mut self) {
        let mut visible = self.0.visible.lock();
        visible.changing_wal = false;
        self.0.wake(&visible);
    }
}

#[cfg(test)]
mod tests {
    use tidemark_host::TempDir;
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn at(seq: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(seq),
        }
    }

    fn shared(directory: &DiskPath) -> Shared {
        let claim = OpenDirectory::claim(directory).expect("not open");
        let path = directory.to_owned();
        Shared::new(LocalId::CATALOGUE, path, Options::default(), claim)
    }

    fn locate(shared: &Shared, key: WalKey) -> Option<SnapshotInfo> {
        shared.locate(key).map(|(located, _)| located)
    }

    /// Readers share threads with consensus, so they must not wait for a checkpoint's sync on a slow disk.
    #[test]
    fn a_reader_waits_for_a_record_and_not_for_the_checkpoint_behind_it() {
        let directory = TempDir::new().expect("a directory");
        let shared = shared(directory.path());
        shared.record(WalKey::at(7, 3), Some(at(1)), 10);
        let changing_wal = shared.begin_wal_change();
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| locate(&shared, WalKey::at(7, 9)));
            while shared.visible.lock().waiting == 0 {
                std::thread::yield_now();
            }
            shared.record(WalKey::at(7, 9), Some(at(2)), 11);
            drop(changing_wal);
            let checkpoint = shared.begin_wal_change();
            let seen = reader.join().expect("a reader").expect("recorded");
            assert_eq!((seen.position, seen.pages), (at(2), 11));
            assert_eq!(
                locate(&shared, WalKey::at(7, 2)),
                None,
                "too old to wait for"
            );
            drop(checkpoint);
        });
        // A reader whose snapshot is never recorded waits until the owner has finished changing the WAL.
        let changing_wal = shared.begin_wal_change();
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| locate(&shared, WalKey::at(7, 12)));
            while shared.visible.lock().waiting == 0 {
                std::thread::yield_now();
            }
            drop(changing_wal);
            assert_eq!(reader.join().expect("a reader"), None);
        });
    }

    /// The reader must not wait here: its own thread holds the guard.
    #[test]
    fn an_empty_generation_is_the_state_that_the_one_before_ended_in() {
        let directory = TempDir::new().expect("a directory");
        let shared = shared(directory.path());
        shared.record(WalKey::at(7, 3), Some(at(1)), 10);
        shared.record(WalKey::at(7, 8), Some(at(2)), 11);

        let changing_wal = shared.begin_wal_change();
        let seen = locate(&shared, WalKey::at(8, 0)).expect("known");
        assert_eq!(
            (seen.position, seen.pages),
            (at(2), 11),
            "while one is written"
        );
        shared.record(WalKey::at(8, 5), Some(at(3)), 12);
        let seen = locate(&shared, WalKey::at(8, 0)).expect("known");
        assert_eq!((seen.position, seen.pages), (at(2), 11), "and when it is");
        let seen = locate(&shared, WalKey::at(9, 0)).expect("known");
        assert_eq!(seen.position, at(3));
        drop(changing_wal);

        // Only the empty start of the next generation is inferred.
        assert_eq!(locate(&shared, WalKey::at(9, 1)), None);
        assert_eq!(locate(&shared, WalKey::at(10, 0)), None);
        // A truncated WAL is recorded under its own key.
        shared.record(WalKey::at(9, 0), Some(at(3)), 12);
        let seen = locate(&shared, WalKey::at(9, 0)).expect("known");
        assert_eq!(seen.position, at(3));
    }
}
