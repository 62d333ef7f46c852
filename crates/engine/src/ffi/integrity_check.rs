//! Runs SQLite's integrity check on a read-only connection that takes no lock.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;

use libsql_ffi as c;

use tidemark_host::DiskPath;

use super::plain_connection::Plain;
use super::result_code::Code;
use super::vfs::Vfs;
use crate::files::sqlite_files::SqliteFiles;

/// What SQLite complains of in the database file at `path`, which nobody changes meanwhile. A WAL beside it is not
/// looked at. `full`: indexes are compared with their tables too.
pub(crate) fn check(path: &DiskPath, full: bool) -> Result<Vec<String>, Code> {
    let uri = uri(path)?;
    let pragma = if full {
        c"PRAGMA integrity_check(20)"
    } else {
        c"PRAGMA quick_check(20)"
    };
    let vfs = Vfs::new(&SqliteFiles::new(path.clone()))?;
    let flags = c::SQLITE_OPEN_READONLY | c::SQLITE_OPEN_URI;
    // SAFETY: `plain` is dropped before `vfs`.
    let plain = vfs.named(|vfs| unsafe { Plain::open(&uri, flags, vfs) })?;
    // Clients may have written what a CHECK forbids, under the same pragma: that is their content, and no damage.
    plain.texts(c"PRAGMA ignore_check_constraints=1")?;
    let mut complaints = plain.texts(pragma)?;
    complaints.retain(|complaint| complaint != "ok");
    Ok(complaints)
}

/// The path as SQLite takes one that says more than a path.
fn uri(path: &DiskPath) -> Result<CString, Code> {
    let mut text = String::from("file:");
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'/' | b'.' | b'-' | b'_' => {
                text.push(char::from(*byte));
            }
            other => text.push_str(&format!("%{other:02x}")),
        }
    }
    text.push_str("?immutable=1");
    CString::new(text).map_err(|_| Code(Code::CANTOPEN))
}
