//! The sequence numbers that a database has used up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_protocol::Seq;

/// Highest sequence number proposed for a database. None is used twice, not even after what had it was
/// refused, so that a position names one proposal. The exception is the content of a branch, which is the same in every
/// try. Outlives the writer that counts it up.
#[derive(Clone, Debug, Default)]
pub(crate) struct HighestProposed(Arc<AtomicU64>);

impl HighestProposed {
    pub(crate) fn get(&self) -> Seq {
        Seq(self.0.load(Ordering::Acquire))
    }

    /// Only the one writer of the database says so.
    pub(crate) fn set(&self, seq: Seq) {
        self.0.store(seq.0, Ordering::Release);
    }
}
