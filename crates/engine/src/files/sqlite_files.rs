//! What SQLite's connections to one database have in common: its two files, their locks, and the index of the WAL.
//!
//! Only this process may use the files, so the locks and the index are in memory, and taking a lock is no system call.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tidemark_host::budget::{Budget, CachedFile};
use tidemark_host::{DiskFile, DiskPath, Mode};

use super::wal_index::WalIndex;

/// The locks of the WAL's index, as SQLite numbers them.
pub(crate) const INDEX_LOCKS: Range<usize> = 0..8;
/// The lock of the database file.
pub(crate) const FILE_LOCK: Range<usize> = 8..9;
/// Names a directory for SQLite's temporary files.
const TMPDIR_ENV_VAR: &str = "SQLITE_TMPDIR";

#[derive(Debug)]
pub(crate) struct SqliteFiles {
    pub(crate) main: DiskPath,
    budget: Arc<Budget>,
    main_file: Mutex<Option<Arc<CachedFile>>>,
    wal_file: Mutex<Option<Arc<CachedFile>>>,
    /// Opening may have created the WAL, so its first sync also syncs the directory.
    pub(crate) wal_may_be_new: AtomicBool,
    pub(crate) locks: Mutex<Locks>,
    pub(crate) index: Mutex<WalIndex>,
}

impl SqliteFiles {
    /// Creates the shared state for a database file that is used outside a node.
    pub(crate) fn new(main: DiskPath) -> Arc<Self> {
        Self::within(main, Arc::default())
    }

    /// Creates the shared state for a database whose file handles are charged to `budget`.
    pub(crate) fn within(main: DiskPath, budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            main,
            budget,
            main_file: Mutex::default(),
            wal_file: Mutex::default(),
            wal_may_be_new: AtomicBool::new(true),
            locks: Mutex::default(),
            index: Mutex::default(),
        })
    }

    /// Returns the database file. It is opened only once, because closing any handle would release the process's file lock.
    pub(crate) fn main_file(&self, mode: Mode) -> io::Result<Arc<CachedFile>> {
        self.open_once(&self.main_file, &self.main, mode)
    }

    pub(crate) fn wal_file(&self, path: &DiskPath, mode: Mode) -> io::Result<Arc<CachedFile>> {
        self.open_once(&self.wal_file, path, mode)
    }

    fn open_once(
        &self,
        kept: &Mutex<Option<Arc<CachedFile>>>,
        path: &DiskPath,
        mode: Mode,
    ) -> io::Result<Arc<CachedFile>> {
        let mut kept = kept.lock();
        let open = || CachedFile::open(path.clone(), mode, &self.budget).map(Arc::new);
        let file = kept.take().map_or_else(open, Ok)?;
        Ok(Arc::clone(kept.insert(file)))
    }

    /// Makes a file for what SQLite cannot keep in memory, such as a large sort.
    ///
    /// It lies beside the database's directory. `/tmp` is often in memory, and would count against the node's memory.
    pub(crate) fn temporary_file(&self) -> io::Result<DiskFile> {
        let named = std::env::var_os(TMPDIR_ENV_VAR).map(|it| self.main.with_path(it));
        let directory = named.filter(DiskPath::is_dir);
        let directory = directory.or_else(|| self.main.parent()?.parent());
        directory.ok_or(io::ErrorKind::NotFound)?.temporary_file()
    }
}

/// The locks of all connections.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// How many connections share each lock.
    sharers: [u32; FILE_LOCK.end],
    /// A bit for each lock that is held exclusively.
    exclusive: u16,
}

/// The locks of one connection, a bit for each.
#[derive(Debug, Default)]
pub(crate) struct HeldLocks {
    shared: u16,
    exclusive: u16,
}

impl Locks {
    /// Takes all of these locks, or none if another connection is in the way.
    pub(crate) fn take(
        &mut self,
        held: &mut HeldLocks,
        locks: Range<usize>,
        exclusive: bool,
    ) -> bool {
        let bits = bits(&locks);
        if self.exclusive & !held.exclusive & bits != 0 {
            return false;
        }
        if exclusive {
            if locks
                .clone()
                .any(|lock| self.sharers[lock] > held.shares(lock))
            {
                return false;
            }
            self.exclusive |= bits;
            held.exclusive |= bits;
        } else {
            locks.for_each(|lock| self.sharers[lock] += 1 - held.shares(lock));
            held.shared |= bits;
        }
        true
    }

    pub(crate) fn release(&mut self, held: &mut HeldLocks, locks: Range<usize>) {
        let bits = bits(&locks);
        locks.for_each(|lock| self.sharers[lock] -= held.shares(lock));
        self.exclusive &= !(held.exclusive & bits);
        held.shared &= !bits;
        held.exclusive &= !bits;
    }
}

impl HeldLocks {
    fn shares(&self, lock: usize) -> u32 {
        u32::from((self.shared >> lock) & 1)
    }
}

fn bits(locks: &Range<usize>) -> u16 {
    (1 << locks.end) - (1 << locks.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_shared_by_many_or_held_by_one_and_a_refusal_takes_nothing() {
        let mut locks = Locks::default();
        let [mut one, mut other] = <[HeldLocks; 2]>::default();
        assert!(locks.take(&mut one, 4..5, false) && locks.take(&mut one, 4..5, false));
        assert!(locks.take(&mut other, 4..5, false));
        assert!(!locks.take(&mut other, 3..8, true));
        assert!(locks.take(&mut one, 3..4, true), "the refusal left it free");
        assert!(!locks.take(&mut other, 3..4, false));
        locks.release(&mut other, 3..4);
        assert!(!locks.take(&mut other, 3..4, true), "it was not the holder");
        locks.release(&mut one, INDEX_LOCKS);
        assert!(
            locks.take(&mut other, 3..8, true),
            "its own share is no obstacle"
        );
    }
}
