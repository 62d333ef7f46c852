//! Tracks the newest term that this node has seen, so that a deposed leader stops proposing at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_protocol::Term;

/// Checks whether work that began in a term may still be proposed.
///
/// `save_vote` closes it before the vote is on disk, and so before any entry of the newer leader is stored or applied. That is the
/// earliest ordered sign of a lost leadership. The fence only saves work by refusing early. What keeps a stale transaction from
/// taking effect is the check of its base position in [`crate::Machine::apply`].
#[derive(Clone, Debug, Default)]
pub struct Fence {
    newest: Arc<AtomicU64>,
}

impl Fence {
    /// Returns the newest term known, be it a leader's or a candidate's.
    pub fn newest(&self) -> Term {
        Term(self.newest.load(Ordering::Acquire))
    }

    /// Whether no newer term than `term` is known.
    pub fn holds(&self, term: Term) -> bool {
        self.newest() <= term
    }

    /// Records that a vote in `term` was granted or accepted.
    pub(crate) fn observe(&self, term: Term) {
        self.newest.fetch_max(term.0, Ordering::AcqRel);
    }
}
