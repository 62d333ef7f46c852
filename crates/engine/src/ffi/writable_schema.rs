//! Temporarily allows writes to `sqlite_schema`, which SQLite's defensive mode forbids.
//!
//! The SQL function `tidemark_defensive` turns that mode off and on. Clients cannot call it: the authorizer rejects it, and
//! `SQLITE_DIRECTONLY` keeps it out of views and triggers.

use std::ffi::{CString, c_int};
use std::ptr;

use tidemark_libsql as c;

use super::connection::Connection;
use super::result_code::Code;

/// Adds the function to an open connection.
///
/// # Safety
///
/// `connection` is open, and nobody else uses it.
pub(super) unsafe fn add_to(connection: *mut c::sqlite3) -> Result<(), Code> {
    // SAFETY: the caller vouches for the connection; the name lives as long as the program.
    Code::check(unsafe {
        c::sqlite3_create_function_v2(
            connection,
            c"tidemark_defensive".as_ptr(),
            1,
            c::SQLITE_UTF8 | c::SQLITE_DIRECTONLY,
            ptr::null_mut(),
            Some(x_defensive),
            None,
            None,
            None,
        )
    })
}

/// Lets the statements in `work` write to `sqlite_schema`. Every connection reloads the schema afterwards.
pub(crate) fn with_writable_schema<R>(
    connection: &Connection,
    work: impl FnOnce() -> R,
) -> Result<R, Code> {
    // The reload connects each virtual table anew. A savepoint makes the present instances write what they have only in memory.
    connection.run_internal(c"SAVEPOINT tidemark_flush")?;
    connection.run_internal(c"RELEASE tidemark_flush")?;
    connection.run_internal(c"SELECT tidemark_defensive(0)")?;
    let worked = connection
        .run_internal(c"PRAGMA writable_schema=1")
        .map(|()| work());
    let read_anew = bump_schema_version(connection)
        .and_then(|()| connection.run_internal(c"PRAGMA writable_schema=RESET"));
    connection.run_internal(c"SELECT tidemark_defensive(1)")?;
    read_anew.and(worked)
}

/// Increments `schema_version`, so that other connections reload the schema.
fn bump_schema_version(connection: &Connection) -> Result<(), Code> {
    let mut version = connection.prepare_internal(c"PRAGMA schema_version")?;
    version.step()?;
    let next = version.integer(0).wrapping_add(1);
    drop(version);
    let set = CString::new(format!("PRAGMA schema_version={next}"));
    connection.run_internal(&set.expect("a number has no zero byte"))
}

unsafe extern "C" fn x_defensive(
    context: *mut c::sqlite3_context,
    _count: c_int,
    values: *mut *mut c::sqlite3_value,
) {
    // SAFETY: the function is registered with one argument, and the connection is running this call.
    unsafe {
        let on: c_int = c::sqlite3_value_int(*values);
        let connection = c::sqlite3_context_db_handle(context);
        let option = c::SQLITE_DBCONFIG_DEFENSIVE;
        c::sqlite3_db_config(connection, option, on, ptr::null_mut::<c_int>());
    }
}
