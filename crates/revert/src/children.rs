//! Follows the rows that refer to the reverted tables.
//!
//! A reference that was written since the mistake means the row that has the key now. If the
//! revert gave that key to another row, the foreign key would hold, and yet be wrong.

use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::Change;

use crate::decoding::key_of;
use crate::plan::Plan;
use crate::schema::{Object, Reference, column, foreign_keys};
use crate::values::{hash, loose_hash};

/// The memory of a child in a hash table that grows.
const CHILD_BYTES: usize = 112;

/// The definition that was seen last, and its foreign keys.
#[derive(Default)]
pub(crate) struct Children {
    sql: String,
    keys: Vec<(Vec<String>, Reference)>,
    /// How many deleted children have left memory that is charged already.
    spare: usize,
}

impl Children {
    /// Notes a change that the revert leaves. `is_marked` says that the row has a conflict of its
    /// own, which decides about the references that it had before.
    pub(crate) fn note(
        &mut self,
        plan: &mut Plan,
        change: Change<'_>,
        is_marked: bool,
        is_unseen: bool,
    ) -> Result<(), Failure> {
        let (Change::Read(row)
        | Change::Create(row)
        | Change::Update { after: row, .. }
        | Change::Delete(row)) = change
        else {
            return Ok(());
        };
        let table = row.table;
        if self.sql != table.sql {
            (self.sql, self.keys) = (table.sql.clone(), foreign_keys(&table.sql));
        }
        for (number, (columns, to)) in (0..).zip(&self.keys) {
            let mut tables = plan.tables.iter_mut();
            let Some(parent) = tables.find(|it| it.now.name.eq_ignore_ascii_case(&to.table)) else {
                continue;
            };
            // A virtual generated column has no stored value.
            let Some(columns) =
                Option::<Vec<_>>::from_iter(columns.iter().map(|it| column(table, it)))
            else {
                parent.is_in_doubt = true;
                continue;
            };
            let key_in = |values: &[ValueRef<'_>]| loose_hash(columns.iter().map(|at| values[*at]));
            let key = key_in(row.values);
            let name = ValueRef::Text(table.name.as_bytes());
            let child = key_of(row) ^ hash([name, ValueRef::Integer(number)]);
            let has_null = columns.iter().any(|at| row.values[*at] == ValueRef::Null);
            if has_null || matches!(change, Change::Delete(_)) {
                self.spare += usize::from(parent.children.remove(&child).is_some());
            } else if !matches!(change, Change::Update { before, .. } if is_marked && key_in(before.values) == key)
                && parent.children.insert(child, (key, is_unseen)).is_none()
            {
                match self.spare {
                    0 => plan.memory.grow(CHILD_BYTES)?,
                    _ => self.spare -= 1,
                }
            }
        }
        Ok(())
    }
}

/// Returns the tables that have got a foreign key between two schemas, and refer to a reverted one.
pub(crate) fn new_children(plan: &Plan, [old, new]: [&[Object]; 2]) -> Vec<String> {
    let reverted = Vec::from_iter(plan.tables.iter().map(|it| it.now.name.clone()));
    let is_new_child = |table: &&Object| {
        let before = old.iter().find(|it| it.is_table() && it.name == table.name);
        let before = before.or_else(|| table.same_table_in(old));
        before.is_none_or(|it| it.sql != table.sql && it.parents().len() < table.parents().len())
            && table.refers_to(&reverted)
    };
    let tables = new.iter().filter(|it| it.is_table()).filter(is_new_child);
    tables.map(|it| it.name.clone()).collect()
}
