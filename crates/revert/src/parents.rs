//! Follows the tables that the reverted rows refer to, and finds the keys that have passed to other rows.
//!
//! A reference that goes back to such a key would satisfy its foreign key, and yet mean the wrong row.

use std::collections::HashMap;

use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{Change, Row, Table};

use crate::plan::{key_of, table_of};
use crate::schema::Reference;
use crate::values;

/// The memory of a key in a hash table that grows.
const KEY_BYTES: usize = 128;

/// One key of one table.
pub(crate) struct Parent {
    /// The present names.
    reference: Reference,
    /// The newest definition once a change has shown it, and the indexes of the key's columns in it.
    table: Option<(Table, Vec<usize>)>,
    life: Life,
    /// For each key that its row has given up, what identifies that row.
    freed: HashMap<u128, u128>,
    /// The values of the keys that other rows have got.
    taken: HashMap<u128, Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Life {
    Same,
    /// It was dropped. A rebuild or a revert brings it back together with its rows.
    Dropped,
    /// The present transaction has created it again.
    Created,
    /// It was created again without rows, so all that it gets are other rows.
    New,
}

impl Parent {
    pub(crate) fn new(reference: Reference) -> Self {
        Self {
            reference,
            table: None,
            life: Life::Same,
            freed: HashMap::new(),
            taken: HashMap::new(),
        }
    }

    pub(crate) fn note(
        &mut self,
        change: Change<'_>,
        memory: &mut WorkingMemory,
    ) -> Result<(), Failure> {
        let table = table_of(change);
        let old = if let Change::Rename { from, .. }
        | Change::Schema {
            before: Some(from), ..
        } = change
        {
            from
        } else {
            table
        };
        if !old.name.eq_ignore_ascii_case(&self.reference.table) {
            return Ok(());
        }
        self.follow(old);
        self.follow(table);
        let rows = match change {
            Change::Delete(row) => [Some(row), None],
            Change::Create(row) => [None, Some(row)],
            Change::Update { before, after } => [Some(before), Some(after)],
            Change::Drop(_) => {
                self.life = Life::Dropped;
                return Ok(());
            }
            Change::Schema { .. }
            | Change::Rename { .. }
            | Change::Truncate(_)
            | Change::Touched(_)
            | Change::Read(_) => {
                if self.life == Life::Dropped {
                    self.life = Life::Created;
                }
                return Ok(());
            }
        };
        if self.life == Life::Created {
            self.life = Life::Same;
        }
        let [old, new] = rows.map(|it| it.map(|row| self.identify(row)));
        if old.as_ref().map(|it| it.0) == new.as_ref().map(|it| it.0) {
            return Ok(());
        }
        if let Some((key, row, _)) = old.filter(|it| !self.freed.contains_key(&it.0)) {
            memory.grow(KEY_BYTES)?;
            self.freed.insert(key, row);
        }
        let Some((key, row, values)) = new else {
            return Ok(());
        };
        if self.life != Life::New && self.freed.get(&key).is_none_or(|it| *it == row) {
            self.freed.remove(&key);
            self.taken.remove(&key);
        } else if self.taken.insert(key, values).is_none() {
            memory.grow(KEY_BYTES)?;
        }
        Ok(())
    }

    pub(crate) fn end_transaction(&mut self) {
        if self.life == Life::Created {
            self.life = Life::New;
        }
    }

    /// Finds the key in a definition. A column whose name is gone was renamed, and so has kept its place.
    fn follow(&mut self, table: &Table) {
        if self.table.as_ref().is_some_and(|it| it.0.sql == table.sql) {
            return;
        }
        let (columns, known) = (
            &table.layout.columns,
            self.table.take().map(|it| it.1).unwrap_or_default(),
        );
        let mut key = Vec::new();
        for (at, name) in self.reference.columns.iter_mut().enumerate() {
            let found = columns
                .iter()
                .position(|it| it.name.eq_ignore_ascii_case(name));
            if let Some(index) = found.or(known.get(at).copied().filter(|it| *it < columns.len())) {
                name.clone_from(&columns[index].name);
                key.push(index);
            }
        }
        if self.reference.columns.is_empty() {
            key.clone_from(&table.layout.key);
        }
        self.reference.table.clone_from(&table.name);
        self.table = Some((table.clone(), key));
    }

    /// Returns the hash of a row's key, what identifies the row, and the key's values. Under a primary key, only an equal row is the same.
    fn identify(&self, row: Row<'_>) -> (u128, u128, Vec<u8>) {
        let columns = self.table.as_ref().map_or(&[][..], |it| &it.1);
        let key = || columns.iter().map(|at| row.values[*at]);
        let identity = match row.table.layout.key.iter().all(|it| columns.contains(it)) {
            true => values::hash(row.values.iter().copied()),
            false => key_of(row),
        };
        (values::loose_hash(key()), identity, values::encode(key()))
    }

    /// Returns a row for each key that has passed to another row. Its other columns are NULL.
    pub(crate) fn taken(&self) -> impl Iterator<Item = (&Table, Vec<ValueRef<'_>>)> {
        self.taken.values().filter_map(|key| {
            let (table, columns) = self.table.as_ref()?;
            let mut row = vec![ValueRef::Null; table.layout.columns.len()];
            for (at, value) in columns.iter().zip(values::read(key)) {
                row[*at] = value;
            }
            Some((table, row))
        })
    }
}
