//! Tracks the time up to which the voter has applied all that its cell has committed.
//!
//! The history and the backup are complete up to that time at most. The time at which a message arrives proves nothing, because the
//! message may have waited in a buffer. So the voter reads its clock first, and then asks its cell for a read index. The time counts
//! once that index is applied.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::Archive;
use crate::Databases;

#[derive(Debug, Default)]
pub(super) struct AppliedTime {
    voter: Option<Weak<dyn Databases>>,
    /// In milliseconds since 1970.
    reached_ms: Option<u64>,
    /// A time and its read index, which is not yet applied. A busy voter may never have applied the newest index.
    pending: Option<(u64, u64)>,
}

impl AppliedTime {
    /// `newest` is a time and its read index, if the cell has just confirmed one.
    fn advance(&mut self, newest: Option<(u64, u64)>, applied: Option<u64>) {
        let is_applied = |&(_, index): &(u64, u64)| Some(index) <= applied;
        let mut known = [newest, self.pending].into_iter().flatten();
        if let Some((time_ms, _)) = known.find(is_applied) {
            (self.reached_ms, self.pending) = (Some(time_ms), None);
        }
        self.pending = self.pending.or(newest.filter(|it| !is_applied(it)));
    }
}

impl Archive {
    /// Names the voter whose progress dates the history. Until then the date stands still.
    pub(crate) fn date_by(&self, voter: &Arc<dyn Databases>) {
        self.applied_time.lock().voter = Some(Arc::downgrade(voter));
    }

    /// Asks the cell whether this voter is up to date, so that the history's date can advance. It may take a few seconds, so neither
    /// a request nor the state machine may wait for it.
    pub fn confirm_date(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let voter = self.applied_time.lock().voter.clone();
            let Some(voter) = voter.and_then(|voter| voter.upgrade()) else {
                return;
            };
            let asked_ms = self.now_ms();
            let newest = match voter.sabotaged_read_index() {
                Some((age_ms, index)) => Some((asked_ms.saturating_sub(age_ms), index)),
                None => voter.read_index().await.map(|index| (asked_ms, index)),
            };
            let applied = voter.applied_index();
            self.applied_time.lock().advance(newest, applied);
        })
    }

    /// Returns a time by which every committed transaction has been passed to [`Archive::record`], if one is known.
    pub(super) fn applied_ms(&self) -> Option<u64> {
        self.applied_time.lock().reached_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_that_of_the_newest_applied_index() {
        let mut time = AppliedTime::default();
        for (asked_ms, read_index, applied, expected) in [
            // The voter replays its log.
            (1000, Some(50), 10, None),
            (2000, Some(60), 40, None),
            // It is busy, and always a little behind.
            (3000, Some(70), 69, Some(1000)),
            (4000, Some(80), 79, Some(3000)),
            (5000, Some(90), 90, Some(5000)),
            // It is cut off, and applies what had arrived before.
            (9000, None, 95, Some(5000)),
        ] {
            time.advance(read_index.map(|index| (asked_ms, index)), Some(applied));
            assert_eq!(time.reached_ms, expected, "at {asked_ms}");
        }
    }
}
