//! A file that is closed and reopened on demand, so that a node can keep more databases open than it has file descriptors.
//!
//! The open descriptors form one cache, limited to [`FileHandles::share_of_databases`](super::FileHandles) and evicted by the clock
//! algorithm. An evicted descriptor closes when its last user drops it.
//!
//! Reopening between a write and its fsync is safe, because fsync covers the whole file. Since Linux 4.17 the new descriptor also
//! receives any writeback error that was not yet reported.
//!
//! The file is reopened by path, so it must not be renamed or removed while in use.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, fcntl_lock};

use super::{Budget, Holder, Reservation};
use crate::{DiskFile, DiskPath, Mode};

/// A file that is opened again if its handle was closed.
#[derive(Debug)]
pub struct CachedFile {
    path: DiskPath,
    /// The mode for reopening the file.
    mode: Mode,
    budget: Arc<Budget>,
    slot: Arc<Mutex<Slot>>,
}

/// An open handle of a [`CachedFile`].
#[derive(Debug, derive_more::Deref)]
pub struct FileHandle {
    #[deref]
    file: DiskFile,
    _counted: Reservation,
}

#[derive(Debug, Default)]
struct Slot {
    /// The cache's reference. The slot is in the cache's queue exactly while it has one.
    cached: Option<Arc<FileHandle>>,
    /// The handle shared by all users. There is only one, because closing any descriptor releases the file's POSIX lock.
    open: Weak<FileHandle>,
    was_used: bool,
    is_locked: bool,
}

/// The files that have a cached handle, in the order in which eviction visits them.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<VecDeque<Weak<Mutex<Slot>>>>);

impl CachedFile {
    /// Opens a file. Only this first opening may create or empty it.
    pub fn open(path: DiskPath, mode: Mode, budget: &Arc<Budget>) -> io::Result<Self> {
        let file = Self {
            path,
            mode: Mode {
                creates: false,
                must_be_new: false,
                truncates: false,
                ..mode
            },
            budget: Arc::clone(budget),
            slot: Arc::default(),
        };
        file.handle_in(mode)?;
        Ok(file)
    }

    pub fn path(&self) -> &DiskPath {
        &self.path
    }

    /// Returns a handle. Drop it soon, so that it can be closed.
    pub fn handle(&self) -> io::Result<Arc<FileHandle>> {
        self.handle_in(self.mode)
    }

    /// Takes a POSIX lock, which keeps out SQLite in other processes. It lapses on eviction, and is retaken on reopening.
    pub fn lock(&self) -> io::Result<()> {
        let handle = self.handle()?;
        let mut slot = self.slot.lock();
        lock(&handle.file)?;
        slot.is_locked = true;
        Ok(())
    }

    fn handle_in(&self, mode: Mode) -> io::Result<Arc<FileHandle>> {
        let mut slot = self.slot.lock();
        slot.was_used = true;
        if let Some(cached) = &slot.cached {
            return Ok(Arc::clone(cached));
        }
        let handles = &self.budget.file_handles;
        let handle = match slot.open.upgrade() {
            Some(handle) => handle,
            None => {
                let _counted = handles.databases.reserve_anyway(Holder::NODE, 1);
                let file = self.path.open_with(mode)?;
                if slot.is_locked {
                    lock(&file)?;
                }
                Arc::new(FileHandle { file, _counted })
            }
        };
        slot.open = Arc::downgrade(&handle);
        slot.cached = Some(Arc::clone(&handle));
        drop(slot);
        handles.close_excess();
        handles.cache.add(&self.slot, handles.databases.used());
        Ok(handle)
    }
}

fn lock(file: &DiskFile) -> io::Result<()> {
    let operation = FlockOperation::NonBlockingLockExclusive;
    Ok(fcntl_lock(file.system_file(), operation)?)
}

impl Cache {
    /// Queues a file for later eviction. `open` is the number of open handles, used to decide when to purge dropped files.
    fn add(&self, slot: &Arc<Mutex<Slot>>, open: usize) {
        let mut queue = self.0.lock();
        if queue.len() > 2 * open {
            queue.retain(|slot| slot.strong_count() > 0);
        }
        queue.push_back(Arc::downgrade(slot));
    }

    /// Evicts up to `count` handles.
    pub(super) fn evict(&self, count: usize) {
        let mut evicted = Vec::new();
        let mut queue = self.0.lock();
        // Limit the second chances, because other threads may keep marking the files as used.
        let mut spares = queue.len();
        while evicted.len() < count
            && let Some(next) = queue.pop_front()
        {
            let Some(slot) = next.upgrade() else { continue };
            let mut slot = slot.lock();
            if std::mem::take(&mut slot.was_used) && spares > 0 {
                spares -= 1;
                queue.push_back(next);
            } else {
                evicted.extend(slot.cached.take());
            }
        }
        // Release the lock before the evicted files close.
        drop(queue);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TempDir;
    use crate::budget::Sizes;

    fn budget(file_handles: usize) -> Arc<Budget> {
        Budget::new(Sizes {
            file_handles,
            ..Sizes::default()
        })
    }

    fn create(home: &TempDir, number: u8, budget: &Arc<Budget>) -> CachedFile {
        let path = home.path().join(number.to_string());
        CachedFile::open(path, Mode::CREATE, budget).expect("created")
    }

    #[test]
    fn many_files_share_few_handles_and_keep_their_content() -> io::Result<()> {
        let (home, budget) = (TempDir::new()?, budget(16));
        let (open, share) = (&budget.file_handles.databases, 7);
        let files = Vec::from_iter((0..50).map(|number| create(&home, number, &budget)));
        for offset in 0..2 {
            for (number, file) in (0..).zip(&files) {
                file.handle()?.write_all_at(&[number], offset)?;
                assert_eq!(open.used(), share);
            }
        }
        for (number, file) in (0..).zip(&files) {
            assert_eq!(file.path().read()?, [number; 2]);
        }
        drop(files);
        assert_eq!(open.used(), 0);
        Ok(())
    }

    #[test]
    fn a_handle_in_use_stays_the_only_one_and_a_removed_file_is_not_made_again() -> io::Result<()> {
        let (home, budget) = (TempDir::new()?, budget(16));
        let [held, removed] = [0, 1].map(|number| create(&home, number, &budget));
        let handle = held.handle()?;
        removed.path().remove_file()?;
        let _others = Vec::from_iter((2..50).map(|number| create(&home, number, &budget)));
        assert!(Arc::ptr_eq(&handle, &held.handle()?));
        let error = removed.handle().expect_err("it is gone");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        Ok(())
    }

    #[test]
    fn files_that_are_gone_leave_the_queue() -> io::Result<()> {
        let (home, budget) = (TempDir::new()?, budget(1000));
        (0..100).for_each(|number| drop(create(&home, number, &budget)));
        assert!(budget.file_handles.cache.0.lock().len() <= 3);
        Ok(())
    }
}
