//! The clock readings that voters exchange, and the record of a correction to a cell's time.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// Two clocks agree if they differ by at most this many milliseconds.
pub const TOLERANCE_MS: u64 = 1000;

/// A voter's clocks at one instant, in milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockReading {
    /// The wall clock of the voter's machine.
    pub wall_ms: u64,
    /// The cell's agreed time, if the voter has confirmed it since starting.
    pub cell_ms: Option<u64>,
    /// The clock steps that the voter has not yet seen recorded in the catalogue.
    pub steps: Vec<ClockStep>,
}

/// A leader's time was set forward or back by more than [`TOLERANCE_MS`]. So it may have given wrong times to transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockStep {
    /// The earliest time that may have been wrong.
    pub since_ms: u64,
    /// The time just before the step.
    pub from_ms: u64,
    /// The time just after the step.
    pub to_ms: u64,
}

impl ClockStep {
    /// Returns the range of recorded transaction times that this step may have put on the wrong side of `time_ms`.
    pub fn doubtful_times(&self, time_ms: u64) -> Option<RangeInclusive<u64>> {
        let (first_ms, last_ms) = match self.from_ms.checked_sub(self.to_ms) {
            // The clock went back, so the times in this range occurred twice.
            Some(_) if (self.to_ms..=self.from_ms).contains(&time_ms) => (self.to_ms, self.from_ms),
            Some(back_ms) => (time_ms.saturating_add(1), time_ms.saturating_add(back_ms)),
            None if time_ms < self.to_ms => (0, time_ms),
            None => return None,
        };
        let doubtful = first_ms.max(self.since_ms)..=last_ms.min(self.from_ms);
        Some(doubtful).filter(|it| !it.is_empty())
    }
}
