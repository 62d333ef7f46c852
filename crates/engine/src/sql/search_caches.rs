//! Deals with what FTS5 keeps in memory: the options of each table, and the structure of its index.
//!
//! FTS5 looks whether another connection has changed the structure only when a cursor is
//! opened. The integrity check of SQLite 3.47 opens none, so on a shared connection it would call an intact index malformed.

use std::ffi::{CStr, CString};

use tidemark_protocol::dump::quoted;

use crate::ffi::{Code, Connection, Prepared, Step};

const TABLES: &CStr = c"SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage = 0 AND instr(lower(sql), 'fts5')";

/// Reads the stored options of each FTS5 table, so that a tracked read notes their pages.
pub(super) fn read_options(connection: &Connection) -> Result<(), Code> {
    let mut tables = connection.prepare_internal(TABLES)?;
    while connection.internally(|| tables.step())? == Step::Row {
        let options = quoted(&format!("{}_config", tables.text(0).unwrap_or_default()));
        let sql = CString::new(format!("SELECT * FROM main.{options}")).unwrap_or_default();
        match connection.run_internal(&sql) {
            // Another kind of table may mention FTS5. A broken one fails the statements that use it, and no others.
            Err(code) if matches!(code.primary(), Code::ERROR | Code::CORRUPT) => {}
            read => read?,
        }
    }
    Ok(())
}

/// Refreshes the structure of each FTS5 index before an integrity check. Returns a running statement, which holds the snapshot until it is dropped.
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
