//! The clock readings that voters exchange, and the record of a correction to a cell's time.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// Two clocks agree if they differ by at most this many milliseconds.
pub const TOLERANCE_MS: u64 = 1000;
/// How far the clocks of a client and a node may differ, before one takes the other's present for the future.
pub const SKEW_MAX_MS: u64 = 60_000;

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

/// Records that a leader's clock was corrected by more than [`TOLERANCE_MS`], so some transaction timestamps may be wrong.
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
    /// The end of an open step. It is the largest integer that SQLite can read from JSON.
    const OPEN_MS: u64 = i64::MAX.unsigned_abs();

    /// Returns an *open* step: a leader's time may be behind since `since_ms`, and the right time is not known yet.
    pub fn open(since_ms: u64) -> Self {
        Self::behind(since_ms, Self::OPEN_MS)
    }

    /// Returns the step for a time that was behind by an unknown amount, from `since_ms` until `to_ms`.
    pub fn behind(since_ms: u64, to_ms: u64) -> Self {
        Self {
            since_ms,
            from_ms: to_ms.saturating_sub(1),
            to_ms,
        }
    }

    /// Whether this step was made by [`Self::open`].
    pub fn is_open(&self) -> bool {
        self.to_ms == Self::OPEN_MS
    }

    /// Returns the range of timestamps whose transactions may really have run either before or after `time_ms`.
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
