//! Everything unsafe: SQLite's C interface, wrapped thinly in safe types.
//!
//! `tidemark_libsql` has the generated bindings. The rest of the engine uses these wrappers, and never handles a raw pointer.
//!
//! Rules that hold for the whole module:
//!
//! * a connection is opened without a mutex of its own and used by one thread at a time, which `&mut`
//!   and the ownership of [`Connection`] guarantee;
//! * no panic crosses into C: every callback catches it and answers with an error code;
//! * `sqlite3_initialize` runs before anything else, because libSQL's `libsql_open_v3` allocates before
//!   it initialises and would crash as the first call of a process.
#![allow(unsafe_code)]

mod c_string;
mod clock;
mod connection;
mod double_quotes;
mod function_call;
mod math;
mod mmap;
mod paged_view;
mod plain_connection;
mod randomness;
mod regexp;
mod result_code;
mod scratch_table;
mod series;
mod sqlean;
mod statement;
mod text_functions;
mod uuids;
mod vfs;
mod virtual_wal;
mod writable_schema;
mod write_back;

pub(crate) use c_string::tail;
pub(crate) use clock::{sleep_a_millisecond, take_clock_was_read};
pub(crate) use connection::{
    Connection, FunctionMemory, NoMemory, OpenedTable, ProgressHook, StopReason, refusal, refuse,
    take_memory_growth,
};
pub(crate) use double_quotes::take_double_quoted_strings;
pub(crate) use function_call::{CHECK_UNITS, Failure, spend};
pub(crate) use mmap::{MappedText, blank_out, map, unmap};
pub use paged_view::CAN_MAP_ENCRYPTED_FILES;
pub(crate) use paged_view::PagedView;
pub use randomness::seed_randomness;
pub(crate) use result_code::Code;
pub(crate) use scratch_table::create_in_scratch;
pub(crate) use sqlean::is_sqlean_function;
pub(crate) use statement::{Prepared, Step};
pub(crate) use virtual_wal::{AnyWal, PageList, VirtualWal};
pub(crate) use writable_schema::with_writable_schema;
pub use write_back::write_back;
pub(crate) use write_back::{SYNC_CHUNK_BYTES, begin_write_back, completed_blocks, end_write_back};

#[cfg(test)]
mod tests {
    use std::ffi::CString;

    /// Compares our statement splitter with `sqlite3_complete` on all sequences of up to five fragments, also in a trigger.
    #[test]
    fn statements_end_where_sqlite_ends_them() {
        let pieces = [
            "",
            ";",
            " explain ",
            " create ",
            " temp ",
            " trigger ",
            " end ",
            "'",
            "/*",
            "*/",
            "--",
            "\n",
        ];
        let count = pieces.len();
        for number in 0..count.pow(5) {
            let text: String = (0..5)
                .map(|at| pieces[number / count.pow(at) % count])
                .collect();
            for sql in [format!("create trigger {text}"), text] {
                let ours = tidemark_protocol::sql::is_complete(&sql);
                let sql = CString::new(sql).expect("no zero");
                // SAFETY: the text ends with a zero, and is only read.
                let theirs = unsafe { tidemark_libsql::sqlite3_complete(sql.as_ptr()) };
                assert_eq!(ours, theirs == 1, "{sql:?}");
            }
        }
    }
}
