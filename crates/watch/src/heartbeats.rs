//! Schedules the heartbeats of subscribers.

use std::time::Duration;

use tokio::time::Instant;

/// The number of time slots per interval to which heartbeats are rounded.
const STEPS: u32 = 15;

/// Rounds the times of heartbeats down, so that idle subscribers wake together.
pub(crate) struct Heartbeats {
    interval: Duration,
    started: Instant,
}

impl Heartbeats {
    pub(crate) fn every(interval: Duration) -> Self {
        let started = Instant::now();
        Self { interval, started }
    }

    /// Returns the time of the heartbeat that follows a message sent now.
    pub(crate) fn next(&self) -> Instant {
        let latest = Instant::now() + self.interval;
        let step = (self.interval / STEPS).as_nanos().max(1);
        let early = (latest - self.started).as_nanos() % step;
        latest - Duration::from_nanos(u64::try_from(early).unwrap_or(0))
    }
}
