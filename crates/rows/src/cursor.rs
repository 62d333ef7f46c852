//! Reads the rows that a B-tree walk has selected in one database state.

use std::collections::vec_deque;
use std::ops::Range;

use tidemark_protocol::ValueRef;

use crate::change::{Row, Table};
use crate::error::{Result, corrupt};
use crate::node::{Cell, Node};
use crate::pages::Pager;
use crate::record::{append_to_key, decode, key_bytes_max};
use crate::sabotage::{Fault, is_injected};
use crate::walk::{CellRange, CellRanges};

/// A merge join has a key for a side, and another while it looks ahead. The table of keys may hold a third.
const KEY_COPIES_MAX: usize = 3;

/// Some rows of a table in one state.
#[derive(Clone, Copy)]
pub(crate) struct Rows<'a> {
    pub(crate) pager: &'a Pager<'a>,
    pub(crate) table: &'a Table,
    pub(crate) runs: &'a CellRanges,
}

/// A row that is not yet decoded.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) node: Node,
    pub(crate) index: u16,
}

impl Entry {
    #[inline]
    pub(crate) fn cell(&self) -> Result<Cell<'_>> {
        self.node.cell(self.index)
    }
}

impl<'a> Rows<'a> {
    pub(crate) fn cursor(self) -> Cursor<'a> {
        Cursor {
            pager: self.pager,
            runs: self.runs.iter(),
            current: None,
        }
    }

    pub(crate) fn for_each(self, mut visit: impl FnMut(Row<'_>) -> Result<()>) -> Result<()> {
        let mut cursor = self.cursor();
        while let Some(entry) = cursor.next()? {
            self.with_row(&entry, &mut visit)?;
        }
        Ok(())
    }

    pub(crate) fn with_row(
        self,
        entry: &Entry,
        visit: impl FnOnce(Row<'_>) -> Result<()>,
    ) -> Result<()> {
        let cell = entry.cell()?;
        let record = cell.record(self.pager)?;
        let values = decode(&self.table.layout, cell.rowid, &record.bytes, usize::MAX);
        let values = values.ok_or_else(|| corrupt(entry.node.page, "a record cannot be read"))?;
        visit(self.row(&values, cell.rowid))
    }

    /// Encodes a row's key into the buffer `key`. Overflow pages are read only if the key extends into them.
    pub(crate) fn key(self, entry: &Entry, key: &mut Vec<u8>) -> Result<()> {
        let mut write = |row: Row<'_>| {
            let bytes = row.key().map(|(_, value)| key_bytes_max(value));
            self.pager
                .make_scratch_room(KEY_COPIES_MAX * bytes.sum::<usize>())?;
            key.clear();
            key.push(u8::from(row.rowid.is_some()));
            row.key().for_each(|(_, value)| append_to_key(value, key));
            Ok(())
        };
        let (cell, layout) = (entry.cell()?, &self.table.layout);
        let in_key = |field: &Option<usize>| field.is_some_and(|at| layout.key.contains(&at));
        let field_count = layout
            .fields
            .iter()
            .rposition(in_key)
            .map_or(0, |last| last + 1);
        match decode(layout, cell.rowid, cell.local, field_count) {
            Some(values) => write(self.row(&values, cell.rowid)),
            None => self.with_row(entry, write),
        }
    }

    fn row(self, values: &'a [ValueRef<'a>], rowid: i64) -> Row<'a> {
        let (table, key) = (self.table, &self.table.layout.key);
        let has_null = key.iter().any(|at| matches!(values[*at], ValueRef::Null));
        let lacks_key = key.is_empty() || has_null && !is_injected(Fault::TakesNullAsKey);
        Row {
            table,
            values,
            rowid: lacks_key.then_some(rowid),
            stored_rowid: rowid,
        }
    }
}

/// An iterator over `Rows`. Clone it to look ahead.
#[derive(Clone)]
pub(crate) struct Cursor<'a> {
    pager: &'a Pager<'a>,
    runs: vec_deque::Iter<'a, CellRange>,
    current: Option<(Node, Range<u16>)>,
}

impl Cursor<'_> {
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<Entry>> {
        loop {
            if let Some((node, cells)) = &mut self.current
                && let Some(index) = cells.next()
            {
                let node = node.clone();
                return Ok(Some(Entry { node, index }));
            }
            let Some(run) = self.runs.next() else {
                return Ok(None);
            };
            self.current = Some((Node::read(self.pager, run.page)?, run.cells.clone()));
        }
    }
}
