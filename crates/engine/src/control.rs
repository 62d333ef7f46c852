//! The deadline, bounds and rights of one run of statements.

use std::time::{Duration, Instant};

use tidemark_protocol::{RequestId, Seq};

/// Bounds of one run of statements.
#[derive(Clone, Copy, Debug)]
pub struct Control {
    /// When to give up.
    pub deadline: Instant,
    /// Steps of SQLite's virtual machine before the run is stopped with `Budget`. Lets a caller try a
    /// read where it stands and move the few long ones to a thread of their own. `None`: no bound.
    pub steps_max: Option<u64>,
}

impl Control {
    /// Bounded by time alone.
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

/// What goes into the record of a transaction that the statements cannot know.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    /// The client's name for its request.
    pub request: Option<RequestId>,
    /// The primary's clock, milliseconds since 1970.
    pub proposed_at_ms: u64,
    /// Lamport's rule: the transaction's seq becomes `max(tip, after) + 1`.
    pub after: Seq,
}
