//! Which directories this process has open: two owners of the same files would corrupt them.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};

use crate::ffi::keep_temporary_files_in;

static OPEN: Mutex<Option<HashSet<PathBuf>>> = Mutex::new(None);

/// A directory marked as open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenDirectory(PathBuf);

impl OpenDirectory {
    /// Marks `canonical` as open. `None` if it is already.
    ///
    /// The first one that the process opens decides where SQLite spills what it sorts: beside that, on the volume of the
    /// databases. `/tmp` is often in memory, and then counts as the node's.
    pub(crate) fn claim(canonical: &Path) -> Option<Self> {
        if let Some(beside) = canonical.parent() {
            keep_temporary_files_in(beside);
        }
        let fresh = open().get_or_insert_default().insert(canonical.to_owned());
        fresh.then(|| Self(canonical.to_owned()))
    }
}

impl Drop for OpenDirectory {
    fn drop(&mut self) {
        if let Some(paths) = open().as_mut() {
            paths.remove(&self.0);
        }
    }
}

/// Whether this process has the database in `directory` open: whether an [`crate::Owner`], a
/// [`crate::Database`] or a [`crate::Snapshot`] of it is still alive.
pub fn is_open(directory: &Path) -> bool {
    let Ok(canonical) = directory.canonicalize() else {
        return false;
    };
    open()
        .as_ref()
        .is_some_and(|paths| paths.contains(&canonical))
}

fn open() -> MutexGuard<'static, Option<HashSet<PathBuf>>> {
    OPEN.lock()
}
