//! Closes folders and files to the other users of the machine.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

const OF_OTHERS: u32 = 0o077;
/// Marks a folder that is meant for all users, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Closes every file and folder that this process creates from now on.
pub fn close_new_files() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// Closes a folder. If it belongs to another user, as a volume may, this closes the entries that do not.
///
/// A failure is only logged, because some file systems have no modes.
#[allow(clippy::disallowed_methods, reason = "a `Disk` has no modes")]
pub fn close_folder(folder: &Path) {
    let close_if_own = |path: &Path, found: fs::Metadata| {
        let (is_own, mode) = (found.uid() == geteuid().as_raw(), found.mode());
        if is_own && !found.is_symlink() && mode & OF_OTHERS != 0 {
            fs::set_permissions(path, Permissions::from_mode(mode & !OF_OTHERS))?;
        }
        io::Result::Ok(is_own)
    };
    let close = || {
        let found = fs::metadata(folder)?;
        if found.mode() & STICKY == 0 && !close_if_own(folder, found)? {
            for entry in fs::read_dir(folder)?.flatten() {
                close_if_own(&entry.path(), entry.metadata()?)?;
            }
        }
        io::Result::Ok(())
    };
    if let Err(error) = close() {
        tracing::warn!(folder = %folder.display(), %error, "cannot close a folder to other users");
    }
}
