//! Keeps thousands of small requests within the node's memory.
//!
//! A request or a connection takes tens of kilobytes that are in no pool, and a write takes more after it was admitted. So a *crowd*,
//! which is more than one of them for each mebibyte of the memory, is compared with what the process really has.
//!
//! | when the process has left | then |
//! |---|---|
//! | three eighths of its memory, at most 256 MiB | no crowd of requests is admitted, and a crowd of connections keeps no grown buffers |
//! | an eighth of it, at most 128 MiB | a crowd of connections loses those that are still sending |
//!
//! The first step comes early, because it costs little: the requests that still run keep the node busy.

use super::memory::Memory;
use super::{Budget, MIB};

/// About the memory of a small request.
const REQUEST_BYTES: usize = 32 << 10;

impl Memory {
    /// More requests or connections than this are a crowd.
    fn few(&self) -> usize {
        self.limit() / MIB
    }

    fn room_for_writes(&self) -> usize {
        (self.limit() / 8 * 3).min(256 * MIB)
    }

    fn is_tight(&self) -> bool {
        self.free() < self.room_for_writes()
    }
}

impl Budget {
    /// Long polls only wait, and have a bound of their own.
    fn running_requests(&self) -> usize {
        self.requests.used().saturating_sub(self.long_polls.used())
    }

    fn clients(&self) -> usize {
        self.connections.used() + self.sockets.used()
    }

    /// Whether a request that has its permit may go on. Ask when it begins, and when its body grows.
    #[inline]
    pub fn admits_request(&self) -> bool {
        self.scans.memory.get().is_none_or(|memory| {
            let running = self.running_requests();
            if running > memory.few() / 2 {
                memory.note(REQUEST_BYTES, memory.room_for_writes());
            }
            running <= memory.few() || !memory.is_tight()
        })
    }

    /// Whether less than an eighth of the requests that are admitted now is left. That is for databases with short queues.
    pub fn is_short_of_requests(&self) -> bool {
        let is_short = |it: &Memory| self.running_requests() > it.few() / 8 * 7 && it.is_tight();
        self.requests.is_nearly_full() || self.scans.memory.get().is_some_and(|it| is_short(it))
    }

    /// Whether connections should keep as little as they can between their requests.
    pub fn is_crowded(&self) -> bool {
        let memory = self.scans.memory.get();
        memory.is_some_and(|memory| self.clients() > memory.few() && memory.is_tight())
    }

    /// Notes bytes that came from a client, and returns whether the node may keep reading from it.
    pub fn admits_input(&self, bytes: usize) -> bool {
        self.scans.memory.get().is_none_or(|memory| {
            memory.note(bytes, memory.limit() / 5);
            self.clients() <= memory.few() || memory.free() >= (memory.limit() / 8).min(128 * MIB)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::budget::{Holder, Sizes};

    #[test]
    fn only_a_crowd_is_refused_and_only_as_the_memory_fills() {
        static RESIDENT_MIB: AtomicU64 = AtomicU64::new(0);
        let budget = Budget::new(Sizes::within(512 * MIB, 10_000, 1));
        budget.keep_within(512 * MIB, || Some(RESIDENT_MIB.load(Relaxed) << 20));
        let refusals = |resident_mib, clients| {
            RESIDENT_MIB.store(resident_mib, Relaxed);
            let _held = [&budget.sockets, &budget.requests]
                .map(|pool| pool.reserve_anyway(Holder::REQUEST, clients));
            let is_cut_off = !budget.admits_input(4 * MIB);
            let (is_short, is_crowded) = (budget.is_short_of_requests(), budget.is_crowded());
            [is_short, !budget.admits_request(), is_crowded, is_cut_off]
        };
        assert_eq!(refusals(320, 3000), [false; 4]);
        assert_eq!(refusals(500, 448), [false; 4]);
        assert_eq!(refusals(500, 512), [true, false, false, false]);
        assert_eq!(refusals(448, 513), [true, true, true, false]);
        assert_eq!(refusals(449, 513), [true; 4]);
        let _polls = budget.long_polls.reserve_anyway(Holder::REQUEST, 2000);
        assert_eq!(refusals(400, 2100), [false, false, true, false]);
    }

    #[test]
    fn a_crowd_of_requests_makes_the_node_measure_though_none_is_long() {
        let budget = Budget::new(Sizes::within(512 * MIB, 10_000, 1));
        budget.keep_within(512 * MIB, || Some(400 << 20));
        let _running = budget.requests.reserve_anyway(Holder::REQUEST, 1000);
        let admitted = (0..1000).take_while(|_| budget.admits_request());
        assert_eq!(admitted.count(), 127);
    }
}
