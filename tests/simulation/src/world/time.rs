//! Wall time and randomness.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidemark_protocol::env::{Clock, Random};
use tokio::time::{Instant, advance, sleep};

/// The time when simulations begin: 2026-01-01, in milliseconds.
const BEGINNING_MS: u64 = 1_767_225_600_000;

/// The simulation's time step. Shorter delays are not distinguished.
pub(crate) const TICK: Duration = Duration::from_millis(5);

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

    /// Makes the timers and instants of the current host run 10 % fast. It never returns.
    pub(crate) async fn run_fast(&self) {
        let (began, began_ms) = (Instant::now(), self.ms());
        loop {
            sleep(10 * TICK).await;
            // The host gains time only by a jump beyond the end of the current step.
            let wanted = Duration::from_millis(fast(self.ms() - began_ms)) + TICK;
            advance(wanted.saturating_sub(began.elapsed())).await;
        }
    }
}

/// Returns what a fast clock counts in `ms` true milliseconds.
fn fast(ms: u64) -> u64 {
    ms + ms / 10
}

/// One node's wall clock, which may be wrong.
#[derive(Debug)]
pub(crate) struct SkewedClock {
    pub(crate) time: Arc<Time>,
    /// How far the clock is ahead of the true time, in milliseconds.
    pub(crate) ahead_ms: Arc<AtomicI64>,
    /// Whether the monotonic clock runs 10 % fast.
    pub(crate) is_fast: bool,
}

impl Clock for SkewedClock {
    fn unix_ms(&self) -> u64 {
        let ahead = self.ahead_ms.load(Ordering::Relaxed);
        self.time.unix_ms().saturating_add_signed(ahead)
    }

    fn monotonic_ms(&self) -> u64 {
        let ms = self.time.ms();
        if self.is_fast { fast(ms) } else { ms }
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
