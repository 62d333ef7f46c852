//! The sequence numbers that a database has used up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_protocol::Seq;

/// The highest sequence number proposed for a database, kept even while the database is closed.
///
/// Numbers are never reused, even after a rejected proposal, so a position identifies one proposal. Only a branch's first transaction
/// repeats its number, as it is identical in every try.
#[derive(Clone, Debug, Default)]
pub(crate) struct HighestProposed(Arc<AtomicU64>);

impl HighestProposed {
    pub(crate) fn new(seq: Seq) -> Self {
        Self(Arc::new(AtomicU64::new(seq.0)))
    }

    pub(crate) fn get(&self) -> Seq {
        Seq(self.0.load(Ordering::Acquire))
    }

    /// Sets the highest proposed number. Only the database's writer may call this.
    pub(crate) fn set(&self, seq: Seq) {
        self.0.store(seq.0, Ordering::Release);
    }
}
