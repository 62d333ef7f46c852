//! Works out which recorded times may be wrong after a node has corrected its time, and describes them as a [`ClockStep`].

use tidemark_protocol::clock::{ClockStep, TOLERANCE_MS};

use super::{ClockState, STEPS_MAX, STORE_EVERY_MS, difference};
use crate::timestamp;

/// A clock that is set forward this soon after a start or a step has probably been wrong since then, unless the error is small.
const RECENT_MS: u64 = 10 * 60_000;
/// A step undoes an earlier jump of about its size, if that is at most this many times as long ago. Otherwise drift may explain it.
const UNDONE_AGE_FACTOR: u64 = 1000;

impl ClockState {
    pub(super) fn jump_undone_by(&self, step_ms: i64) -> Option<usize> {
        let size_ms = step_ms.unsigned_abs();
        self.jumps.iter().rposition(|(to_ms, moved_ms)| {
            moved_ms.abs_diff(-step_ms) <= size_ms / 10
                && self.now_ms.abs_diff(*to_ms) / UNDONE_AGE_FACTOR <= size_ms
        })
    }

    /// Describes a step, unless the node has given no time to a transaction.
    pub(super) fn step(&self, from_ms: u64, to_ms: u64) -> Option<ClockStep> {
        let doubted_ms = self.doubted_ms.unwrap_or(self.now_ms);
        let step_ms = difference(to_ms, from_ms);
        let since_ms = match self.jump_undone_by(step_ms) {
            Some(index) => self.jumps[index].0,
            // These times now come again, but the node has not used those that it skipped.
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
        // A database's times never go back. So what was written since a step back may have any time from before that step.
        let is_return = (from_ms..to_ms).contains(&self.highest_ms);
        self.has_led.then_some(ClockStep {
            since_ms,
            from_ms: if is_return { self.highest_ms } else { from_ms },
            to_ms,
        })
    }

    /// Describes the step from this stored state to the time after a start, unless the node was merely down in between.
    pub(super) fn step_at_start(&self, to_ms: u64) -> Option<ClockStep> {
        let stopped_ms = self.now_ms + STORE_EVERY_MS;
        if to_ms + TOLERANCE_MS < self.now_ms {
            let since_ms = self.step(self.now_ms, to_ms)?.since_ms;
            // The stop hides a part of the error. A jump that caused the error has all of it.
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

    pub(super) fn note_own(&mut self, step: Option<ClockStep>) {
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
