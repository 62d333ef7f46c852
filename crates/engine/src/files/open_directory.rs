//! Tracks the directories that this process has open, because two owners would corrupt the same files.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tidemark_host::DiskPath;

static OPEN: Mutex<BTreeSet<DiskPath>> = Mutex::new(BTreeSet::new());

/// A directory marked as open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenDirectory(DiskPath);

impl OpenDirectory {
    /// Marks `canonical` as open. `None` if it is already.
    pub(crate) fn claim(canonical: &DiskPath) -> Option<Self> {
        let fresh = OPEN.lock().insert(canonical.to_owned());
        fresh.then(|| Self(canonical.to_owned()))
    }
}

impl Drop for OpenDirectory {
    fn drop(&mut self) {
        OPEN.lock().remove(&self.0);
    }
}

/// Whether this process has the database in `directory` open: whether an [`crate::Owner`], a
/// [`crate::Database`] or a [`crate::Snapshot`] of it is still alive.
pub fn is_open(directory: &DiskPath) -> bool {
    let canonical = directory.canonicalize();
    canonical.is_ok_and(|canonical| OPEN.lock().contains(&canonical))
}
