//! Follows the tables that the reverted rows refer to, and finds the keys that have passed to other rows.
//!
//! A reference that goes back to such a key would satisfy its foreign key, and yet mean the wrong row. A table that is dropped or
//! rebuilt gives up all its keys, and each new row must show that it is the one which had its key.

use std::collections::HashMap;

use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{Change, Pages, Row, Table};
use xxhash_rust::xxh3::xxh3_64;

use crate::decoding::{read_tables, table_of};
use crate::schema::{Reference, is_among};
use crate::values;

/// The memory of a key in a hash table that grows.
const KEY_BYTES: usize = 128;

/// One key of one table.
pub(crate) struct Parent {
    /// The present names.
    reference: Reference,
    /// The name of the table before the present transaction.
    name_before: String,
    /// The present transaction may have dropped the table and created it alike, which looks like updates of its rows.
    may_be_rebuilt: bool,
    /// The newest definition once a change has shown it, and the indexes of the key's columns in it.
    table: Option<(Table, Vec<usize>)>,
    /// For each key that its row has given up, what identifies that row.
    freed: HashMap<u128, Identity>,
    /// The values of the keys that other rows have got.
    taken: HashMap<u128, Vec<u8>>,
}

/// The hashes of the name and the value of each column that tells a row from another with the same key.
struct Identity(Box<[(u64, u64)]>);

impl Identity {
    /// Whether a newer row has the same values, in the same places or under the same names.
    fn is_same_as(&self, newer: &Self) -> bool {
        let (old, new) = (&self.0, &newer.0);
        let mut shared = old.iter().filter_map(|(name, value)| {
            let found = new.iter().find(|it| it.0 == *name)?;
            Some(found.1 == *value)
        });
        (old.len() <= new.len() && old.iter().zip(new).all(|(old, new)| old.1 == new.1))
            || (shared.next() == Some(true) && shared.all(|is_equal| is_equal))
    }
}

impl Parent {
    pub(crate) fn new(reference: Reference) -> Self {
        Self {
            name_before: reference.table.clone(),
            reference,
            may_be_rebuilt: false,
            table: None,
            freed: HashMap::new(),
            taken: HashMap::new(),
        }
    }

    pub(crate) fn begin_transaction(&mut self, may_be_rebuilt: &[String]) {
        self.name_before.clone_from(&self.reference.table);
        self.may_be_rebuilt = is_among(&self.name_before, may_be_rebuilt);
    }

    /// Notes a change of the transaction that began at the state `old`.
    pub(crate) fn note(
        &mut self,
        change: Change<'_>,
        old: &dyn Pages,
        memory: &mut WorkingMemory,
    ) -> Result<(), Failure> {
        let table = table_of(change);
        let before = if let Change::Rename { from, .. }
        | Change::Schema {
            before: Some(from), ..
        } = change
        {
            from
        } else {
            table
        };
        if !before.name.eq_ignore_ascii_case(&self.reference.table) {
            return Ok(());
        }
        if matches!(change, Change::Drop(_) | Change::Truncate(_)) {
            read_tables(old, vec![self.name_before.clone()], |row| {
                self.follow(row.table);
                self.free(row, memory)
            })?;
        }
        self.follow(before);
        self.follow(table);
        match change {
            Change::Delete(row) => self.free(row, memory),
            Change::Create(row) => self.take(row, memory),
            Change::Update { before, after }
                if self.may_be_rebuilt || self.hash(before) != self.hash(after) =>
            {
                self.free(before, memory)?;
                self.take(after, memory)
            }
            Change::Update { .. }
            | Change::Drop(_)
            | Change::Schema { .. }
            | Change::Rename { .. }
            | Change::Truncate(_)
            | Change::Touched(_)
            | Change::Read(_) => Ok(()),
        }
    }

    /// Notes that a row has given up its key. Only the first row that does so is the parent.
    fn free(&mut self, row: Row<'_>, memory: &mut WorkingMemory) -> Result<(), Failure> {
        let key = self.hash(row);
        if !self.freed.contains_key(&key) {
            let identity = self.identify(row);
            memory.grow(KEY_BYTES + size_of_val(&*identity.0))?;
            self.freed.insert(key, identity);
        }
        Ok(())
    }

    /// Notes that a row has got its key.
    fn take(&mut self, row: Row<'_>, memory: &mut WorkingMemory) -> Result<(), Failure> {
        let key = self.hash(row);
        if (self.freed.get(&key)).is_none_or(|it| it.is_same_as(&self.identify(row))) {
            self.freed.remove(&key);
            self.taken.remove(&key);
        } else if (self.taken.insert(key, values::encode(self.key(row)))).is_none() {
            memory.grow(KEY_BYTES)?;
        }
        Ok(())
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

    fn columns(&self) -> &[usize] {
        self.table.as_ref().map_or(&[], |it| &it.1)
    }

    fn key<'r>(&self, row: Row<'r>) -> Vec<ValueRef<'r>> {
        Vec::from_iter(self.columns().iter().map(|at| row.values[*at]))
    }

    fn hash(&self, row: Row<'_>) -> u128 {
        values::loose_hash(self.key(row))
    }

    /// A row is known by its primary key. If that is the key in question, only an equal row is the same.
    fn identify(&self, row: Row<'_>) -> Identity {
        let (layout, key) = (&row.table.layout, self.columns());
        let has_own_key = layout.key.iter().any(|it| !key.contains(it));
        let tells = |at: &usize| match has_own_key {
            true => layout.key.contains(at),
            false => !key.contains(at) && !layout.columns[*at].is_generated,
        };
        let hashes = (0..layout.columns.len()).filter(tells).map(|at| {
            let name = layout.columns[at].name.to_ascii_lowercase();
            let value = values::loose_hash([row.values[at]]).to_le_bytes();
            (xxh3_64(name.as_bytes()), xxh3_64(&value))
        });
        Identity(hashes.collect())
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
