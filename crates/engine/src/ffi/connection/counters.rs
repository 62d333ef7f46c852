//! Per-client values for `last_insert_rowid()`, `changes()` and `total_changes()`, as clients share one connection.
//!
//! SQLite has a setter only for the rowid. The other two SQL functions are overridden: they return the client's saved value until one
//! of that client's statements changes a row.

use std::cell::Cell;
use std::ffi::{c_int, c_void};

use tidemark_libsql as c;
use tidemark_protocol::connection_state::Counters;

use super::{Code, Connection, Context};

/// How SQLite's counters relate to the client's.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    /// The client's `changes()` before the current statement.
    changes: Cell<i64>,
    /// SQLite's `changes()` and `total_changes()` before the current statement.
    before: Cell<(i64, i64)>,
    /// The client's `total_changes()` minus SQLite's.
    total: Cell<i64>,
    /// The statement has a trigger that calls `changes()`, which there usually means the trigger's previous statement.
    is_in_trigger: Cell<bool>,
}

impl Connection {
    /// Overrides SQLite's `changes()` and `total_changes()`.
    pub(super) fn add_counters(&self, context: *mut c_void) -> Result<(), Code> {
        type Function =
            unsafe extern "C" fn(*mut c::sqlite3_context, c_int, *mut *mut c::sqlite3_value);
        let functions = [
            (c"changes", x_changes as Function),
            (c"total_changes", x_total_changes),
        ];
        for (name, function) in functions {
            let flags = c::SQLITE_UTF8 | c::SQLITE_INNOCUOUS;
            // SAFETY: the connection is open; the context lives as long as it and its statements.
            Code::check(unsafe {
                let (name, function) = (name.as_ptr(), Some(function));
                c::sqlite3_create_function_v2(
                    self.raw, name, 0, flags, context, function, None, None, None,
                )
            })?;
        }
        Ok(())
    }

    pub(crate) fn set_counters(&self, counters: Counters) {
        // SAFETY: the connection is open.
        let (changes, total) = unsafe {
            c::sqlite3_set_last_insert_rowid(self.raw, counters.last_insert_rowid);
            raw_counters(self.raw)
        };
        let offsets = &self.context.offsets;
        offsets.changes.set(counters.changes);
        offsets.before.set((changes, total));
        offsets
            .total
            .set(counters.total_changes.wrapping_sub(total));
    }

    /// Returns the client's counters after the last statement.
    pub(crate) fn counters(&self) -> Counters {
        let offsets = &self.context.offsets;
        Counters {
            last_insert_rowid: self.last_insert_rowid(),
            changes: offsets.changes.get(),
            total_changes: self.total_changes().wrapping_add(offsets.total.get()),
        }
    }

    /// Runs a statement and updates the client's counters. `changes_rows` is true for INSERT, UPDATE and DELETE.
    pub(crate) fn with_counters<R>(
        &self,
        changes_rows: bool,
        trigger_asks: bool,
        run: impl FnOnce() -> R,
    ) -> R {
        let offsets = &self.context.offsets;
        offsets.is_in_trigger.set(trigger_asks);
        let result = run();
        // SAFETY: the connection is open.
        let (changes, total) = unsafe { raw_counters(self.raw) };
        let (_, total_before) = offsets.before.replace((changes, total));
        if total != total_before {
            offsets.changes.set(changes);
        } else if changes_rows {
            offsets.changes.set(0);
        }
        result
    }
}

/// SQLite's `changes()` and `total_changes()`.
///
/// # Safety
/// The connection is open.
unsafe fn raw_counters(connection: *mut c::sqlite3) -> (i64, i64) {
    // SAFETY: the caller guarantees that the connection is open.
    unsafe {
        (
            c::sqlite3_changes64(connection),
            c::sqlite3_total_changes64(connection),
        )
    }
}

unsafe extern "C" fn x_changes(
    call: *mut c::sqlite3_context,
    _count: c_int,
    _values: *mut *mut c::sqlite3_value,
) {
    // SAFETY: `add_counters` passed the connection's context, and the connection runs this call.
    unsafe {
        let Context {
            offsets, sharing, ..
        } = &*c::sqlite3_user_data(call).cast::<Context>();
        // The result can depend on SQLite's own counter, which cannot be reset. The authorizer would miss a call in a DEFAULT.
        if sharing.refuse_if_shared() {
            return c::sqlite3_result_error_code(call, c::SQLITE_AUTH);
        }
        let now @ (changes, _) = raw_counters(c::sqlite3_context_db_handle(call));
        // If `changes()` was 0 already, the counters do not show that a trigger's statement ran and changed no row.
        let is_new = now != offsets.before.get() || (changes == 0 && offsets.is_in_trigger.get());
        c::sqlite3_result_int64(
            call,
            if is_new {
                changes
            } else {
                offsets.changes.get()
            },
        );
    }
}

unsafe extern "C" fn x_total_changes(
    call: *mut c::sqlite3_context,
    _count: c_int,
    _values: *mut *mut c::sqlite3_value,
) {
    // SAFETY: as in `x_changes`.
    unsafe {
        let offsets = &(*c::sqlite3_user_data(call).cast::<Context>()).offsets;
        let (_, total) = raw_counters(c::sqlite3_context_db_handle(call));
        c::sqlite3_result_int64(call, total.wrapping_add(offsets.total.get()));
    }
}
