//! Chooses between the old and the corrected results of SQL functions for what a database stores.
//!
//! `stored-function-results.patch` implements the choice. It sorts the functions into groups, each of which is one bit here.

use std::ffi::{CString, c_int};

use tidemark_libsql as c;

use super::Connection;

impl Connection {
    /// Returns the group of a corrected function, and 0 for any other name.
    pub(crate) fn function_group(name: &str) -> u16 {
        let name = CString::new(name).unwrap_or_default();
        // SAFETY: the name ends with a zero byte, and libSQL only compares it with constants.
        u16::from(unsafe { c::tidemark_function_group(name.as_ptr()) })
    }

    /// Passes [`Options::has_older_writers`](crate::Options::has_older_writers) to libSQL.
    pub(crate) fn set_older_writers(&self, has_some: bool) {
        // SAFETY: the connection is open.
        unsafe { c::tidemark_set_older_writers(self.raw, c_int::from(has_some)) };
    }

    /// While this is on, new rows may hold the wrong results that an earlier release has stored.
    pub(crate) fn set_copies_rows(&self, is_on: bool) {
        // SAFETY: the connection is open.
        unsafe { c::tidemark_set_copies_rows(self.raw, c_int::from(is_on)) };
    }

    /// Returns the groups whose old results the database stores. A transaction must be open.
    pub(crate) fn old_groups(&self) -> u16 {
        // SAFETY: the connection is open.
        unsafe { c::tidemark_old_groups(self.raw) }
    }

    /// Keeps later changes of the schema from switching the results of these groups. Returns the groups that were pinned before.
    pub(crate) fn pin_groups(&self, groups: u16) -> u16 {
        // SAFETY: the connection is open.
        unsafe { c::tidemark_pin_groups(self.raw, groups) }
    }

    /// Lets `read` see the database as if exactly the groups `old` had old results, even in stored columns. It must change no row.
    pub(crate) fn with_old_groups<R>(&self, old: u16, read: impl FnOnce() -> R) -> R {
        // SAFETY: the connection is open.
        unsafe { c::tidemark_force_results(self.raw, 1, old) };
        let done = read();
        // SAFETY: the connection is open.
        unsafe { c::tidemark_force_results(self.raw, 0, 0) };
        done
    }

    /// Lets `work` drop a table and create it again, with the same results as before.
    pub(crate) fn with_same_results<R>(&self, work: impl FnOnce() -> R) -> R {
        // SAFETY: the connection is open.
        let before = self.pin_groups(unsafe { c::tidemark_stored_groups(self.raw) });
        self.set_copies_rows(true);
        let done = work();
        self.set_copies_rows(false);
        self.pin_groups(before);
        done
    }
}
