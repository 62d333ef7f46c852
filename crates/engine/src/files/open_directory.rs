//! Tracks the directories that this process has open, because two owners would corrupt the same files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::ffi::keep_temporary_files_in;

static OPEN: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// A directory marked as open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenDirectory(PathBuf);

impl OpenDirectory {
    /// Marks `canonical` as open. `None` if it is already.
    ///
    /// SQLite's temporary files go beside the first directory that the process opens, on the volume of the databases. `/tmp` is
    /// often in memory, and would count against the node's.
    pub(crate) fn claim(canonical: &Path) -> Option<Self> {
        if let Some(beside) = canonical.parent() {
            keep_temporary_files_in(beside);
        }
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
pub fn is_open(directory: &Path) -> bool {
    let canonical = directory.canonicalize();
    canonical.is_ok_and(|canonical| OPEN.lock().contains(&canonical))
}
