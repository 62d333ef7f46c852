//! Detects a stream that a source accepts again and again, but that goes silent each time.
//!
//! A link that drops large packets does that: the handshake passes, and the first transaction does not. The replica is then almost
//! always connected, but does not advance. A cell that is down accepts no stream, so it causes at most one timeout.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::FAILOVER_TIMEOUT;

/// The latest series of connections that timed out one after the other.
#[derive(Debug, Default)]
pub(crate) struct Stalls(Option<Series>);

#[derive(Clone, Copy, Debug)]
struct Series {
    first: Instant,
    last: Instant,
    /// The series is over if no further connection has timed out by then.
    ends: Instant,
}

impl Stalls {
    /// Records that a connection has timed out after it was silent for `silence`.
    pub(crate) fn record(&mut self, now: Instant, silence: Duration) {
        self.0 = Some(Series {
            first: self.current(now).map_or(now, |series| series.first),
            last: now,
            // This is enough time to find a source, and to time out again.
            ends: now + FAILOVER_TIMEOUT + silence * 2,
        });
    }

    /// Returns for how long connections have kept timing out. It is zero after a single timeout.
    pub(crate) fn duration(&self, now: Instant) -> Duration {
        let series = self.current(now);
        series.map_or(Duration::ZERO, |series| series.last - series.first)
    }

    fn current(&self, now: Instant) -> Option<Series> {
        self.0.filter(|series| now < series.ends)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_timeouts_in_close_succession_add_up() {
        let (mut stalls, begun) = (Stalls::default(), Instant::now());
        let at = |seconds| begun + Duration::from_secs(seconds);
        for (now, expected) in [(0, 0), (3, 3), (6, 6), (20, 0), (23, 3)] {
            stalls.record(at(now), Duration::from_secs(2));
            assert_eq!(stalls.duration(at(now + 1)).as_secs(), expected);
        }
        assert_eq!(stalls.duration(at(30)), Duration::ZERO);
    }
}
