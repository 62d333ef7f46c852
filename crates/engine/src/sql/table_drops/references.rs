//! Follows the references in a column that `ON DELETE SET NULL` or `SET DEFAULT` clears. A count is not enough: a transaction may
//! give references to other rows, or fill the cleared ones with another value.

use std::sync::Arc;

/// The most references that are remembered for all columns of one table.
const REFERENCES_MAX: usize = 1 << 19;

/// The hashes of a reference's row key and of its value.
type Reference = (u64, u64);

/// A column's references. If there are too many, they are a sample that is spread evenly over the table.
#[derive(Clone, Debug)]
pub(super) struct References {
    /// The sorted hashes of the keys of the rows that have one.
    rows: Arc<[u64]>,
    /// The sorted hashes of their values.
    values: Arc<[u64]>,
}

impl References {
    /// Returns the number of different keys that they refer to.
    pub(super) fn keys(&self) -> u64 {
        self.values.chunk_by(u64::eq).count() as u64
    }

    /// Whether `now` may be the same references after the parent's keys were renumbered: as many, to as many keys.
    pub(super) fn may_be_renumbered_in(&self, now: &Self) -> bool {
        self.values.len() == now.values.len() && self.keys() > 1 && self.keys() == now.keys()
    }
}

/// Collects [`References`] during a scan.
pub(super) struct Collector {
    found: Vec<Reference>,
    capacity: usize,
    seen: u64,
    stride: u64,
}

impl Collector {
    /// `columns` is the number of the table's columns that are followed.
    pub(super) fn new(columns: usize) -> Self {
        Self {
            found: Vec::new(),
            capacity: REFERENCES_MAX / columns,
            seen: 0,
            stride: 1,
        }
    }

    pub(super) fn add(&mut self, reference: Reference) {
        if self.seen.is_multiple_of(self.stride) {
            self.found.push(reference);
        }
        self.seen += 1;
        if self.found.len() > self.capacity {
            self.found = self.found.iter().copied().step_by(2).collect();
            self.stride *= 2;
        }
    }

    pub(super) fn finish(self) -> References {
        let (mut rows, mut values): (Vec<_>, Vec<_>) = self.found.into_iter().unzip();
        rows.sort_unstable();
        values.sort_unstable();
        References {
            rows: rows.into(),
            values: values.into(),
        }
    }
}

/// Compares a column with its earlier [`References`] during a later scan.
pub(super) struct Comparison {
    rows: Search,
    /// The references that were found, and the search for the earlier values among them: in all rows, and in the earlier rows.
    values: [(Collector, Search); 2],
}

impl Comparison {
    /// `columns` is the number of the table's columns that are followed.
    pub(super) fn new(earlier: &References, columns: usize) -> Self {
        let values = |_| {
            (
                Collector::new(columns),
                Search::new(Arc::clone(&earlier.values)),
            )
        };
        Self {
            rows: Search::new(Arc::clone(&earlier.rows)),
            values: std::array::from_fn(values),
        }
    }

    pub(super) fn add(&mut self, (key, value): Reference) {
        let is_earlier = self.rows.add(key);
        for (found, search) in &mut self.values[..=usize::from(is_earlier)] {
            found.add((key, value));
            search.add(value);
        }
    }

    /// Returns the number of earlier rows that were not found.
    pub(super) fn missing_rows(&self) -> u64 {
        self.rows.missing
    }

    /// Returns the present references, and the search for the earlier values. If all earlier rows were found, other rows are left
    /// out, so that they cannot stand in for them.
    pub(super) fn finish(self) -> (References, Search) {
        let [all, earlier] = self.values;
        let (found, search) = if self.rows.missing == 0 { earlier } else { all };
        (found.finish(), search)
    }
}

/// Looks for sorted hashes in a later scan. Each must be found as often as it is wanted.
pub(super) struct Search {
    wanted: Arc<[u64]>,
    /// How often each hash was found, at the index of its first occurrence.
    found: Vec<u32>,
    pub(super) missing: u64,
}

impl Search {
    fn new(wanted: Arc<[u64]>) -> Self {
        Self {
            found: vec![0; wanted.len()],
            missing: wanted.len() as u64,
            wanted,
        }
    }

    /// Returns whether the hash was still missing.
    fn add(&mut self, hash: u64) -> bool {
        let first = self.wanted.partition_point(|it| *it < hash);
        if let Some(found) = self.found.get_mut(first)
            && self.wanted.get(first + *found as usize) == Some(&hash)
        {
            *found += 1;
            self.missing -= 1;
            return true;
        }
        false
    }

    /// Takes every occurrence of this hash for found.
    pub(super) fn add_all(&mut self, hash: u64) {
        while self.add(hash) {}
    }
}
