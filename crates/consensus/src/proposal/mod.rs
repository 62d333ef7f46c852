//! Proposes commands: each is submitted to openraft, or refused at once.

mod chunked_outcome;
mod interleave;
pub(crate) mod outcome;
mod share;

use futures_util::FutureExt;
use tidemark_protocol::Term;
use tokio::task::unconstrained;

use self::chunked_outcome::chunk_promises;
use self::outcome::{Promise, Proposed, Refusal, outcome};
use crate::consensus::Inner;
use crate::entry::Proposal;
use crate::entry::chunk::split;
use crate::types::{CommittedLeaderId, Completion};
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
            let _shared_lock = self.inner.submit_lock.read();
            let resolve = |outcome| promise.resolve(outcome);
            self.inner.submit(term, proposal, resolve);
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
        let mut number = inner.submit_lock.write();
        *number += 1;
        let chunks = split(command, inner.entry_bytes_max, *number);
        let chunk_promises = chunk_promises(promise, chunks.len());
        for (chunk, promise) in chunks.into_iter().zip(chunk_promises) {
            // After one chunk is refused the others are useless, and dropping them changes no outcome.
            if promise.is_settled() {
                break;
            }
            inner.submit(term, chunk, |outcome| promise.resolve(outcome));
        }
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
        let mut last = self.submit_lock.write();
        *last += 1;
        *last
    }

    /// Submits a proposal to the core task, which calls `done` or drops it.
    fn submit(&self, term: Term, proposal: Proposal, done: impl FnOnce(Proposed) + Send + 'static) {
        let write = self
            .raft
            .write(proposal)
            .responder(Completion::new(move |result| done(outcome(result))))
            .with_leader(CommittedLeaderId::new(term.0));
        // The future is ready at once: fewer proposals are admitted than openraft's queue holds, and `unconstrained` disables Tokio's
        // forced yields. If submitting fails anyway, `done` is dropped, which reports an unknown outcome.
        let handed_over = unconstrained(write.into_future()).now_or_never();
        if !matches!(handed_over, Some(Ok(()))) {
            tracing::warn!(?handed_over, "a proposal could not be handed over");
        }
    }
}
