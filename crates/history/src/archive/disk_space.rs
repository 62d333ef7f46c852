//! The history leaves space on its disk, because the log and the databases need it more.

use std::io;
use std::path::Path;

use tidemark_archive::ArchiveError;

use super::files::failed;

/// Errors name this action.
const DOING: &str = "write the history in";
/// This many bytes stay free, or this fraction of a small disk.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_PART_MIN: u64 = 20;

/// The space on a disk, in bytes.
struct Room {
    free: u64,
    /// The history leaves this much to the log and the databases.
    reserved: u64,
}

/// Fails unless this folder has space for `bytes` more.
pub(crate) fn check(folder: &Path, bytes: u64) -> Result<(), ArchiveError> {
    let Room { free, reserved } = look(folder)?;
    let wanted = bytes.saturating_add(reserved);
    if free >= wanted {
        return Ok(());
    }
    let text = format!(
        "{free} bytes are free, and {wanted} must be: {bytes} for this, the rest for the log and the databases"
    );
    let full = io::Error::new(io::ErrorKind::StorageFull, text);
    Err(failed(DOING, folder, full))
}

/// Like [`check`], but also fails if old history would have to be removed afterwards to make space.
pub(super) fn check_spare(folder: &Path, bytes: u64) -> Result<(), ArchiveError> {
    check(folder, bytes.saturating_add(look(folder)?.reserved))
}

/// Whether so little is free that old history must be removed, so that recording can continue.
pub(crate) fn is_scarce(folder: &Path) -> Result<bool, ArchiveError> {
    let Room { free, reserved } = look(folder)?;
    Ok(free < 2 * reserved)
}

fn look(folder: &Path) -> Result<Room, ArchiveError> {
    let disk = rustix::fs::statvfs(folder).map_err(|error| failed(DOING, folder, error.into()))?;
    let all = disk.f_blocks.saturating_mul(disk.f_frsize);
    Ok(Room {
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
        reserved: FREE_BYTES_MIN.min(all / FREE_PART_MIN),
    })
}
