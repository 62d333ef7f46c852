//! A voter that still applies committed entries leaves an election to the others, for a while.
//!
//! An election begins at least a lease after the last commit arrived, so a voter that keeps up has
//! applied everything by then. Any other could not serve yet if it won. It still votes, and stands
//! in the end: it may have the longest log, and its state machine may be waiting for a leader.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// For this many leases the voter asks for no pre-vote. The others can try several times meanwhile.
const DELAY_LEASES: u32 = 4;
/// After this many leases, a try belongs to another election, and the delay begins again.
const ELECTION_LEASES: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct CandidacyDelay {
    lease: Duration,
    first_try: Mutex<Option<Instant>>,
}

impl CandidacyDelay {
    pub(crate) fn new(lease: Duration) -> Self {
        let first_try = Mutex::default();
        Self { lease, first_try }
    }

    /// Records that this voter would stand while it still applies. Returns whether it must wait.
    pub(crate) fn holds_back(&self) -> bool {
        let mut first_try = self.first_try.lock();
        first_try.take_if(|at| at.elapsed() >= self.lease * ELECTION_LEASES);
        first_try.get_or_insert_with(Instant::now).elapsed() < self.lease * DELAY_LEASES
    }
}
