//! Counts the reads that were forwarded for lack of a copy, and decides which names to look up.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// A database up to this size is fetched on its first read.
const SMALL_BYTES: u64 = 16 << 20;
/// A database above `SMALL_BYTES` is fetched after one read for every this many bytes of its size.
const BYTES_PER_READ: u64 = 4 << 20;
/// The count of a name starts over after this time.
const WINDOW: Duration = Duration::from_secs(600);
/// The most names whose reads are counted. At the limit, the half with the fewest reads is evicted.
const NAMES_MAX: usize = 4096;
/// The capacity of the lookup queue. If it is full, a name is queued at a later read.
const QUEUED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Misses {
    counts: BTreeMap<String, Count>,
    queue: VecDeque<String>,
}

#[derive(Debug)]
struct Count {
    since: Instant,
    reads: u64,
    /// The read count and the time that must both be reached before the next lookup.
    next: (u64, Instant),
    is_queued: bool,
}

/// Returns how many reads make a database of this size worth fetching.
pub(super) fn reads_before_fetch(bytes: u64) -> u64 {
    if bytes <= SMALL_BYTES {
        1
    } else {
        bytes.div_ceil(BYTES_PER_READ)
    }
}

impl Misses {
    /// Counts a read. Returns whether that has queued the name.
    pub(super) fn count(&mut self, name: &str, now: Instant) -> bool {
        let has_room = self.queue.len() < QUEUED_MAX;
        let count = self.of(name, now);
        if now - count.since > WINDOW {
            (count.since, count.reads, count.next.0) = (now, 0, 1);
        }
        count.reads += 1;
        let is_due =
            has_room && !count.is_queued && count.reads >= count.next.0 && now >= count.next.1;
        if is_due {
            count.is_queued = true;
            self.queue.push_back(name.to_owned());
        }
        is_due
    }

    /// Dequeues a name to look up. Afterwards the caller must call [`Self::postpone`] or [`Self::forget`].
    pub(super) fn next(&mut self) -> Option<String> {
        self.queue.pop_front()
    }

    pub(super) fn reads(&self, name: &str) -> u64 {
        self.counts.get(name).map_or(1, |count| count.reads)
    }

    /// Defers the name's next lookup until it has had `reads` reads and `pause` has passed.
    pub(super) fn postpone(&mut self, name: &str, reads: u64, now: Instant, pause: Duration) {
        let count = self.of(name, now);
        (count.next, count.is_queued) = ((reads, now + pause), false);
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.counts.remove(name);
    }

    fn of(&mut self, name: &str, now: Instant) -> &mut Count {
        if self.counts.len() >= NAMES_MAX && !self.counts.contains_key(name) {
            let mut all: Vec<_> = std::mem::take(&mut self.counts).into_iter().collect();
            all.sort_by_key(|(_, count)| (now - count.since <= WINDOW, count.reads, count.since));
            self.counts.extend(all.drain(NAMES_MAX / 2..));
        }
        self.counts.entry(name.to_owned()).or_insert(Count {
            since: now,
            reads: 0,
            next: (1, now),
            is_queued: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_database_needs_its_reads_within_the_window() {
        assert_eq!(
            [0, 10_000_000, 20 << 20, 10 << 30].map(reads_before_fetch),
            [1, 1, 5, 2560]
        );
        let (mut misses, now) = (Misses::default(), Instant::now());
        assert_eq!([(); 2].map(|()| misses.count("large", now)), [true, false]);
        assert_eq!(
            (misses.next().as_deref(), misses.next()),
            (Some("large"), None)
        );
        misses.postpone("large", 5, now, Duration::ZERO);
        assert_eq!(
            [(); 3].map(|()| misses.count("large", now)),
            [false, false, true]
        );
        misses.postpone("large", 1, now, WINDOW);
        assert!(!misses.count("large", now));
        assert!(misses.count("large", now + WINDOW * 2));
        assert_eq!(misses.reads("large"), 1);
    }

    #[test]
    fn many_names_stay_within_the_bounds_and_displace_no_busy_one() {
        let (mut misses, now) = (Misses::default(), Instant::now());
        misses.count("busy", now);
        misses.count("busy", now);
        for number in 0..3 * NAMES_MAX {
            misses.count(&number.to_string(), now);
            assert!(misses.counts.len() <= NAMES_MAX);
        }
        assert_eq!((misses.queue.len(), misses.reads("busy")), (QUEUED_MAX, 2));
    }
}
