//! Finds statements whose answer may change while the schema and the pages that they read stay the same.

use tidemark_libsql as c;

use super::{Action, among};

/// Non-deterministic functions. Date and time functions are detected at run time instead: see `ffi::clock`.
const FUNCTIONS: [&str; 8] = [
    "changes",
    "gen_random_uuid",
    "last_insert_rowid",
    "random",
    "randomblob",
    "total_changes",
    "uuid4",
    "uuid7",
];

/// A vector search starts at a random row, and the other table describes the connection.
const TABLES: [&str; 2] = ["vector_top_k", "sqlite_stmt"];

/// Virtual tables that describe the file.
const FILE_TABLES: [&str; 2] = ["dbstat", "sqlite_dbpage"];

const PRAGMA_TABLE: &str = "pragma_";

/// PRAGMAs whose result depends only on the schema.
pub(super) const SCHEMA_PRAGMAS: [&str; 7] = [
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "table_info",
    "table_list",
    "table_xinfo",
];

pub(super) fn is_volatile(action: &Action<'_>) -> bool {
    match action.code {
        c::SQLITE_FUNCTION => FUNCTIONS.contains(&action.second.unwrap_or_default()),
        c::SQLITE_READ => among(&TABLES, action.first.unwrap_or_default()) || reads_file(action),
        _ => false,
    }
}

/// Whether the action reads a table that may show the file's header or layout.
pub(super) fn reads_file(action: &Action<'_>) -> bool {
    let table = action.first.unwrap_or_default();
    action.code == c::SQLITE_READ
        && match table.split_at_checked(PRAGMA_TABLE.len()) {
            Some((start, name)) if start.eq_ignore_ascii_case(PRAGMA_TABLE) => {
                !among(&SCHEMA_PRAGMAS, name)
            }
            _ => among(&FILE_TABLES, table),
        }
}
