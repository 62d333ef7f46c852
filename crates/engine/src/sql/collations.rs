//! Rebuilds the indexes whose order `ALTER COLUMN` has changed.
//!
//! libSQL only replaces the column's text in the schema. With another collation, searches in the old index would miss rows.

use std::ffi::{CStr, CString};

use tidemark_protocol::dump::quoted;

use super::RunError;
use super::errors::failure;
use crate::ffi::{Code, Connection, Step};

/// An expression, a virtual column or a `WHERE` may use the collation of any column, so there the table's whole definition counts.
/// Primary keys come first, because SQLite builds the other indexes of a table without rowids from that order.
const OF_INDEXES: &CStr = c"
    SELECT i.name, group_concat(upper(c.coll))
        || iif((i.partial OR min(c.cid) = -2 OR max(x.hidden) = 2) AND instr(upper(t.sql), 'COLLATE'), t.sql, '')
    FROM sqlite_schema t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
        LEFT JOIN pragma_table_xinfo(t.name) x ON x.cid = c.cid
    WHERE t.type = 'table'
      AND i.name NOT IN (SELECT name FROM sqlite_schema WHERE type = 'index' AND instr(lower(sql), 'libsql_vector_idx'))
    GROUP BY i.name ORDER BY i.origin <> 'pk'";

/// The name of each index, and the collations that it depends on.
pub(super) struct Collations(Vec<(String, String)>);

impl Collations {
    pub(super) fn read(connection: &Connection, statement: usize) -> Result<Self, RunError> {
        let failed = |code| failure(connection, code, None, statement, "look at indexes");
        let mut rows = connection.prepare_internal(OF_INDEXES).map_err(failed)?;
        let mut all = Vec::new();
        while rows.step().map_err(failed)? == Step::Row {
            all.extend(rows.text(0).zip(rows.text(1)));
        }
        Ok(Self(all))
    }

    /// Rebuilds the indexes that have other collations now. It fails if two rows of a unique one have become equal.
    pub(super) fn reindex_changed(
        self,
        connection: &Connection,
        statement: usize,
    ) -> Result<(), RunError> {
        let failed = |code| failure(connection, code, None, statement, "rebuild an index");
        for found @ (index, _) in &Self::read(connection, statement)?.0 {
            if !self.0.contains(found) {
                let sql = CString::new(format!("REINDEX main.{}", quoted(index)));
                let sql = sql.map_err(|_| failed(Code(Code::MISUSE)))?;
                // It runs within the request's deadline.
                let mut reindex = connection.prepare_internal(&sql).map_err(failed)?;
                reindex.run_to_end().map_err(failed)?;
            }
        }
        Ok(())
    }
}
