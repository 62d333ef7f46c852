//! Renews FTS5's caches before an integrity check.
//!
//! FTS5 keeps the structure of each index in memory, and looks whether another connection has changed it only when a cursor is
//! opened. The integrity check of SQLite 3.47 opens none, so on a shared connection it would call an intact index malformed.

use std::ffi::{CStr, CString};

use tidemark_protocol::dump::quoted;

use crate::ffi::{Code, Connection, Prepared, Step};

const TABLES: &CStr = c"SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage = 0 AND instr(lower(sql), 'fts5')";

/// Refreshes the cache of each FTS5 table. Returns a running statement, which holds the snapshot until it is dropped.
pub(super) fn renew(connection: &Connection) -> Result<Prepared, Code> {
    let mut holder = connection.prepare_internal(c"SELECT 1 FROM sqlite_schema")?;
    holder.step()?;
    let mut tables = connection.prepare_internal(TABLES)?;
    while tables.step()? == Step::Row {
        let table = quoted(&tables.text(0).unwrap_or_default());
        if let Ok(sql) = CString::new(format!(
            "SELECT 1 FROM main.{table} WHERE rowid = 0 LIMIT 1"
        )) {
            // Ignore errors: the integrity check itself reports a broken table.
            let _ = connection.run_internal(&sql);
        }
    }
    Ok(holder)
}
