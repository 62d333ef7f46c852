//! Disks that fail under unchanged nodes.
//!
//! Each kind is a script that prepares the disk and then runs the node. Pass [`FailingCalls::program`] to
//! [`Cell::of`](crate::Cell::of), or use [`SmallDiskCell`] or [`PoweredCell`].
//!
//! - [`FailingCalls`]: calls of the C library fail with a chosen error, from a chosen moment on (libfiu).
//! - [`SmallDiskCell`]: each node has its own file system, which a test can fill and free.
//! - [`PoweredCell`]: each node has its own file system, which loses what was not synced.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

mod failing_calls;
mod powered;
mod small;
mod volatile;

pub use failing_calls::{Call, Errno, FailingCalls};
pub use powered::PoweredCell;
pub use small::{SmallDiskCell, SmallDisks};
pub use volatile::Lost;

/// Writes an executable shell script.
pub(crate) fn write_script(path: &Path, text: &str) {
    std::fs::write(path, text).expect("write a script");
    std::fs::set_permissions(path, Permissions::from_mode(0o755)).expect("make it a program");
}
