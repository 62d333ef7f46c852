//! The limits of one run of statements, and the metadata of its record.

use std::time::{Duration, Instant};

use tidemark_protocol::{RequestId, Seq};

#[derive(Clone, Copy, Debug)]
pub struct Control {
    pub deadline: Instant,
    /// The run stops with `Budget` after this many steps of SQLite's virtual machine. A caller can thus try a read on its own
    /// thread, and move the few long ones to a SQL thread.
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
