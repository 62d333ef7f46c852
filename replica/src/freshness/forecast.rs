//! Whether waiting for a copy is expected to be faster than forwarding the read.
//!
//! The state that a read needs was committed before the read arrived, so it is already on its way. On a stream without lag it arrives
//! within half a round trip, sooner than any other node could answer. If the stream lags, or many received transactions are not yet
//! applied, the wait is estimated from the number of missing transactions and the recent time per transaction. The read is forwarded
//! if that exceeds a round trip.

use std::time::Duration;

/// Estimates of how soon transactions arrive and become readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Forecast {
    /// The shortest round trip to the source. It is `None` if the source answers no probes.
    pub(crate) round_trip: Option<Duration>,
    /// How long the last probe took, or the pending one has taken so far. It includes everything that the source had to send
    /// first.
    pub(crate) delay: Duration,
    /// The recent time between two transactions of this database becoming readable.
    pub(crate) pace: Option<Duration>,
    /// The recent time to apply one transaction that was already received.
    pub(crate) work: Option<Duration>,
    /// Whether something was received that readers do not see yet.
    pub(crate) backlog: bool,
}

/// The allowance for processing time on both machines, before a slow probe counts as lag.
const SLACK: Duration = Duration::from_millis(10);
/// The minimum assumed latency of forwarding, however near the leader is.
const TRIP_MIN: Duration = Duration::from_millis(20);

impl Forecast {
    fn lags(&self) -> bool {
        self.round_trip
            .is_some_and(|round_trip| self.delay > round_trip + round_trip / 2 + SLACK)
    }

    /// Whether forwarding is expected to be faster than waiting for the `lacking` transactions.
    pub(crate) fn forwards(&self, lacking: Option<u64>) -> bool {
        let Some(round_trip) = self.round_trip else {
            return false;
        };
        let all = |each: Option<Duration>| {
            let lacking = u32::try_from(lacking?).unwrap_or(u32::MAX);
            Some(each?.saturating_mul(lacking))
        };
        let wait = if self.lags() {
            all(self.pace).map_or(self.delay, |all| all.min(self.delay))
        } else if self.backlog {
            all(self.work).unwrap_or_default()
        } else {
            Duration::ZERO
        };
        wait > round_trip.max(TRIP_MIN)
    }

    /// Whether forwarding is expected to be faster than waiting for a proof that the copy is at most `bound` stale.
    pub(crate) fn should_forward_for(&self, bound: Duration) -> bool {
        // When a proof arrives, it is already as old as its probe's latency.
        let too_old = self
            .round_trip
            .is_none_or(|round_trip| round_trip.max(self.delay) > bound);
        too_old || self.forwards(None)
    }
}
