//! Tracks the directories that this process has open, because two owners would corrupt the same files.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;
use tidemark_host::DiskPath;

static OPEN: Mutex<BTreeSet<OsString>> = Mutex::new(BTreeSet::new());
/// The last folder of databases that was resolved, and its canonical path.
static LAST_PARENT: Mutex<Option<(OsString, PathBuf)>> = Mutex::new(None);

/// Returns the path under which a database's directory is claimed: its name in the canonical path of its parent. Resolving a path takes a
/// system call for each component, and all databases of a node have the same parent.
pub(crate) fn resolve(directory: &DiskPath) -> io::Result<DiskPath> {
    let (Some(parent), Some(name)) = (directory.parent(), directory.file_name()) else {
        return directory.canonicalize();
    };
    if let Some((given, canonical)) = &*LAST_PARENT.lock()
        && given == parent.as_os_str()
    {
        return Ok(directory.with_path(canonical.join(name)));
    }
    let canonical = parent.canonicalize()?;
    *LAST_PARENT.lock() = Some((parent.as_os_str().to_owned(), canonical.to_path_buf()));
    Ok(canonical.join(name))
}

/// A directory marked as open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenDirectory(OsString);

impl OpenDirectory {
    /// Marks a directory that [`resolve`] has returned as open. `None` if it is already.
    pub(crate) fn claim(resolved: &DiskPath) -> Option<Self> {
        let path = resolved.as_os_str();
        let fresh = OPEN.lock().insert(path.to_owned());
        fresh.then(|| Self(path.to_owned()))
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
    resolve(directory).is_ok_and(|resolved| OPEN.lock().contains(resolved.as_os_str()))
}
