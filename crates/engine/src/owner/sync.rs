//! Makes applied transactions durable by syncing the WAL, for when long reads block a checkpoint, or it would cost too much.
//!
//! Once the WAL, the positions journal and their directory are synced, recovery no longer needs the Raft log up to that position:
//!
//! - The WAL restarts only after a checkpoint has synced its frames into the database file.
//! - Pages torn by an interrupted checkpoint are still in the WAL.
//! - Later frames may survive a power loss without their journal entries, but the Raft log still has those transactions.
//!
//! A corrupt frame makes WAL recovery stop early. So after reopening, the caller must check that the synced position was reached.

use std::io::{self, ErrorKind};

use tidemark_host::{DiskFile, DiskPath, if_exists};
use tidemark_protocol::Position;

use super::Owner;
use crate::error::EngineError;
use crate::ffi::{end_write_back, write_back};
use crate::files::{POSITIONS, WAL, at, sync_directory};

impl Owner {
    /// Syncs the WAL, and returns the applied position, which now survives a power loss. A database that is damaged or has no known
    /// position still needs the Raft log for repair, so the result is then [`Owner::durable`], which this call never advances.
    pub fn sync_wal(&mut self) -> Result<Position, EngineError> {
        self.check_poison()?;
        let applied = self.applied_position.filter(|_| !self.shared.is_damaged());
        let Some(applied) = applied.filter(|applied| *applied != self.durable()) else {
            return Ok(self.durable());
        };
        self.write_dirty_pages()?;
        let directory = self.shared.path.clone();
        for path in [directory.join(WAL), directory.join(POSITIONS), directory] {
            // None of these is locked, so closing them releases no lock.
            let file = path.open().map_err(at("open", &path))?;
            if let Err(error) = write_back(&file).and_then(|()| file.sync_all()) {
                return Err(self.poison(at("sync", &path)(error)));
            }
        }
        self.shared
            .files
            .sync_names()
            .map_err(|error| self.poison(error))?;
        Ok(applied)
    }
}

/// The files that [`sync_files`] must sync to do what [`Owner::sync_wal`] does, once the dirty pages are written.
pub const WAL_FILES: &[&str] = &[WAL, POSITIONS];

/// Syncs the files with these names of many databases in `root`. The names must not include an open `main.db`. It skips files that
/// were deleted or replaced since. After a failure the node must end, because the kernel may have dropped the data.
///
/// `handle` is a handle of `root` that was opened before the files were written.
pub fn sync_files(
    root: &DiskPath,
    handle: &DiskFile,
    directories: &[DiskPath],
    names: &[&str],
) -> Result<(), EngineError> {
    let files_of = |directory: &DiskPath| Vec::from_iter(names.iter().map(|it| directory.join(it)));
    let files = directories.iter().flat_map(files_of);
    if !try_sync_together(root, handle, files).map_err(at("sync", root))? {
        for directory in directories {
            for path in files_of(directory).iter().chain([directory]) {
                if_exists(path.open().and_then(|file| file.sync_all()))
                    .map_err(at("sync", path))?;
            }
        }
    }
    sync_directory(root)
}

/// Makes `files` and their names durable by syncing the file system of `root`. After `false` the caller must sync each file.
///
/// `handle` is a handle of `root` that was opened before the files were written. A newer one would miss a failed write.
pub fn try_sync_together(
    root: &DiskPath,
    handle: &DiskFile,
    files: impl IntoIterator<Item = DiskPath>,
) -> io::Result<bool> {
    if !root.disk().try_sync_file_system(handle)? {
        return Ok(false);
    }
    for path in files {
        // Before Linux 5.8, only the file itself reports a failed write.
        if_exists(
            path.open()
                .and_then(|file| match end_write_back(&file, 0..0) {
                    Err(error) if error.kind() == ErrorKind::Unsupported => file.sync_all(),
                    ended => ended,
                }),
        )?;
    }
    Ok(true)
}
