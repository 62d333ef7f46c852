//! A connection with our SQL functions, but without a virtual WAL, limits or an authorizer.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use tidemark_libsql as c;

use super::connection::initialize;
use super::result_code::Code;
use super::{math, series};

/// An ordinary SQLite connection, closed when dropped.
#[derive(Debug)]
pub(super) struct PlainConnection(*mut c::sqlite3);

impl PlainConnection {
    /// Opens the path, URI or `:memory:` in `name`. `vfs` is the name of a VFS, or null for the default one.
    ///
    /// # Safety
    /// That VFS outlives the connection.
    pub(super) unsafe fn open(name: &CStr, flags: c_int, vfs: *const c_char) -> Result<Self, Code> {
        let flags = flags | c::SQLITE_OPEN_NOMUTEX | c::SQLITE_OPEN_EXRESCODE;
        let mut plain = Self(ptr::null_mut());
        initialize()?;
        // SAFETY: the name outlives the call, and the handle is closed even if opening fails.
        unsafe {
            let opened = c::sqlite3_open_v2(name.as_ptr(), &mut plain.0, flags, vfs);
            Code::check(opened)?;
            math::add_to(plain.0)?;
            series::add_to(plain.0)?;
        }
        Ok(plain)
    }

    /// Runs `sql` and returns the values of all rows as text, skipping NULLs.
    pub(super) fn query_texts(&self, sql: &CStr) -> Result<Vec<String>, Code> {
        let mut texts: Vec<String> = Vec::new();
        let out = (&raw mut texts).cast::<c_void>();
        // SAFETY: the connection is open; the text and what the callback writes to outlive the call.
        Code::check(unsafe {
            c::sqlite3_exec(self.0, sql.as_ptr(), Some(x_row), out, ptr::null_mut())
        })?;
        Ok(texts)
    }

    pub(super) fn message(&self) -> String {
        // SAFETY: the connection is open; the text is valid until the next call and copied here.
        let message = unsafe { CStr::from_ptr(c::sqlite3_errmsg(self.0)) };
        message.to_string_lossy().into_owned()
    }
}

impl Drop for PlainConnection {
    fn drop(&mut self) {
        // SAFETY: `self` owns the handle. A null pointer is allowed.
        let _nothing_to_do = unsafe { c::sqlite3_close(self.0) };
    }
}

unsafe extern "C" fn x_row(
    texts: *mut c_void,
    columns: c_int,
    values: *mut *mut c_char,
    _names: *mut *mut c_char,
) -> c_int {
    let took = catch_unwind(AssertUnwindSafe(|| {
        // SAFETY: the pointer given to `sqlite3_exec`, which has no other user while that runs.
        let texts = unsafe { &mut *texts.cast::<Vec<String>>() };
        for column in 0..usize::try_from(columns).unwrap_or(0) {
            // SAFETY: SQLite passes as many texts as columns, terminated or null, alive during the call.
            let value = unsafe { *values.add(column) };
            if !value.is_null() {
                // SAFETY: as above.
                let text = unsafe { CStr::from_ptr(value) };
                texts.push(text.to_string_lossy().into_owned());
            }
        }
    }));
    c_int::from(took.is_err())
}
