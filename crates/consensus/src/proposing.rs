//! Proposals: into the log, or refused on the spot.

use futures_util::FutureExt;
use tidemark_protocol::Term;
use tokio::task::unconstrained;

use super::cell::CommittedLeaderId;
use super::completion::{Completion, Promise, outcome};
use super::handle::Inner;
use super::parts::split;
use super::proposal::Proposal;
use super::{Command, Consensus, Proposed, Refusal, joint};

/// What a command costs in flight besides its body, in bytes.
pub(crate) const AROUND_BYTES: u64 = 512;

impl Consensus {
    /// Proposes `command`, made in `term`, and returns at once.
    ///
    /// Proposals of one caller are appended in the order of these calls, or not at all, but for one that is spread over
    /// the log ([`Consensus::is_interleaved`]): what rests on it has to wait for its outcome. `done` is called
    /// exactly once, possibly before this returns, often on consensus' own tasks: it may send on a channel
    /// and nothing more.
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
            self.propose_in_a_row(term, command, done);
        } else if let Some(refusal) = self.refuses(term) {
            done(Proposed::Refused(refusal));
        } else {
            self.spread(term, command, done);
        }
    }

    /// Proposes one entry.
    pub(crate) fn propose_entry(
        &self,
        term: Term,
        proposal: Proposal,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        if let Some(promise) = self.promise(term, proposal.bytes(), done) {
            let _others_too = self.inner.handing_over.read();
            let keep = |outcome| promise.keep(outcome);
            self.inner.hand_over(term, proposal, keep);
        }
    }

    /// Proposes a command in parts that follow each other.
    pub(crate) fn propose_in_a_row(
        &self,
        term: Term,
        command: Command,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        let inner = &*self.inner;
        let Some(promise) = self.promise(term, command.body().len(), done) else {
            return;
        };
        let alone = inner.handing_over.write();
        let mut number = alone;
        *number += 1;
        let parts = split(command, inner.entry_bytes_max, *number);
        let promises = joint::promises(promise, parts.len());
        for (part, promise) in parts.into_iter().zip(promises) {
            // One that is refused makes all others useless, and dropping the rest changes nothing any more.
            if promise.is_settled() {
                break;
            }
            inner.hand_over(term, part, |outcome| promise.keep(outcome));
        }
    }

    /// Takes a share of what may be in flight. `None`: there is none, and `done` was told.
    fn promise<F: FnOnce(Proposed)>(
        &self,
        term: Term,
        bytes: usize,
        done: F,
    ) -> Option<Promise<F>> {
        if let Some(refusal) = self.refuses(term) {
            done(Proposed::Refused(refusal));
            return None;
        }
        let inner = &*self.inner;
        // A leader whose disk is slower than its followers' commits what it has not flushed.
        let lags = inner.log.unflushed_bytes() > inner.unflushed_bytes_max;
        let bytes = bytes as u64 + AROUND_BYTES;
        let share = if lags { None } else { inner.budget.take(bytes) };
        let Some(share) = share else {
            let (bytes, count) = (inner.budget.bytes(), inner.budget.count());
            done(Proposed::Refused(Refusal::Busy { bytes, count }));
            return None;
        };
        Some(Promise::new(done, share))
    }

    pub(crate) fn refuses(&self, term: Term) -> Option<Refusal> {
        let inner = &*self.inner;
        if inner.stopping.is_cancelled() || inner.failure.is_set() {
            return Some(Refusal::Stopped);
        }
        let leader = || inner.leadership.borrow().leader.clone();
        if !inner.fence.holds(term) {
            return Some(Refusal::NotLeader { leader: leader() });
        }
        inner.hold.is_on(term).then_some(Refusal::Lease)
    }
}

impl Inner {
    /// Of the next command in parts.
    pub(crate) fn next_number(&self) -> u64 {
        let mut last = self.handing_over.write();
        *last += 1;
        *last
    }

    /// Hands a proposal to the core task. It answers `done`, or drops it.
    fn hand_over(
        &self,
        term: Term,
        proposal: Proposal,
        done: impl FnOnce(Proposed) + Send + 'static,
    ) {
        let write = self
            .raft
            .write(proposal)
            .responder(Completion::new(move |result| done(outcome(result))))
            .with_leader(CommittedLeaderId::new(term.0));
        // Never waits: the budget admits fewer proposals than the core's queue has places, and tokio's own
        // idea of fairness is set aside. Should it ever, or should the core be gone, then the write is
        // dropped here, unsent, and its promise answers.
        let handed_over = unconstrained(write.into_future()).now_or_never();
        if !matches!(handed_over, Some(Ok(()))) {
            tracing::warn!(?handed_over, "a proposal could not be handed over");
        }
    }
}
