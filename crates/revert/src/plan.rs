//! The net change of the transactions to revert: each changed row, as it was before and after them.

mod net_change;

use std::collections::HashMap;

use tidemark_engine::Spill;
use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::revert::OnConflict;
use tidemark_protocol::transaction::Backing as _;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{Row, Table};

use crate::decoding::key_of;
use crate::parents::Parent;
use crate::schema::Reference;
use crate::search::DroppedIndex;
use crate::states::unwritable;
use crate::values;

/// The memory of a row in the list and the hash tables, while those grow.
const ROW_BYTES: usize = 64;
/// Rows are written to the file in pieces of this size.
const BUFFER_BYTES: usize = 256 << 10;

pub(crate) struct Plan {
    pub(crate) tables: Vec<TablePlan>,
    /// The names of the changed tables that are not reverted as rows.
    pub(crate) left: Vec<String>,
    /// The names of the tables whose changes are decoded.
    pub(crate) followed: Vec<String>,
    pub(crate) parents: Vec<Parent>,
    pub(crate) conflicts: OnConflict,
    /// The names of the objects that existed before the transactions.
    pub(crate) old_names: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) later_transactions: u64,
    /// Each entry has a mark, and the values that [`Plan::entry`] reads.
    pub(crate) file: Spill,
    unwritten: Vec<u8>,
    pub(crate) memory: WorkingMemory,
}

pub(crate) struct TablePlan {
    /// The definition that the entries follow.
    pub(crate) then: Table,
    /// The newest definition that was seen.
    pub(crate) now: Table,
    /// For each column of `then`, its index in `now`.
    pub(crate) columns: Vec<Option<usize>>,
    /// The last names of the columns of `then` that were dropped since.
    pub(crate) lost: Vec<String>,
    /// A later change of the schema has left open whether any key still has the same row.
    pub(crate) is_in_doubt: bool,
    pub(crate) fate: Fate,
    /// A later transaction has dropped the table.
    pub(crate) is_gone: bool,
    /// A transaction after the preview has changed the table.
    pub(crate) has_unseen_change: bool,
    /// The offsets of the entries in the file.
    pub(crate) entries: Vec<usize>,
    pub(crate) by_key: HashMap<u128, usize>,
    /// For each column of `then`, whether an update has changed it.
    pub(crate) updated: Vec<bool>,
    pub(crate) has_deleted_rows: bool,
    pub(crate) has_inserted_rows: bool,
    pub(crate) has_rows_without_key: bool,
    /// One of the transactions has both deleted and inserted rows, as a change of their keys does.
    pub(crate) may_have_new_keys: bool,
    /// For each [child](crate::children) that was written since, the hash of the key that it refers
    /// to, and whether that was after the preview.
    pub(crate) children: HashMap<u128, (u128, bool)>,
    /// For the hash of each deleted row without a key, how many equal rows were inserted since.
    pub(crate) returned: HashMap<u128, u64>,
}

/// What the reverted transactions did to a table as a whole.
pub(crate) enum Fate {
    Kept,
    Created,
    Dropped {
        /// The definitions of its indexes and triggers.
        objects: Vec<String>,
        /// The tables, views and columns that its foreign keys and triggers name.
        needs: Vec<Reference>,
        /// Its counter of AUTOINCREMENT.
        sequence: Option<i64>,
        index: DroppedIndex,
    },
}

/// One changed row.
pub(crate) struct Entry<'p> {
    /// What was seen of the row: see [`crate::later`].
    pub(crate) mark: u8,
    /// Whether only its rowid identifies the row.
    pub(crate) lacks_key: bool,
    pub(crate) before: Option<Version<'p>>,
    pub(crate) after: Option<Version<'p>>,
}

/// A row in one state.
#[derive(Clone)]
pub(crate) struct Version<'v> {
    pub(crate) rowid: i64,
    pub(crate) values: Vec<ValueRef<'v>>,
}

