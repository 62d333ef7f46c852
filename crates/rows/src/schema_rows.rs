//! Reads the rows of `sqlite_schema` as they are stored, for callers that compare schemas byte for byte.

use tidemark_protocol::ValueRef;

use crate::error::{Result, corrupt};
use crate::node::Node;
use crate::pages::{Pager, Pages};
use crate::record::decode;
use crate::schema::{SCHEMA_ROOT, schema_table};

/// A row of `sqlite_schema`.
#[derive(Debug)]
pub struct SchemaRow<'a> {
    pub kind: &'a [u8],
    pub name: &'a [u8],
    /// The name of the table to which it belongs.
    pub table: &'a [u8],
    /// Its definition. The index of a constraint has an empty one.
    pub sql: &'a [u8],
    /// Its rowid, and its root page or else 0. A rename keeps both.
    pub place: (i64, i64),
    /// Whether it is a table, which may be a virtual one.
    pub is_table: bool,
    pub is_virtual_table: bool,
    /// All its values, in SQLite's record format.
    pub record: &'a [u8],
}

/// Visits the rows of `sqlite_schema` in order. It reads all pages of that table, and no others.
pub fn schema_rows(pages: &dyn Pages, visit: &mut dyn FnMut(&SchemaRow<'_>)) -> Result<()> {
    let (pager, layout) = (Pager::new(pages), schema_table().layout);
    let mut unread = vec![SCHEMA_ROOT];
    for _ in 0..=pager.count {
        let Some(page) = unread.pop() else {
            return Ok(());
        };
        let node = Node::read(&pager, page)?;
        unread.extend(Vec::from_iter(node.children()).into_iter().rev());
        for index in (0..node.cell_count).filter(|_| node.has_rows()) {
            let cell = node.cell(index)?;
            let record = &cell.record(&pager)?.bytes;
            let values = decode(&layout, cell.rowid, record, usize::MAX);
            let Some(&[ValueRef::Text(kind), ValueRef::Text(name), table, root, sql]) =
                values.as_deref()
            else {
                return Err(corrupt(page, "a record cannot be read"));
            };
            let root = if let ValueRef::Integer(root) = root {
                root
            } else {
                0
            };
            let [table, sql] = [table, sql].map(|it| {
                if let ValueRef::Text(text) = it {
                    text
                } else {
                    &[]
                }
            });
            visit(&SchemaRow {
                kind,
                name,
                table,
                sql,
                place: (cell.rowid, root),
                is_table: kind == b"table",
                is_virtual_table: root < 1 && kind != b"view" && kind != b"trigger",
                record,
            });
        }
    }
    Err(corrupt(
        SCHEMA_ROOT,
        "its tree has more pages than the database",
    ))
}
