//! Follows the tables that the reverted rows refer to, and finds the keys that have passed to other rows.
//!
//! A reference that goes back to such a key would satisfy its foreign key, and yet mean the wrong
//! row. A row gives up its key whenever it is written, as all do when their table is dropped or
//! rebuilt. The next row with that key is the same only if it has the same values.

use std::collections::{HashMap, HashSet};

use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{Change, Row, Table};
use xxhash_rust::xxh3::xxh3_64;

use crate::decoding::{read_tables, table_of};
use crate::later::Step;
use crate::schema::{Reference, column};
use crate::values;

/// The memory of a key in a hash table that grows.
const KEY_BYTES: usize = 128;

/// One key of one table.
pub(crate) struct Parent {
    /// The present names.
    reference: Reference,
    /// The name of the table before the present transaction.
    name_before: String,
    /// How many columns the present transaction has added.
    added: usize,
    /// The newest definition once a change has shown it, and the indexes of the key's columns in it.
    table: Option<(Table, Vec<usize>)>,
    /// For each key that its row has given up, what identifies that row.
    freed: HashMap<u128, Identity>,
    /// The keys that rows have got in the present transaction, before any was seen to give them up.
    arrived: HashSet<u128>,
    /// The values of the keys that other rows may have got, and whether that is certain.
    taken: HashMap<u128, (Vec<u8>, bool)>,
}

/// The hashes of the name and the value of each column besides the key.
struct Identity(Box<[(u64, u64)]>);

impl Identity {
    /// Whether a newer row has the same values, in the same places or under the same names. A
    /// column may be gone, unless a new name may be that column's.
    fn is_same_as(&self, newer: &Self) -> bool {
        let (old, new) = (&self.0, &newer.0);
        let shared = Vec::from_iter(old.iter().filter_map(|(name, value)| {
            let found = new.iter().find(|it| it.0 == *name)?;
            Some(found.1 == *value)
        }));
        (old.len() <= new.len() && old.iter().zip(new).all(|(old, new)| old.1 == new.1))
            || (shared.len() == old.len().min(new.len()).max(1) && !shared.contains(&false))
    }
}

impl Parent {
    pub(crate) fn new(reference: Reference) -> Self {
        Self {
            name_before: reference.table.clone(),
            reference,
            added: 0,
            table: None,
            freed: HashMap::new(),
            arrived: HashSet::new(),
            taken: HashMap::new(),
        }
    }

    pub(crate) fn begin_transaction(&mut self) {
        self.name_before.clone_from(&self.reference.table);
        (self.added, self.arrived) = (0, HashSet::new());
    }

    pub(crate) fn note(
        &mut self,
        change: Change<'_>,
        step: &Step<'_>,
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
        let [old, new] = step.states;
        if !before.name.eq_ignore_ascii_case(&self.reference.table) {
            let gets_name = table.name.eq_ignore_ascii_case(&self.reference.table);
            let names = Vec::from_iter(gets_name.then(|| table.name.clone()));
            return read_tables(new, names, |row| {
                self.follow(row.table);
                self.take(row, step.is_unseen, memory)
            });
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
            // A rebuild may have converted the values.
            Change::Create(row) => self.take(row, step.is_unseen || step.statements == 0, memory),
            Change::Update { before, after } => {
                self.free(before, memory)?;
                let has_moved = self.hash(before) != self.hash(after);
                self.take(after, step.is_unseen || has_moved, memory)
            }
            Change::Schema { added, .. } => {
                self.added = added;
                Ok(())
            }
            Change::Drop(_)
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
            let identity = self.identify(row, self.added);
            memory.grow(KEY_BYTES + size_of_val(&*identity.0))?;
            self.freed.insert(key, identity);
        }
        if self.arrived.remove(&key) {
            (self.taken).insert(key, (values::encode(self.key(row)), true));
        }
        Ok(())
    }

    /// Notes that a row has got its key.
    fn take(
        &mut self,
        row: Row<'_>,
        is_certain: bool,
        memory: &mut WorkingMemory,
    ) -> Result<(), Failure> {
        let key = self.hash(row);
        let Some(identity) = self.freed.get(&key) else {
            // Only a primary key is always reported as given up before it is taken.
            if self.columns() != row.table.layout.key && self.arrived.insert(key) {
                memory.grow(KEY_BYTES)?;
            }
            return Ok(());
        };
        if identity.is_same_as(&self.identify(row, 0)) {
            self.freed.remove(&key);
            self.taken.remove(&key);
        } else if let Some(known) = self.taken.get_mut(&key) {
            known.1 |= is_certain;
        } else {
            memory.grow(KEY_BYTES)?;
            (self.taken).insert(key, (values::encode(self.key(row)), is_certain));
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
            let found = column(table, name);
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

    /// Leaves out the last columns, which were `added`.
    fn identify(&self, row: Row<'_>, added: usize) -> Identity {
        let layout = &row.table.layout;
        let tells = |at: &usize| !self.columns().contains(at) && !layout.columns[*at].is_generated;
        let hashes = (0..layout.columns.len() - added).filter(tells).map(|at| {
            let name = layout.columns[at].name.to_ascii_lowercase();
            let value = values::loose_hash([row.values[at]]).to_le_bytes();
            (xxh3_64(name.as_bytes()), xxh3_64(&value))
        });
        Identity(hashes.collect())
    }

    /// Returns a row for each key that may have passed to another row, and whether it has. Its
    /// other columns are NULL.
    pub(crate) fn taken(&self) -> impl Iterator<Item = (&Table, Vec<ValueRef<'_>>, bool)> {
        self.taken.values().filter_map(|(key, is_certain)| {
            let (table, columns) = self.table.as_ref()?;
            let mut row = vec![ValueRef::Null; table.layout.columns.len()];
            for (at, value) in columns.iter().zip(values::read(key)) {
                row[*at] = value;
            }
            Some((table, row, *is_certain))
        })
    }
}
