//! Tracks the newest term that this node has seen, so that a deposed leader stops proposing at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_protocol::Term;

/// The newest term that this node has seen. Proposals from an older term are rejected.
///
/// `save_vote` updates it before the vote is on disk, and so before any entry of a new leader is stored or applied. Rejecting early
/// only saves work. Safety comes from [`crate::Machine::apply`], which checks that a transaction builds on its database's position.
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
