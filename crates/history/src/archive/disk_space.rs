//! The history leaves room on its disk: the log and the databases need it more.

use std::io;
use std::path::Path;

use tidemark_archive::ArchiveError;

use super::files::failed;

/// What fails if there is no room.
const DOING: &str = "write the history in";
/// Bytes that stay free, or this part of a small disk.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_PART_MIN: u64 = 20;

/// What a disk has, in bytes.
struct Room {
    free: u64,
    /// What of it the history leaves to others.
    reserved: u64,
}

/// Fails if there is no room in this folder for so many bytes more.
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

/// The same, if old history would have to make room for these bytes afterwards.
pub(super) fn check_spare(folder: &Path, bytes: u64) -> Result<(), ArchiveError> {
    check(folder, bytes.saturating_add(look(folder)?.reserved))
}

/// Whether so little is free that old history has to make room, before none can be kept.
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
