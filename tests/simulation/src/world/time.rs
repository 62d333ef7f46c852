//! Wall time and randomness.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tidemark_protocol::env::{Clock, Random};

/// The time when simulations begin: 2026-01-01, in milliseconds.
const BEGINNING_MS: u64 = 1_767_225_600_000;

/// The time of the simulation, for all nodes.
#[derive(Debug, Default)]
pub(crate) struct Time {
    ms: AtomicU64,
    /// Whether most wall clocks of some cell have been wrong together. That cell may then have a wrong time.
    pub(crate) was_majority_wrong: AtomicBool,
    /// Whether some voter has distrusted its clock, or has led without confirming it.
    pub(crate) was_doubted: AtomicBool,
}

impl Time {
    /// Sets the time since the start of the simulation.
    pub(crate) fn set_ms(&self, ms: u64) {
        self.ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn ms(&self) -> u64 {
        self.ms.load(Ordering::Relaxed)
    }

    /// Returns the true time, in milliseconds since 1970.
    pub(crate) fn unix_ms(&self) -> u64 {
        BEGINNING_MS + self.ms()
    }
}

/// One node's wall clock, which may be wrong.
#[derive(Debug)]
pub(crate) struct SkewedClock {
    pub(crate) time: Arc<Time>,
    /// How far the clock is ahead of the true time, in milliseconds.
    pub(crate) ahead_ms: Arc<AtomicI64>,
}

impl Clock for SkewedClock {
    fn unix_ms(&self) -> u64 {
        let ahead = self.ahead_ms.load(Ordering::Relaxed);
        self.time.unix_ms().saturating_add_signed(ahead)
    }

    fn monotonic_ms(&self) -> u64 {
        self.time.ms()
    }
}

/// The seeded randomness of one node process.
#[derive(Debug)]
pub(crate) struct SeededRandom(pub(crate) Mutex<fastrand::Rng>);

impl Random for SeededRandom {
    fn bytes16(&self) -> [u8; 16] {
        let mut random = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        random.u128(..).to_be_bytes()
    }
}
