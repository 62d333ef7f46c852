//! The table and row changes that a decoder reports.

use std::ops::ControlFlow;

use tidemark_protocol::ValueRef;
use tidemark_protocol::difference::RowCounts;
use tidemark_protocol::layout::Layout;

/// SQLite's names for the rowid. A column with the same name shadows one.
const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// Receives changes, in the order that the [crate] describes.
pub trait Sink {
    /// Receives one change. Returning `Break` aborts decoding with [`crate::Error::Stopped`].
    fn change(&mut self, change: Change<'_>) -> ControlFlow<()>;
}

impl<F: FnMut(Change<'_>) -> ControlFlow<()>> Sink for F {
    fn change(&mut self, change: Change<'_>) -> ControlFlow<()> {
        self(change)
    }
}

/// One change of a table or a row.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// The table is gone, with its rows.
    Drop(&'a Table),
    /// The table has a new name, and keeps its rows.
    Rename {
        from: &'a Table,
        to: &'a Table,
    },
    /// All rows are gone, because they do not fit the new definition or name. The definition follows, and then all new rows.
    Truncate(&'a Table),
    /// The table was created or altered. Existing rows keep their values, matched by column index. The last `added` columns are new,
    /// and existing rows have the column's `default` there.
    Schema {
        before: Option<&'a Table>,
        after: &'a Table,
        added: usize,
    },
    /// The content of a virtual table changed, but its rows cannot be decoded from pages.
    Touched(&'a Table),
    /// A row of a snapshot.
    Read(Row<'a>),
    Create(Row<'a>),
    /// Both rows have the same key, and the table's new columns.
    Update {
        before: Row<'a>,
        after: Row<'a>,
    },
    Delete(Row<'a>),
}

impl Change<'_> {
    /// Adds a changed row to `counts`, and returns the number of its kind. Returns `None` for the change of a whole table.
    pub(crate) fn count_in(self, counts: &mut RowCounts) -> Option<u64> {
        let count = match self {
            Self::Read(_) | Self::Create(_) => &mut counts.inserted,
            Self::Update { .. } => &mut counts.updated,
            Self::Delete(_) => &mut counts.deleted,
            Self::Drop(_)
            | Self::Rename { .. }
            | Self::Truncate(_)
            | Self::Schema { .. }
            | Self::Touched(_) => return None,
        };
        *count += 1;
        Some(*count)
    }
}

/// A table in one state.
#[derive(Clone, PartialEq, Debug)]
pub struct Table {
    pub name: String,
    /// The text in `sqlite_schema`.
    pub sql: String,
    pub layout: Layout,
}

impl Table {
    /// Returns the first name of the rowid that no column has.
    pub fn rowid_name(&self) -> &'static str {
        let columns = &self.layout.columns;
        let is_free = |name: &&str| !columns.iter().any(|it| it.name.eq_ignore_ascii_case(name));
        ROWID_NAMES.into_iter().find(is_free).unwrap_or("rowid")
    }

    /// Whether the table's rows can be decoded from pages. If not, its changes are reported only as [`Change::Touched`].
    pub fn has_rows(&self) -> bool {
        let shadows = self.layout.shadows.as_ref();
        shadows.is_none_or(|shadows| shadows.content.is_some())
    }
}

/// The values of a row.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    pub table: &'a Table,
    /// One value for each column of the table's layout.
    pub values: &'a [ValueRef<'a>],
    /// Set if the rowid identifies the row: the table has no primary key, or this row's primary key contains a NULL.
    pub rowid: Option<i64>,
    /// The rowid, whether or not it identifies the row. It means nothing in a table without rowids.
    pub stored_rowid: i64,
}

impl<'a> Row<'a> {
    /// Returns the names and values that identify the row.
    pub fn key(self) -> impl Iterator<Item = (&'a str, ValueRef<'a>)> {
        let (table, values, rowid) = (self.table, self.values, self.rowid);
        let declared = table.layout.key.iter().filter(move |_| rowid.is_none());
        let declared = declared.map(move |at| (&*table.layout.columns[*at].name, values[*at]));
        declared.chain(rowid.map(|rowid| (table.rowid_name(), ValueRef::Integer(rowid))))
    }
}
