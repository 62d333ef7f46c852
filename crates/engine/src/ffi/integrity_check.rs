//! Runs SQLite's integrity check on a read-only connection that takes no lock.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;

use tidemark_libsql as c;

use tidemark_host::DiskPath;

use super::plain_connection::PlainConnection;
use super::result_code::Code;
use super::vfs::Vfs;

/// Returns the problems that SQLite finds in the file at `path`, which must not change meanwhile. Ignores any WAL. With `full`,
/// indexes are also compared with their tables.
pub(crate) fn check(path: &DiskPath, full: bool) -> Result<Vec<String>, Code> {
    let uri = uri(path)?;
    let pragma = if full {
        c"PRAGMA integrity_check(20)"
    } else {
        c"PRAGMA quick_check(20)"
    };
    let vfs = Vfs::new(path.parent().as_ref().unwrap_or(path))?;
    let flags = c::SQLITE_OPEN_READONLY | c::SQLITE_OPEN_URI;
    // SAFETY: `plain` is dropped before `vfs`.
    let plain = vfs.with_registered(|vfs| unsafe { PlainConnection::open(&uri, flags, vfs) })?;
    // Clients can use this pragma to write rows that violate a CHECK, so such rows are not corruption.
    plain.query_texts(c"PRAGMA ignore_check_constraints=1")?;
    let mut problems = plain.query_texts(pragma)?;
    problems.retain(|problem| problem != "ok");
    Ok(problems)
}

/// Converts the path to a SQLite `file:` URI with `immutable=1`.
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
