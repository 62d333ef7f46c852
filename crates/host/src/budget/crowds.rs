//! Keeps thousands of small requests within the node's memory.
//!
//! A request takes memory that is in no pool, and a write takes far more after it was admitted. So beyond a few, requests are admitted
//! only while the free memory of the process would hold what they may yet take. That costs little, because the requests that still run
//! keep the node busy.
//!
//! A connection takes tens of kilobytes that are in no pool. A *crowd* is more than one connection for each mebibyte of the memory.
//!
//! | when the process has left | then |
//! |---|---|
//! | three eighths of its memory, at most 256 MiB | a crowd's connections keep no grown buffers |
//! | an eighth of it, at most 128 MiB | those that are still sending are closed |

use super::memory::Memory;
use super::{Budget, MIB};

/// What a small write may take on its way to the log, the replicas and the history.
const REQUEST_BYTES: usize = 128 << 10;
/// How often its body may be copied on that way.
const BODY_COPIES: usize = 8;
/// Requests that take less than the memory divided by this are always admitted.
const CERTAIN_PARTS: usize = 64;

impl Memory {
    /// The free memory that small requests must leave.
    fn last_room(&self) -> usize {
        (self.limit() / 8).min(128 * MIB)
    }

    /// The free memory below which a crowd should save.
    fn ample_room(&self) -> usize {
        (self.limit() / 8 * 3).min(256 * MIB)
    }
}

impl Budget {
    /// Returns the memory of the process if the node has a crowd.
    fn memory_of_crowd(&self) -> Option<&Memory> {
        let memory = self.scans.memory.get()?;
        (self.connections.used() + self.sockets.used() > memory.limit() / MIB).then_some(memory)
    }

    /// Whether the running requests fit into so many quarters of their room. `None`: they are so few that memory does not matter.
    ///
    /// The one who asks has a body of `body_bytes`. Larger bodies count as no larger than that, or they would keep all small ones out.
    #[inline]
    fn requests_fit(&self, body_bytes: usize, quarters: usize) -> Option<(bool, &Memory)> {
        let memory = self.scans.memory.get()?;
        // Long polls only wait, and have a bound of their own.
        let running = self.requests.used().saturating_sub(self.long_polls.used());
        let of_such_bodies = running * body_bytes.max(REQUEST_BYTES);
        (of_such_bodies > memory.limit() / CERTAIN_PARTS * quarters / 4).then(|| {
            let of_bodies = self.body_bytes.used().min(of_such_bodies) * BODY_COPIES;
            let room = memory.free().saturating_sub(memory.last_room());
            (
                running * REQUEST_BYTES + of_bodies <= room / 4 * quarters,
                &**memory,
            )
        })
    }

    /// Whether a request that has its permit may go on. Ask when it begins, and when its body grows.
    #[inline]
    pub fn admits_request(&self, body_bytes: usize) -> bool {
        // A larger body is compared with the memory by its own reservation.
        body_bytes >= MIB
            || self
                .requests_fit(body_bytes, 4)
                .is_none_or(|(fits, memory)| {
                    memory.note(REQUEST_BYTES / 4, !fits);
                    fits
                })
    }

    /// Whether the room that is left for requests should go to databases with short queues.
    pub fn is_short_of_requests(&self) -> bool {
        self.requests.is_nearly_full() || self.requests_fit(0, 3).is_some_and(|(fits, _)| !fits)
    }

    /// Whether connections should keep as little as they can between their requests.
    pub fn is_crowded(&self) -> bool {
        let crowd = self.memory_of_crowd();
        crowd.is_some_and(|memory| memory.free() < memory.ample_room())
    }

    /// Notes bytes that came from a client, and returns whether the node may keep reading from it.
    pub fn admits_input(&self, bytes: usize) -> bool {
        if let Some(memory) = self.scans.memory.get() {
            memory.note(bytes, false);
        }
        let crowd = self.memory_of_crowd();
        crowd.is_none_or(|memory| memory.free() >= memory.last_room())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::budget::{Holder, Sizes};

    #[test]
    fn requests_are_refused_and_crowds_cut_off_only_as_the_memory_fills() {
        static RESIDENT_MIB: AtomicU64 = AtomicU64::new(0);
        let budget = Budget::new(Sizes::within(512 * MIB, 10_000, 1));
        budget.keep_within(512 * MIB, || Some(RESIDENT_MIB.load(Relaxed) << 20));
        let refusals = |resident_mib, sockets, requests, bodies| {
            RESIDENT_MIB.store(resident_mib, Relaxed);
            let _held = [
                budget.sockets.reserve_anyway(Holder::REQUEST, sockets),
                budget.requests.reserve_anyway(Holder::REQUEST, requests),
                budget.body_bytes.reserve_anyway(Holder::REQUEST, bodies),
            ];
            let is_cut_off = !budget.admits_input(4 * MIB);
            let (is_short, is_crowded) = (budget.is_short_of_requests(), budget.is_crowded());
            [is_short, !budget.admits_request(0), is_crowded, is_cut_off]
        };
        assert_eq!(refusals(500, 512, 48, 0), [false; 4]);
        assert_eq!(refusals(320, 3000, 768, 0), [false; 4]);
        assert_eq!(refusals(320, 3000, 1024, 0), [true, false, false, false]);
        assert_eq!(refusals(320, 1, 1025, 0), [true, true, false, false]);
        assert_eq!(
            refusals(320, 3000, 300, 12 * MIB),
            [true, true, false, false]
        );
        assert_eq!(refusals(320, 3000, 80, 32 * MIB), [false; 4]);
        assert_eq!(refusals(448, 513, 64, 0), [true, false, true, false]);
        assert_eq!(refusals(449, 513, 65, 0), [true; 4]);
        let _polls = budget.long_polls.reserve_anyway(Holder::REQUEST, 2000);
        assert_eq!(refusals(400, 3000, 2100, 0), [false, false, true, false]);
    }

    #[test]
    fn many_bodies_below_a_mebibyte_keep_out_their_like_and_no_small_one() {
        let budget = Budget::new(Sizes::within(512 * MIB, 10_000, 1));
        budget.keep_within(512 * MIB, || Some(300 << 20));
        assert!(budget.admits_input(4 * MIB));
        let _running = budget.requests.reserve_anyway(Holder::REQUEST, 60);
        let _bodies = budget.body_bytes.reserve_anyway(Holder::REQUEST, 30 * MIB);
        assert!(!budget.admits_request(MIB / 2));
        assert!(budget.admits_request(100_000));
    }

    #[test]
    fn many_short_requests_make_the_node_measure_and_close_databases() {
        static RESIDENT_MIB: AtomicU64 = AtomicU64::new(420);
        let budget = Budget::new(Sizes::within(512 * MIB, 10_000, 1));
        budget.keep_within(512 * MIB, || Some(RESIDENT_MIB.load(Relaxed) << 20));
        let _open = (budget.open_database_bytes).reserve_anyway(Holder::REQUEST, 60 * MIB);
        let _running = budget.requests.reserve_anyway(Holder::REQUEST, 1000);
        let admitted = (0..1000).take_while(|_| budget.admits_request(0));
        assert_eq!(admitted.count(), 128);
        RESIDENT_MIB.store(100, Relaxed);
        assert_eq!(budget.begin_scan().databases.of(1000), 500);
    }
}
