//! Remembers which rows have a reference in a column. A count is not enough, because a transaction may give references to other
//! rows while these have lost theirs.

use std::sync::Arc;

/// The most rows that are remembered for all columns of one table.
const ROWS_MAX: usize = 1 << 19;

/// The sorted hashes of the keys of such rows. If there are too many, they are a sample that is spread evenly over the table.
pub(super) type ReferringRows = Arc<[u64]>;

/// Collects [`ReferringRows`] during a scan.
pub(super) struct Collector {
    keys: Vec<u64>,
    capacity: usize,
    seen: u64,
    stride: u64,
}

impl Collector {
    /// `columns` is the number of the table's columns that are followed.
    pub(super) fn new(columns: usize) -> Self {
        Self {
            keys: Vec::new(),
            capacity: ROWS_MAX / columns,
            seen: 0,
            stride: 1,
        }
    }

    pub(super) fn add(&mut self, key: u64) {
        if self.seen.is_multiple_of(self.stride) {
            self.keys.push(key);
        }
        self.seen += 1;
        if self.keys.len() > self.capacity {
            self.keys = self.keys.iter().copied().step_by(2).collect();
            self.stride *= 2;
        }
    }

    pub(super) fn finish(mut self) -> ReferringRows {
        self.keys.sort_unstable();
        self.keys.into()
    }
}

/// Looks for [`ReferringRows`] in a later scan.
pub(super) struct Search {
    wanted: ReferringRows,
    /// How often each key was found, at the index of its first occurrence.
    found: Vec<u32>,
    pub(super) missing: u64,
}

impl Search {
    pub(super) fn new(wanted: ReferringRows) -> Self {
        Self {
            found: vec![0; wanted.len()],
            missing: wanted.len() as u64,
            wanted,
        }
    }

    /// Notes that the row with this key has a reference.
    pub(super) fn add(&mut self, key: u64) {
        let first = self.wanted.partition_point(|it| *it < key);
        if let Some(found) = self.found.get_mut(first)
            && self.wanted.get(first + *found as usize) == Some(&key)
        {
            *found += 1;
            self.missing -= 1;
        }
    }
}
