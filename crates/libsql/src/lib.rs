//! libSQL's C library, compiled with our patches, and its bindings.
//!
//! libSQL is based on SQLite 3.47.0, which gives wrong answers that later releases have corrected. Each file of `patches/`
//! corrects one kind of them, and `build/patch.rs` describes the format. The source and the bindings come from the crate
//! `libsql-ffi` at build time.

pub use bindings::*;

#[allow(nonstandard_style, clippy::all)]
mod bindings {
    include!(concat!(env!("OUT_DIR"), "/bindings.rs"));
}

// Cargo runs no tests of a build script.
#[cfg(test)]
#[path = "../build/patch.rs"]
mod patch;

unsafe extern "C" {
    /// Returns 1. A program that calls this function fails to link with an unpatched libSQL.
    pub safe fn tidemark_libsql_is_patched() -> std::ffi::c_int;

    /// Returns the page count of the main database as the open transaction sees it, and 0 if none is open.
    pub fn tidemark_page_count(connection: *mut sqlite3) -> u32;

    /// Adds a harmless function to the built-in ones, so that it costs a connection nothing. Of the `flags`, only
    /// `SQLITE_DETERMINISTIC` counts. With `finish` it is an aggregate. Call this after `sqlite3_initialize`, while no other thread uses
    /// SQLite. The name must be in lower case, and live as long as the program.
    pub fn tidemark_add_function(
        name: *const std::ffi::c_char,
        argument_count: std::ffi::c_int,
        flags: std::ffi::c_int,
        user_data: *mut std::ffi::c_void,
        call: unsafe extern "C" fn(*mut sqlite3_context, std::ffi::c_int, *mut *mut sqlite3_value),
        finish: Option<unsafe extern "C" fn(*mut sqlite3_context)>,
    ) -> std::ffi::c_int;

    /// Counts work of the statement that runs on this thread, and calls its progress handler if that is due. Returns 1 if the
    /// statement must stop. `patches/interrupts.patch` describes the units.
    pub safe fn tidemark_spend(units: u32) -> std::ffi::c_int;

    /// Returns the argument of the progress handler of the connection on which a SQL function runs.
    pub fn tidemark_progress_context(context: *mut sqlite3_context) -> *mut std::ffi::c_void;

    /// Turns foreign keys off or on for the statements that are compiled next, and leaves all others as they are. Returns 1 if they were on.
    pub fn tidemark_hide_foreign_keys(
        connection: *mut sqlite3,
        hides: std::ffi::c_int,
    ) -> std::ffi::c_int;

    /// Calls `each` whenever a compiled statement would open a table that is not temporary, or an index of it. It gets the table's
    /// name, the flags of `build/additions.c`, and the address of the stored trigger that opens it, if any. A shadow table has the name
    /// of its owner, a table-valued function that of its module, and a table that cannot be found an empty one.
    pub fn tidemark_opened_tables(
        statement: *mut sqlite3_stmt,
        user_data: *mut std::ffi::c_void,
        each: unsafe extern "C" fn(
            *mut std::ffi::c_void,
            *const std::ffi::c_char,
            std::ffi::c_int,
            *const std::ffi::c_void,
        ),
    );

    /// Gives all connections the internal function `tidemark_live_links(index, block)`. It returns a block of that vector index
    /// without its links to deleted or changed vectors. SQLite must be initialised, and no other thread may use it.
    pub fn tidemark_add_live_links();

    /// Tells the hook below in how many triggers and actions of foreign keys its change is nested.
    pub fn sqlite3_preupdate_depth(connection: *mut sqlite3) -> std::ffi::c_int;

    /// Sets the function that SQLite calls before it changes a row. The bindings lack this part of SQLite's interface.
    pub fn sqlite3_preupdate_hook(
        connection: *mut sqlite3,
        hook: Option<
            unsafe extern "C" fn(
                *mut std::ffi::c_void,
                *mut sqlite3,
                std::ffi::c_int,
                *const std::ffi::c_char,
                *const std::ffi::c_char,
                i64,
                i64,
            ),
        >,
        user_data: *mut std::ffi::c_void,
    ) -> *mut std::ffi::c_void;

    /// Returns 1 if this call of a SQL function must give the result of earlier releases, because a table stores such
    /// results. `patches/stored-function-results.patch` defines it, and lists the functions that may ask.
    pub fn tidemark_keeps_old_results(context: *mut sqlite3_context) -> std::ffi::c_int;

    /// Returns what the running operation's result is for: 1 for an index, a generated column or a
    /// `CHECK` of a new row, 2 for those of an existing row, and otherwise 0.
    pub safe fn tidemark_result_use() -> std::ffi::c_int;

    /// With 1, `tidemark_result_use` takes the connection's new rows for existing ones.
    pub fn tidemark_set_copies_rows(connection: *mut sqlite3, copies_rows: std::ffi::c_int);

    /// With 1, new indexes, generated columns and `CHECK`s of this connection store the results of earlier releases.
    pub fn tidemark_set_older_writers(connection: *mut sqlite3, has_some: std::ffi::c_int);

    /// Returns the bit of a corrected function's group, and 0 for any other name.
    pub fn tidemark_function_group(name: *const std::ffi::c_char) -> u8;

    /// Returns the groups of functions whose results the loaded schema stores.
    pub fn tidemark_stored_groups(connection: *mut sqlite3) -> u16;

    /// Returns those stored groups whose results are old, which are none in a file of another SQLite. It needs an open transaction.
    pub fn tidemark_old_groups(connection: *mut sqlite3) -> u16;

    /// Keeps changes of the schema from switching these groups between old and corrected results. Returns the former setting.
    pub fn tidemark_pin_groups(connection: *mut sqlite3, groups: u16) -> u16;

    /// While `is_on` is not 0, makes queries compute everything anew, with old results for exactly the groups `old`.
    pub fn tidemark_force_results(connection: *mut sqlite3, is_on: std::ffi::c_int, old: u16);
}

/// A hash of the patched source. It changes this crate's metadata with each patch, so that incremental builds link the programs again.
pub const SOURCE_HASH: &str = env!("LIBSQL_SOURCE_HASH");

/// The destructor that tells SQLite that a value outlives its use.
pub const SQLITE_STATIC: sqlite3_destructor_type = None;

/// Returns the destructor that tells SQLite to copy a value.
pub fn sqlite_transient() -> sqlite3_destructor_type {
    // SAFETY: SQLite defines this destructor as the address -1, and never calls it.
    unsafe { std::mem::transmute(usize::MAX) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_library_has_no_lock_that_all_reads_share() {
        let option = c"ENABLE_MEMORY_MANAGEMENT";
        // SAFETY: SQLite compares the text with a constant list, and needs no initialisation for that.
        let is_used = unsafe { super::sqlite3_compileoption_used(option.as_ptr()) };
        assert_eq!(is_used, 0);
    }
}
