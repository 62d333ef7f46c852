//! Holds proposals back while the leadership is transferred.

use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_protocol::Term;

/// The term in which proposals are held back, or zero.
#[derive(Debug, Default)]
pub(crate) struct ProposalHold(AtomicU64);

/// Admits proposals again when it is dropped.
pub(crate) struct HoldGuard<'a>(&'a ProposalHold);

impl ProposalHold {
    pub(crate) fn is_on(&self, term: Term) -> bool {
        term.0 != 0 && self.0.load(Ordering::Acquire) == term.0
    }

    pub(crate) fn begin(&self, term: Term) -> HoldGuard<'_> {
        self.0.store(term.0, Ordering::Release);
        HoldGuard(self)
    }
}

impl Drop for HoldGuard<'_> {
    fn drop(&mut self) {
        self.0.0.store(0, Ordering::Release);
    }
}
