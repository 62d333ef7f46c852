//! The deadline and step limit for running statements, and the metadata for the resulting transaction.

use std::time::{Duration, Instant};

use tidemark_protocol::{RequestId, Seq};

#[derive(Clone, Copy, Debug)]
pub struct Control {
    pub deadline: Instant,
    /// The run fails with `Budget` after this many SQLite VM steps. Callers use it to try a read inline first, and retry it on the
    /// SQL thread pool only if it turns out to be long.
    pub steps_max: Option<u64>,
}

impl Control {
    /// Limits a run only by a deadline.
    pub fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            steps_max: None,
        }
    }

    /// Returns a copy whose deadline is at most this far away.
    #[must_use]
    pub fn within(self, run_max: Option<Duration>) -> Self {
        let latest = run_max.and_then(|max| Instant::now().checked_add(max));
        let deadline = latest.map_or(self.deadline, |latest| latest.min(self.deadline));
        Self { deadline, ..self }
    }
}

/// The fields of a transaction's record that the caller supplies.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    pub request: Option<RequestId>,
    /// The primary's clock, milliseconds since 1970.
    pub proposed_at_ms: u64,
    /// Lamport's rule: the transaction's seq becomes `max(tip, after) + 1`.
    pub after: Seq,
}
