//! After a large clock correction, computes the range of transaction timestamps that may be wrong, as a [`ClockStep`].

use tidemark_protocol::clock::{ClockStep, TOLERANCE_MS};

use super::{ClockState, STEPS_MAX, STORE_EVERY_MS, difference};
use crate::timestamp;

/// If the clock needs a large forward correction this soon after it was last set, assume that it was wrong all along.
const RECENT_MS: u64 = 10 * 60_000;
/// A correction reverses an earlier jump only if the jump's age is at most this multiple of its size. Otherwise it may be drift.
const UNDONE_AGE_FACTOR: u64 = 1000;

impl ClockState {
    pub(super) fn jump_undone_by(&self, step_ms: i64) -> Option<usize> {
        let size_ms = step_ms.unsigned_abs();
        self.jumps.iter().rposition(|(to_ms, moved_ms)| {
            moved_ms.abs_diff(-step_ms) <= size_ms / 10
                && self.now_ms.abs_diff(*to_ms) / UNDONE_AGE_FACTOR <= size_ms
        })
    }

    /// Returns the timestamps made suspect by setting the clock from `from_ms` to `to_ms`. `None` if this node was not leader.
    pub(super) fn step(&self, from_ms: u64, to_ms: u64) -> Option<ClockStep> {
        let doubted_ms = self.doubted_ms.unwrap_or(self.now_ms);
        let step_ms = difference(to_ms, from_ms);
        let since_ms = match self.jump_undone_by(step_ms) {
            Some(index) => self.jumps[index].0,
            // Setting the clock back repeats a range of timestamps. Exclude the part that an earlier forward jump skipped.
            None if step_ms < 0 => {
                let skip = self
                    .jumps
                    .iter()
                    .rfind(|(_, moved_ms)| *moved_ms >= -step_ms);
                doubted_ms
                    .saturating_add_signed(step_ms)
                    .max(skip.map_or(0, |it| it.0))
            }
            None if doubted_ms <= self.set_ms + RECENT_MS.min(step_ms.unsigned_abs()) => {
                self.set_ms
            }
            None => doubted_ms,
        };
        // Timestamps never decrease, so writes made after the clock was set back may have timestamps up to `highest_ms`.
        let is_return = (from_ms..to_ms).contains(&self.highest_ms);
        self.has_led.then_some(ClockStep {
            since_ms,
            from_ms: if is_return { self.highest_ms } else { from_ms },
            to_ms,
        })
    }

    /// Compares this saved state with `to_ms`, the time after a restart. Returns `None` if downtime explains the difference.
    pub(super) fn step_at_start(&self, to_ms: u64) -> Option<ClockStep> {
        let stopped_ms = self.now_ms + STORE_EVERY_MS;
        if to_ms + TOLERANCE_MS < self.now_ms {
            let since_ms = self.step(self.now_ms, to_ms)?.since_ms;
            // The downtime makes the clock error look smaller. If a recorded jump caused the error, use that jump's size.
            let cause = self.jumps.iter().rfind(|it| it.0 == since_ms);
            let error_ms = cause.map_or(stopped_ms - to_ms, |it| {
                it.1.unsigned_abs().max(self.now_ms - to_ms)
            });
            return Some(ClockStep {
                since_ms,
                from_ms: stopped_ms,
                to_ms: stopped_ms.saturating_sub(error_ms),
            });
        }
        let may_have_lagged =
            self.doubted_ms.is_some() || (self.now_ms..to_ms).contains(&self.highest_ms);
        let step = self.step(stopped_ms.min(to_ms.saturating_sub(1)), to_ms);
        step.filter(|_| may_have_lagged)
    }

    pub(super) fn record_own_step(&mut self, step: Option<ClockStep>) {
        let Some(step) = step else { return };
        let (since, until) = (timestamp(step.since_ms), timestamp(step.from_ms));
        tracing::warn!(
            since,
            until,
            "transactions with these times may have got them from a wrong clock"
        );
        if step.to_ms < step.from_ms {
            self.highest_ms = step.from_ms;
        }
        self.add(step);
    }

    pub(super) fn add(&mut self, step: ClockStep) {
        if !self.steps.contains(&step) {
            self.steps.push(step);
            self.steps
                .drain(..self.steps.len().saturating_sub(STEPS_MAX));
        }
    }
}
