//! Detects a follower that is behind its cell and does not advance.
//!
//! Heartbeats may arrive while entries do not, for example over a link that drops large packets. Each heartbeat has the leader's
//! commit index, so the follower can see that it lacks entries. A follower that lags but keeps applying entries is not stalled.

use std::sync::Arc;
use std::time::Duration;

use tidemark_consensus::LogIndex;
use tidemark_protocol::Failure;
use tokio::time::sleep;

use super::Primary;
use crate::leader_tracker::timeouts_factor;

/// The time between two samples. A stall is counted in samples, so a pause of the whole process adds only one.
const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// After a stall of this length, live queries and change streams report that they are stale.
const STALE_AFTER: Duration = Duration::from_secs(3);
/// After a stall of this length, the voter fails `/ready`.
const UNREADY_AFTER: Duration = Duration::from_secs(10);

/// A follower's progress in applying the entries that its cell has committed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// The applied index at the last sample.
    applied: Option<LogIndex>,
    /// The cell's commit index at the last sample without progress. A stale follower stays stale until it has applied that entry.
    missed: Option<LogIndex>,
    stalled_for: Duration,
}

impl Progress {
    pub(super) fn is_stale(&self) -> bool {
        self.stalled_for >= STALE_AFTER * timeouts_factor()
    }

    /// Fails if clients should go to another node.
    pub(super) fn check_ready(&self) -> Result<(), Failure> {
        if self.stalled_for < UNREADY_AFTER * timeouts_factor() {
            return Ok(());
        }
        Err(Failure::unavailable(format!(
            "this voter is behind its cell, and was stalled for {:.0?}: use another node until it has caught up",
            self.stalled_for
        )))
    }

    fn sample(&mut self, applied: Option<LogIndex>, committed: Option<LogIndex>) {
        if applied < committed && applied == self.applied {
            self.stalled_for += SAMPLE_EVERY;
            self.missed = committed;
        } else if !self.is_stale() || applied >= self.missed.min(committed) {
            self.stalled_for = Duration::ZERO;
        }
        self.applied = applied;
    }
}

impl Primary {
    /// Samples this voter's progress until it stops. It never waits for consensus, which a stalled disk may block.
    pub(super) async fn watch_progress(self: Arc<Self>) {
        let mut progress = Progress::default();
        while !self.stop.is_cancelled() {
            sleep(SAMPLE_EVERY).await;
            let now = self.consensus.metrics();
            let (applied, committed) = (now.applied, now.cell_committed);
            let was_stale = progress.is_stale();
            // The leader is never behind: it acknowledges only what it has applied.
            progress.sample(applied, committed.filter(|_| !self.tracker.serves()));
            self.context.metrics.stalled(progress.stalled_for);
            *self.progress.lock() = progress;
            if progress.is_stale() && !was_stale {
                tracing::warn!(
                    ?applied,
                    ?committed,
                    "this voter is behind its cell and does not advance"
                );
            } else if was_stale && !progress.is_stale() {
                tracing::info!(?applied, "this voter advances again");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes `count` equal samples. Returns whether the follower is then stale, and whether it is ready.
    fn after(progress: &mut Progress, count: u32, applied: u64, committed: u64) -> (bool, bool) {
        for _ in 0..count {
            progress.sample(Some(LogIndex(applied)), Some(LogIndex(committed)));
        }
        (progress.is_stale(), progress.check_ready().is_ok())
    }

    #[test]
    fn stalled_follower_is_stale_until_it_has_applied_what_it_missed() {
        let progress = &mut Progress::default();
        assert_eq!(after(progress, 100, 7, 7), (false, true));
        assert_eq!(after(progress, 5, 7, 8), (false, true));
        assert_eq!(after(progress, 1, 7, 8), (true, true));
        assert_eq!(after(progress, 14, 7, 50), (true, false));
        assert_eq!(after(progress, 1, 8, 55), (true, false));
        assert_eq!(after(progress, 1, 50, 60), (false, true));
    }

    #[test]
    fn follower_that_lags_but_advances_is_not_stale() {
        let progress = &mut Progress::default();
        for applied in 1..100 {
            assert_eq!(after(progress, 5, applied, applied * 10), (false, true));
        }
    }
}