impl Plan {
    fn table(&mut self, table: &Table) -> &mut TablePlan {
        let known = self
            .tables
            .iter()
            .rposition(|it| it.then.name == table.name);
        let at = known.unwrap_or_else(|| {
            self.tables.push(TablePlan::new(table));
            self.tables.len() - 1
        });
        &mut self.tables[at]
    }

    fn add_row(&mut self, before: Option<Row<'_>>, after: Option<Row<'_>>) -> Result<(), Failure> {
        let row = before.or(after).expect("a change has a row");
        let offset = self.file.bytes().len() + self.unwritten.len();
        self.memory.grow(ROW_BYTES)?;
        let table = self.table(row.table);
        table.entries.push(offset);
        table.has_rows_without_key |= row.rowid.is_some();
        table.has_deleted_rows |= after.is_none();
        table.has_inserted_rows |= before.is_none();
        if after.is_none() && row.rowid.is_some() && !table.is_virtual() {
            table
                .returned
                .insert(values::hash(row.values.iter().copied()), 0);
        } else {
            table.by_key.insert(key_of(row), offset);
        }
        if let Some((before, after)) = before.zip(after) {
            for (updated, (old, new)) in table
                .updated
                .iter_mut()
                .zip(before.values.iter().zip(after.values))
            {
                *updated |= values::differ(*old, *new);
            }
        }
        let to = &mut self.unwritten;
        to.extend([0, u8::from(row.rowid.is_some())]);
        for version in [before, after] {
            values::put(
                to,
                version.map_or(ValueRef::Null, |it| ValueRef::Integer(it.stored_rowid)),
            );
            version
                .iter()
                .flat_map(|it| it.values)
                .for_each(|it| values::put(to, *it));
        }
        match to.len() < BUFFER_BYTES {
            true => Ok(()),
            false => self.flush(),
        }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let written = self.file.extend(&std::mem::take(&mut self.unwritten));
        written.map_err(|it| unwritable(&it))
    }

    pub(crate) fn entry(&self, table: &TablePlan, offset: usize) -> Entry<'_> {
        let count = table.columns.len();
        let (head, rest) = self.file.bytes()[offset..].split_at(2);
        let mut values = values::read(rest);
        let mut version = || {
            let ValueRef::Integer(rowid) = values.next()? else {
                return None;
            };
            let values = values.by_ref().take(count).collect();
            Some(Version { rowid, values })
        };
        Entry {
            mark: head[0],
            lacks_key: head[1] == 1,
            before: version(),
            after: version(),
        }
    }
}

impl TablePlan {
    fn new(table: &Table) -> Self {
        let count = table.layout.columns.len();
        Self {
            then: table.clone(),
            now: table.clone(),
            columns: (0..count).map(Some).collect(),
            lost: Vec::new(),
            is_in_doubt: false,
            fate: Fate::Kept,
            is_gone: false,
            has_unseen_change: false,
            entries: Vec::new(),
            by_key: HashMap::new(),
            updated: vec![false; count],
            has_deleted_rows: false,
            has_inserted_rows: false,
            has_rows_without_key: false,
            may_have_new_keys: false,
            children: HashMap::new(),
            returned: HashMap::new(),
        }
    }

    /// The rowids of a virtual table are keys, since they usually name the rows of another table.
    pub(crate) fn is_virtual(&self) -> bool {
        self.then.layout.shadows.is_some()
    }

    /// Whether a present row has all values of a version.
    pub(crate) fn equals(&self, version: &Version<'_>, row: &Version<'_>) -> bool {
        (self.writable()).all(|(then, now)| !values::differ(version.values[then], row.values[now]))
    }

    /// Returns the indexes in `then` and in `now` of each column that can be written.
    pub(crate) fn writable(&self) -> impl Iterator<Item = (usize, usize)> {
        let pairs = self
            .columns
            .iter()
            .enumerate()
            .filter_map(|(then, now)| Some((then, (*now)?)));
        pairs.filter(|(_, now)| !self.now.layout.columns[*now].is_generated)
    }
}
