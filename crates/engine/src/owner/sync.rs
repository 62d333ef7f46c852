//! Makes applied transactions durable by syncing the WAL, for when long reads block a checkpoint, or it would cost too much.
//!
//! Once the WAL, the positions journal and their directory are synced, recovery no longer needs the Raft log up to that position:
//!
//! - The WAL restarts only after a checkpoint has synced its frames into the database file.
//! - Pages torn by an interrupted checkpoint are still in the WAL.
//! - Later frames may survive a power loss without their journal entries, but the Raft log still has those transactions.
//!
//! A corrupt frame makes WAL recovery stop early. So after reopening, the caller must check that the synced position was reached.

use std::io::ErrorKind;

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
    let is_synced = root
        .disk()
        .try_sync_file_system(handle)
        .map_err(at("sync", root))?;
    for directory in directories {
        let files = Vec::from_iter(names.iter().map(|name| directory.join(name)));
        for path in files.iter().chain((!is_synced).then_some(directory)) {
            let synced = path.open().and_then(|file| match is_synced {
                // Before Linux 5.8, only the file itself reports a failed write.
                true => end_write_back(&file, 0..0).or_else(|error| {
                    match error.kind() == ErrorKind::Unsupported {
                        true => file.sync_all(),
                        false => Err(error),
                    }
                }),
                false => file.sync_all(),
            });
            if_exists(synced).map_err(at("sync", path))?;
        }
    }
    sync_directory(root)
}
