//! Finds the tables that a compiled statement opens, and those whose rows a running one changes.

use std::collections::BTreeSet;
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::ptr;

use tidemark_libsql as c;
use tidemark_protocol::TableAction;

use super::Connection;
use crate::ffi::Prepared;

/// A table that a statement opens. The flags are those of `tidemark_opened_tables`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct OpenedTable {
    pub(crate) name: String,
    flags: c_int,
    /// Identifies the stored trigger that opens the table, for as long as the schema stays loaded.
    pub(crate) trigger: Option<usize>,
}

impl OpenedTable {
    pub(crate) const WRITES: c_int = 1;
    /// All rows are deleted at once, which no hook sees.
    pub(crate) const CLEARS: c_int = 2;
    pub(crate) const VIRTUAL: c_int = 4;
    /// It is a table-valued function.
    pub(crate) const MODULE: c_int = 8;
    /// A trigger or the action of a foreign key opens it.
    pub(crate) const NESTED: c_int = 16;
    /// SQLite opens it before the statement's own work, which it does only for the counters of AUTOINCREMENT.
    pub(crate) const PROLOGUE: c_int = 32;
    /// The statement does more than count the rows of a table that may keep traces of deleted rows.
    pub(crate) const TRACES: c_int = 64;

    pub(crate) fn has(&self, flag: c_int) -> bool {
        self.flags & flag != 0
    }
}

/// The arguments and the result of [`Connection::watch_rows`].
struct Watch<'w> {
    watched: &'w [(String, TableAction)],
    first_nested: usize,
    found: Option<usize>,
}

impl Prepared {
    pub(crate) fn opened_tables(&self) -> BTreeSet<OpenedTable> {
        unsafe extern "C" fn add(
            all: *mut c_void,
            name: *const c_char,
            flags: c_int,
            trigger: *const c_void,
        ) {
            // SAFETY: the set is the one below, and the name ends with a zero.
            let (all, name) = unsafe {
                (
                    &mut *all.cast::<BTreeSet<OpenedTable>>(),
                    CStr::from_ptr(name),
                )
            };
            let (name, trigger) = (
                name.to_string_lossy().into_owned(),
                (!trigger.is_null()).then(|| trigger.addr()),
            );
            all.insert(OpenedTable {
                name,
                flags,
                trigger,
            });
        }
        let mut all = BTreeSet::new();
        // SAFETY: the statement is alive, and the set outlives the call.
        unsafe { c::tidemark_opened_tables(self.raw, (&raw mut all).cast(), add) };
        all
    }

    /// Whether SQLite has compiled the statement again, as it does in the first step if the schema has changed.
    pub(crate) fn was_recompiled(&self) -> bool {
        // SAFETY: the statement is alive.
        unsafe { c::sqlite3_stmt_status(self.raw, c::SQLITE_STMTSTATUS_REPREPARE, 0) != 0 }
    }
}

impl Connection {
    /// Says whether the statements that are compiled next open a joined table even if they need nothing of it. Otherwise that would
    /// depend on the table's statistics.
    pub(crate) fn keep_unused_joins(&self, keeps: bool) {
        /// This is `SQLITE_OmitNoopJoin`.
        const OMITS_JOINS: c_uint = 0x100;
        let disabled = if keeps { OMITS_JOINS } else { 0 };
        // SAFETY: the connection is open, and the call only stores the mask in it.
        unsafe { c::sqlite3_test_control(c::SQLITE_TESTCTRL_OPTIMIZATIONS, self.raw, disabled) };
    }

    /// Lets the statements in `work` call the SQL functions with which SQLite implements `ALTER TABLE`.
    pub(crate) fn with_internal_functions<R>(&self, work: impl FnOnce() -> R) -> R {
        // SAFETY: the connection is open, and the call only flips a flag in it.
        let flip =
            || unsafe { c::sqlite3_test_control(c::SQLITE_TESTCTRL_INTERNAL_FUNCTIONS, self.raw) };
        flip();
        let result = work();
        flip();
        result
    }

    /// Lets `compile` see the schema as if it had no foreign keys.
    pub(crate) fn with_hidden_foreign_keys<R>(&self, compile: impl FnOnce() -> R) -> R {
        // SAFETY: the connection is open.
        let were_on = unsafe { c::tidemark_hide_foreign_keys(self.raw, 1) };
        let result = compile();
        // SAFETY: the connection is open.
        unsafe { c::tidemark_hide_foreign_keys(self.raw, c_int::from(were_on == 0)) };
        result
    }

    /// Runs `work`, and also returns the index of the first of these actions that it has done to a
    /// row, even if it has then failed. Those from `first_nested` on do not count if the statement
    /// itself does them.
    pub(crate) fn watch_rows<R>(
        &self,
        watched: &[(String, TableAction)],
        first_nested: usize,
        work: impl FnOnce() -> R,
    ) -> (R, Option<usize>) {
        /// Removes the hook, also if `work` panics.
        struct Hook(*mut c::sqlite3);

        impl Drop for Hook {
            fn drop(&mut self) {
                // SAFETY: the connection is open.
                unsafe { c::sqlite3_preupdate_hook(self.0, None, ptr::null_mut()) };
            }
        }

        let mut watch = Watch {
            watched,
            first_nested,
            found: None,
        };
        let hook = (!watched.is_empty()).then(|| {
            // SAFETY: the connection is open, and the hook is removed before the watch is used or dropped.
            unsafe {
                c::sqlite3_preupdate_hook(self.raw, Some(x_before_change), (&raw mut watch).cast())
            };
            Hook(self.raw)
        });
        let result = work();
        drop(hook);
        (result, watch.found)
    }
}

unsafe extern "C" fn x_before_change(
    watch: *mut c_void,
    connection: *mut c::sqlite3,
    change: c_int,
    database: *const c_char,
    table: *const c_char,
    _: i64,
    _: i64,
) {
    // SAFETY: `watch_rows` has passed the watch, and both names end with a zero.
    let (watch, database, table) = unsafe {
        (
            &mut *watch.cast::<Watch<'_>>(),
            CStr::from_ptr(database),
            CStr::from_ptr(table),
        )
    };
    let action = match change {
        c::SQLITE_INSERT => TableAction::DataAdd,
        c::SQLITE_UPDATE => TableAction::DataUpdate,
        _ => TableAction::DataDelete,
    };
    if watch.found.is_none() && database == c"main" {
        let mut watched = watch.watched.iter();
        let found = watched.position(|it| it.1 == action && it.0 == table.to_string_lossy());
        // SAFETY: the hook may ask this of its connection.
        let is_nested = unsafe { c::sqlite3_preupdate_depth(connection) } > 0;
        watch.found = found.filter(|at| is_nested || *at < watch.first_nested);
    }
}
