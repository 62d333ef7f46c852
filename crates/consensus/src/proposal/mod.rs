//! Proposes commands: each joins the next round, or is refused at once.

mod chunked_outcome;
mod interleave;
pub(crate) mod outcome;
pub(crate) mod rounds;
mod share;

use std::sync::atomic::Ordering;

use tidemark_protocol::Term;

use self::chunked_outcome::chunk_promises;
use self::outcome::{Promise, Proposed, Refusal};
use self::rounds::Callback;
use crate::consensus::Inner;
use crate::entry::Proposal;
use crate::entry::chunk::split;
use crate::{Command, Consensus};

/// The memory charged for a proposal in flight besides its body, in bytes.
pub(crate) const OVERHEAD_BYTES: usize = 512;

impl Consensus {
    /// Proposes `command`, which was made in `term`, and returns at once.
    ///
    /// One caller's proposals are appended in the order of its calls, or not at all. The exception is an interleaved
    /// command ([`Consensus::is_interleaved`]): a proposal that builds on it must wait for its outcome.
    ///
    /// `done` is called exactly once, possibly before this returns, and often on one of Raft's tasks. So it should only send on a channel.
    pub fn propose(
        &self,
        term: Term,
        command: Command,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        let bytes = command.body().len();
        if bytes <= self.inner.entry_bytes_max {
            self.propose_entry(term, command.into(), done);
        } else if !self.is_interleaved(bytes) {
            self.propose_contiguous(term, command, done);
        } else if let Some(refusal) = self.refusal_for(term) {
            done(Proposed::Refused(refusal));
        } else {
            self.interleave(term, command, done);
        }
    }

    /// Proposes one entry.
    pub(crate) fn propose_entry(
        &self,
        term: Term,
        proposal: Proposal,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        if let Some(promise) = self.admit(term, proposal.bytes(), done) {
            let resolve: Callback = Box::new(move |outcome| promise.resolve(outcome));
            self.inner.rounds.push(term, [(proposal, resolve)]);
        }
    }

    /// Proposes a command in contiguous chunks.
    pub(crate) fn propose_contiguous(
        &self,
        term: Term,
        command: Command,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        let inner = &*self.inner;
        let Some(promise) = self.admit(term, command.body().len(), done) else {
            return;
        };
        let chunks = split(command, inner.entry_bytes_max, inner.next_number());
        let callbacks = chunk_promises(promise, chunks.len())
            .into_iter()
            .map(|promise| -> Callback { Box::new(move |outcome| promise.resolve(outcome)) });
        inner.rounds.push(term, chunks.into_iter().zip(callbacks));
    }

    /// Charges a proposal to the limits on proposals in flight. If it is refused, calls `done` and returns `None`.
    fn admit<F: FnOnce(Proposed)>(&self, term: Term, bytes: usize, done: F) -> Option<Promise<F>> {
        if let Some(refusal) = self.refusal_for(term) {
            done(Proposed::Refused(refusal));
            return None;
        }
        let inner = &*self.inner;
        // Limit unflushed bytes too: a leader with a slower disk than its followers' commits before its own flush.
        let lags = inner.log.unflushed_bytes() > inner.unflushed_bytes_max;
        let bytes = bytes + OVERHEAD_BYTES;
        let share = if lags {
            None
        } else {
            share::take(&inner.budget, bytes)
        };
        let Some(share) = share else {
            done(Proposed::Refused(share::busy(&inner.budget)));
            return None;
        };
        Some(Promise::new(done, share))
    }

    pub(crate) fn refusal_for(&self, term: Term) -> Option<Refusal> {
        let inner = &*self.inner;
        if inner.stopping.is_cancelled() || inner.failure.is_set() {
            return Some(Refusal::Stopped);
        }
        let leader = || inner.leadership.borrow().leader.clone();
        if !inner.fence.holds(term) {
            return Some(Refusal::NotLeader { leader: leader() });
        }
        if inner.resignations.has_ended(term) {
            return Some(Refusal::NotLeader { leader: None });
        }
        inner.hold.is_on(term).then_some(Refusal::Lease)
    }
}

impl Inner {
    /// Returns the number for the next chunked command.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }
}
