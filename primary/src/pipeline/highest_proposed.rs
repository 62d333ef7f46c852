//! The sequence numbers that a database has used up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_protocol::Seq;

/// The highest sequence number that was proposed for a database. No number is used twice, even if its transaction was
/// refused, so a position names one proposal. The exception is the first transaction of a branch, which is the same in
/// every try. The value outlives the writer.
#[derive(Clone, Debug, Default)]
pub(crate) struct HighestProposed(Arc<AtomicU64>);

impl HighestProposed {
    pub(crate) fn get(&self) -> Seq {
        Seq(self.0.load(Ordering::Acquire))
    }

    /// Only the database's writer calls this.
    pub(crate) fn set(&self, seq: Seq) {
        self.0.store(seq.0, Ordering::Release);
    }
}
