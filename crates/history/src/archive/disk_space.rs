//! Free space checks that keep the history from filling the disk that the Raft log and the databases need.

use std::io;

use tidemark_archive::ArchiveError;
use tidemark_host::DiskPath;
use tidemark_host::Space;

use super::files::failed;

/// The action that error messages name.
const ERROR_ACTION: &str = "write the history in";
/// The history leaves `FREE_BYTES_MIN` free, or one `FREE_DIVISOR`th of the disk if that is less.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_DIVISOR: u64 = 20;

/// The space on a disk, in bytes.
struct FreeSpace {
    free: u64,
    /// The space that must stay free for the Raft log and the databases.
    reserved: u64,
}

/// Fails unless this folder has space for `bytes` more.
pub(crate) fn check(folder: &DiskPath, bytes: u64) -> Result<(), ArchiveError> {
    let FreeSpace { free, reserved } = measure(folder)?;
    let wanted = bytes.saturating_add(reserved);
    if free >= wanted {
        return Ok(());
    }
    let text = format!(
        "{free} bytes are free, and {wanted} must be: {bytes} for this, the rest for the log and the databases"
    );
    let full = io::Error::new(io::ErrorKind::StorageFull, text);
    Err(failed(ERROR_ACTION, folder, full))
}

/// Like [`check`], but also fails if old history would have to be removed afterwards to make space.
pub(super) fn check_spare(folder: &DiskPath, bytes: u64) -> Result<(), ArchiveError> {
    check(folder, bytes.saturating_add(measure(folder)?.reserved))
}

/// Whether so little is free that old history must be removed, so that recording can continue.
pub(crate) fn is_nearly_full(folder: &DiskPath) -> Result<bool, ArchiveError> {
    let FreeSpace { free, reserved } = measure(folder)?;
    Ok(free < 2 * reserved)
}

fn measure(folder: &DiskPath) -> Result<FreeSpace, ArchiveError> {
    let Space { free, all, .. } = folder
        .space()
        .map_err(|error| failed(ERROR_ACTION, folder, error))?;
    Ok(FreeSpace {
        free,
        reserved: FREE_BYTES_MIN.min(all / FREE_DIVISOR),
    })
}
