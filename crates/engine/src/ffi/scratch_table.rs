//! Runs `CREATE VIRTUAL TABLE` in an in-memory database, to find its shadow tables and columns.

use std::ffi::CStr;

use tidemark_libsql as c;

use super::plain_connection::PlainConnection;
use super::result_code::Code;

/// The shadow tables and column count of a virtual table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct VtabLayout {
    /// The name and the CREATE statement of each shadow table.
    pub(crate) tables: Vec<(String, String)>,
    /// Columns, without those that are hidden.
    pub(crate) columns: u64,
}

/// Runs an already authorized `CREATE VIRTUAL TABLE` in a scratch database. An error is SQLite's message.
pub(crate) fn create_in_scratch(sql: &CStr) -> Result<VtabLayout, String> {
    let flags = c::SQLITE_OPEN_READWRITE | c::SQLITE_OPEN_MEMORY;
    let failed = |code: Code| code.name().to_owned();
    // SAFETY: the default VFS is a static.
    let plain =
        unsafe { PlainConnection::open(c":memory:", flags, std::ptr::null()) }.map_err(failed)?;
    plain.query_texts(sql).map_err(|_| plain.message())?;
    let tables = c"SELECT name, sql FROM sqlite_schema WHERE rootpage > 0 AND sql NOT NULL";
    let tables = plain.query_texts(tables).map_err(failed)?;
    let columns = c"SELECT count(*) FROM sqlite_schema AS s, pragma_table_xinfo(s.name) AS x
                    WHERE s.rootpage = 0 AND x.hidden = 0";
    let columns = plain.query_texts(columns).map_err(failed)?;
    Ok(VtabLayout {
        tables: tables
            .as_chunks::<2>()
            .0
            .iter()
            .cloned()
            .map(Into::into)
            .collect(),
        columns: columns
            .first()
            .and_then(|count| count.parse().ok())
            .unwrap_or(0),
    })
}
