//! Detects that a statement reads the clock. The SQL does not show it: `'now'` may come from a row or a parameter.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::OnceLock;

use tidemark_libsql as c;

type Clock = unsafe extern "C" fn(*mut c::sqlite3_vfs, *mut c::sqlite3_int64) -> c_int;

/// SQLite's own clock.
static ORIGINAL: OnceLock<Clock> = OnceLock::new();

thread_local! {
    static WAS_READ: Cell<bool> = const { Cell::new(false) };
}

/// Whether SQLite has read the clock on this thread since the last call.
pub(crate) fn take_clock_was_read() -> bool {
    WAS_READ.take()
}

/// Wraps the clock of the default VFS, which our VFS inherits.
///
/// # Safety
///
/// SQLite is initialised, and no connection is open yet.
pub(super) unsafe fn wrap() {
    // SAFETY: a VFS is a writable static of SQLite, and the caller guarantees that nothing uses it.
    if let Some(vfs) = unsafe { c::sqlite3_vfs_find(std::ptr::null()).as_mut() }
        && let Some(own) = vfs.xCurrentTimeInt64
    {
        ORIGINAL.get_or_init(|| own);
        vfs.xCurrentTimeInt64 = Some(now);
    }
}

unsafe extern "C" fn now(vfs: *mut c::sqlite3_vfs, time: *mut c::sqlite3_int64) -> c_int {
    WAS_READ.set(true);
    // SAFETY: SQLite's arguments go to its own function unchanged.
    ORIGINAL
        .get()
        .map_or(c::SQLITE_ERROR, |own| unsafe { own(vfs, time) })
}

/// Sleeps without reading a clock, which stands still in a simulation.
pub(crate) fn sleep_a_millisecond() {
    if super::connection::initialize().is_ok() {
        // SAFETY: SQLite is initialised, and the call takes no pointer.
        unsafe { c::sqlite3_sleep(1) };
    }
}
