//! How a table's rows are stored. The engine gets this from SQLite, and the row decoder uses it.

use crate::Value;

/// A table's columns, and their positions in SQLite's records.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Layout {
    /// The columns in declaration order, without VIRTUAL generated columns.
    pub columns: Vec<Column>,
    /// The declared primary key, as indexes into `columns`. Empty if there is none.
    pub key: Vec<usize>,
    /// The column that is another name for the rowid.
    pub rowid_alias: Option<usize>,
    /// Whether the table is `WITHOUT ROWID`.
    pub is_without_rowid: bool,
    /// For each field of a record, the column whose value it holds, if any.
    pub fields: Vec<Option<usize>>,
    /// The shadow tables, if this is a virtual table.
    pub shadows: Option<ShadowTables>,
}

/// A stored column.
#[derive(Clone, PartialEq, Debug)]
pub struct Column {
    /// The name, without quotes.
    pub name: String,
    /// The type as it was declared. It may be empty.
    pub declared_type: String,
    /// Whether the affinity is REAL. SQLite may store such a value as an integer.
    pub is_real: bool,
    /// Whether this is a STORED generated column.
    pub is_generated: bool,
    /// The value in rows that were written before the column was added.
    pub default: Value,
}

impl Column {
    /// Whether the column is declared `BOOLEAN` or `BOOL`. SQLite stores its values as 0 and 1.
    pub fn is_boolean(&self) -> bool {
        ["BOOLEAN", "BOOL"]
            .iter()
            .any(|name| self.declared_type.eq_ignore_ascii_case(name))
    }
}

/// The ordinary tables in which a virtual table keeps its content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShadowTables {
    /// The shadow tables' names, sorted.
    pub tables: Vec<String>,
    /// The shadow table whose records are the virtual table's rows. Only FTS5 with its own content has one.
    pub content: Option<String>,
}
