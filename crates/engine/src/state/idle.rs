//! Decides which idle databases and which of their connections close.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tidemark_host::budget::{Budget, Excess, Scan};

use crate::Database;

/// One scan closes at most this many databases. Each may sync several files, and the next scan waits for that.
const CLOSES_PER_SCAN_MAX: usize = 1024;
/// A database with this many reads or writes between two scans is busy.
const BUSY_REQUESTS: u64 = 32;

/// The rule for closing idle databases. Time is counted in scans, which are the calls of [`IdleRule::pick`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdleRule {
    /// A database is closed after this many scans without use.
    pub scans_max: u64,
    /// At most this many databases stay open: the most recently used ones.
    pub open_max: usize,
}

impl IdleRule {
    /// Whether a database has not been used for too long in scan number `now`.
    pub fn is_idle(&self, now: u64, used_at: u64) -> bool {
        now.saturating_sub(used_at) > self.scans_max
    }

    /// Picks the databases to close in scan number `now`. `open` has, for each database, the number of the first scan after its last
    /// use, and whether it stays open while there is room. `excess` is the fraction to close to free memory. A database used since the
    /// last scan is never picked.
    pub fn pick<T>(
        &self,
        now: u64,
        mut open: Vec<(u64, bool, T)>,
        excess: Excess,
    ) -> impl Iterator<Item = T> + use<T> {
        open.sort_unstable_by_key(|(used_at, ..)| *used_at);
        let many = open.len().saturating_sub(self.open_max);
        let (excess, rule) = (many.max(excess.of(open.len())), *self);
        let due = open.into_iter().enumerate();
        let due = due.filter(move |(at, (used_at, stays, _))| {
            (!stays && rule.is_idle(now, *used_at)) || (*at < excess && now > used_at + 1)
        });
        due.map(|(_, (.., one))| one).take(CLOSES_PER_SCAN_MAX)
    }
}

/// The time when the owner's connection, or one of the readers, was last used.
#[derive(Debug, Default)]
pub(crate) struct LastUse {
    /// The number of the first idle scan after the last use, or 0 if no connection is open.
    scan: AtomicU64,
    /// The number of requests that found no connection since the scan `counted_since`.
    requests: AtomicU64,
    counted_since: AtomicU64,
}

impl LastUse {
    #[inline]
    pub(crate) fn note(&self, budget: &Budget) {
        let next = budget.scans() + 1;
        // The value rarely changes. Without a store, other cores keep their cache line.
        if self.scan.load(Relaxed) != next {
            self.scan.store(next, Relaxed);
        }
    }

    pub(crate) fn clear(&self) {
        self.scan.store(0, Relaxed);
    }

    /// Counts a request that found no connection. Returns whether there were many since the last scan.
    pub(crate) fn count_and_check_busy(&self, budget: &Budget) -> bool {
        if self.counted_since.swap(budget.scans(), Relaxed) != budget.scans() {
            self.requests.store(0, Relaxed);
        }
        self.requests.fetch_add(1, Relaxed) >= BUSY_REQUESTS
    }

    pub(crate) fn get(&self) -> Option<u64> {
        Some(self.scan.load(Relaxed)).filter(|scan| *scan > 0)
    }
}

/// Closes the least recently used fraction of connections that `scan` specifies, except any used since the last scan. Read
/// connections are closed here. Returns the databases whose writing connection the caller should
/// [disconnect](crate::Owner::disconnect).
pub fn close_idle_connections<T>(scan: Scan, open: &[(Arc<Database>, T)]) -> Vec<&T> {
    if let Some((database, _)) = open.first() {
        database
            .shared()
            .options
            .connections
            .close_unused(scan.number);
    }
    let mut connections = Vec::new();
    for one in open {
        connections.extend(one.0.shared().owner_use.get().map(|at| (at, true, one)));
        connections.extend(one.0.readers.last_use.get().map(|at| (at, false, one)));
    }
    connections.sort_by_key(|(used_at, ..)| *used_at);
    connections.truncate(scan.connections.of(connections.len()));
    let mut owners = Vec::new();
    for (used_at, is_owner, (database, key)) in connections {
        match (used_at < scan.number, is_owner) {
            (false, _) => break,
            (true, true) => owners.push(key),
            (true, false) => database.close_idle_readers(),
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: IdleRule = IdleRule {
        scans_max: 30,
        open_max: 4,
    };

    #[track_caller]
    fn check(used_at: &[u64], excess: u16, expected: &[usize]) {
        let open = used_at
            .iter()
            .enumerate()
            .map(|(n, used_at)| (*used_at, false, n));
        let mut picked: Vec<_> = RULE.pick(100, open.collect(), Excess(excess)).collect();
        picked.sort_unstable();
        assert_eq!(picked, expected);
    }

    #[test]
    fn long_unused_ones_are_closed_however_few_there_are() {
        check(&[69, 70, 100], 0, &[0]);
        check(&[], 0, &[]);
    }

    #[test]
    fn one_that_stays_open_closes_only_for_room() {
        let pick = |excess| {
            let open = vec![(10, true, 0), (20, true, 1), (30, false, 2)];
            Vec::from_iter(RULE.pick(100, open, Excess(excess)))
        };
        assert_eq!((pick(0), pick(300)), (vec![2], vec![0, 2]));
    }

    #[test]
    fn least_recently_used_ones_beyond_the_bound_are_closed() {
        check(&[90, 80, 95, 85, 97, 98], 0, &[1, 3]);
    }

    #[test]
    fn ones_in_use_stay_open_beyond_the_bound() {
        check(&[99, 99, 100, 100, 98, 100], 0, &[4]);
    }

    #[test]
    fn as_many_close_as_the_node_has_no_memory_for() {
        check(&[95, 96, 97, 98], 334, &[0, 1]);
        check(&[95, 96, 97, 98], 0, &[]);
    }
}
