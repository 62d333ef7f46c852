//! Tracks the time up to which the voter has applied all that its cell has committed.
//!
//! The history and the backup are complete up to that time at most. It is not the present for a voter that is cut off, replays its
//! Raft log, or lags behind the leader.

use std::sync::{Arc, Weak};

use super::Archive;
use crate::{Databases, LogProgress};

#[derive(Debug, Default)]
pub(super) struct AppliedTime {
    voter: Option<Weak<dyn Databases>>,
    /// In milliseconds since 1970.
    reached_ms: Option<u64>,
    /// A time, and the index that was committed then and not yet applied. A busy voter may never have applied the newest index.
    pending: Option<(u64, u64)>,
}

impl AppliedTime {
    fn advance(&mut self, progress: LogProgress, now_ms: u64) {
        let age_ms = u64::try_from(progress.age.as_millis()).unwrap_or(u64::MAX);
        let newest = (now_ms.saturating_sub(age_ms), progress.committed);
        let is_applied = |&(_, index): &(u64, u64)| index <= progress.applied;
        let mut known = [Some(newest), self.pending].into_iter().flatten();
        if let Some((time_ms, _)) = known.find(is_applied) {
            (self.reached_ms, self.pending) = (Some(time_ms), None);
        }
        if !is_applied(&newest) {
            self.pending.get_or_insert(newest);
        }
    }
}

impl Archive {
    /// Names the voter whose progress dates the history. Until then the date stands still.
    pub(crate) fn date_by(&self, voter: &Arc<dyn Databases>) {
        self.applied_time.lock().voter = Some(Arc::downgrade(voter));
    }

    /// Returns a time by which every committed transaction has been passed to [`Archive::record`], if one is known.
    pub(super) fn applied_ms(&self) -> Option<u64> {
        let voter = self.applied_time.lock().voter.as_ref()?.upgrade();
        // Read the clock first, so that a delay between the two makes the result earlier.
        let now_ms = self.now_ms();
        let progress = voter.and_then(|voter| voter.log_progress());
        let mut time = self.applied_time.lock();
        if let Some(progress) = progress {
            time.advance(progress, now_ms);
        }
        time.reached_ms
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn time_is_that_of_the_newest_applied_index() {
        let mut time = AppliedTime::default();
        for (now_ms, age_ms, committed, applied, expected) in [
            // The voter replays its log.
            (1000, 0, 50, 10, None),
            (2000, 0, 60, 40, None),
            // It is busy, and always a little behind.
            (3000, 0, 70, 69, Some(1000)),
            (4000, 0, 80, 79, Some(3000)),
            (5000, 100, 90, 90, Some(4900)),
            // It is cut off.
            (9000, 4100, 90, 90, Some(4900)),
        ] {
            let progress = LogProgress {
                committed,
                age: Duration::from_millis(age_ms),
                applied,
            };
            time.advance(progress, now_ms);
            assert_eq!(time.reached_ms, expected, "at {now_ms}");
        }
    }
}
