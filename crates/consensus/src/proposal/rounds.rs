//! Collects the proposals of all databases into rounds.
//!
//! A round is one append, flush and commit at each voter. It costs much the same for one small transaction as for twenty. So when a
//! round ends, the leader counts the proposals that were in flight or waiting, as an estimate of the number of writers. The next round
//! begins when half of that number have proposed, or [`INTERVAL_MAX`] after the last one began.
//!
//! No round waits for an earlier one to end. Nothing waits at all if there are at most three writers, or if all recent rounds were
//! slow, as they are between distant voters.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::Term;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::outcome::{Proposed, outcome};
use crate::consensus::{DynInner, SharedInner};
use crate::entry::Proposal;
use crate::types::{CommittedLeaderId, Completion};

/// The share of the writers that a round waits for. The others keep the processors busy while the round is flushed.
const WRITERS_PERCENT: usize = 50;
/// No proposal waits beyond this time after the last round began.
const INTERVAL_MAX: Duration = Duration::from_millis(4);
/// A round of this many bytes begins at once, because its fixed cost no longer matters.
const FULL_BYTES: usize = 1 << 20;
/// A round that takes longer than this is slow.
const QUICK_MAX: Duration = Duration::from_millis(5);
/// After this many slow rounds in a row, the network or the disk is taken to be the limit, and not the processor.
const SLOW_ROUNDS_MAX: u32 = 16;

/// Receives the outcome of an entry. Dropping it reports an unknown outcome, so it is never dropped under the lock.
pub(super) type Callback = Box<dyn FnOnce(Proposed) + Send>;

/// The proposals that wait for the next round. The budget for proposals in flight bounds them.
#[derive(Default)]
pub(crate) struct Rounds {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    waiting: Waiting,
    /// The number of proposals in rounds that have not ended.
    in_flight: usize,
    /// The number of proposals that the next round waits for.
    wanted: usize,
    /// When the next round begins, however few proposals it has.
    due: Option<Instant>,
    /// The task wakes at `due` by itself.
    has_timer: bool,
    slow_rounds_left: u32,
    is_closed: bool,
}

#[derive(Default)]
struct Waiting {
    entries: Vec<(Term, Proposal, Callback)>,
    /// The contiguous chunks of a command count as one.
    proposals: usize,
    bytes: usize,
}

impl State {
    fn is_full(&self) -> bool {
        self.waiting.proposals >= self.wanted.max(1) || self.waiting.bytes >= FULL_BYTES
    }
}

impl Rounds {
    /// Adds the entries of one proposal. They will be contiguous in the log.
    pub(super) fn push(&self, term: Term, entries: impl IntoIterator<Item = (Proposal, Callback)>) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        state.waiting.proposals += 1;
        for (entry, done) in entries {
            state.waiting.bytes += entry.bytes();
            state.waiting.entries.push((term, entry, done));
        }
        let wakes = state.is_full() || !state.has_timer;
        drop(state);
        if wakes {
            self.changed.notify_one();
        }
    }

    /// Whether no proposal waits or is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.in_flight + state.waiting.proposals == 0
    }

    /// Waits until a round is due, and takes its proposals.
    async fn next_round(self: &Arc<Self>) -> (Waiting, Round) {
        loop {
            let due = {
                let now = Instant::now();
                let mut state = self.state.lock();
                let due = state.due.filter(|due| state.wanted > 1 && now < *due);
                let proposals = state.waiting.proposals;
                if state.is_full() || (proposals > 0 && due.is_none()) {
                    state.in_flight += proposals;
                    // The writers that were counted may have left since.
                    state.wanted = state.wanted.min(state.in_flight);
                    state.due = Some(now + INTERVAL_MAX);
                    let round = Round {
                        rounds: Arc::clone(self),
                        proposals,
                        begun: now,
                    };
                    return (std::mem::take(&mut state.waiting), round);
                }
                state.has_timer = due.is_some();
                due
            };
            match due {
                Some(due) => _ = timeout_at(due, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }
}

/// A round in flight. Dropping it ends the round.
struct Round {
    rounds: Arc<Rounds>,
    proposals: usize,
    begun: Instant,
}

impl Drop for Round {
    fn drop(&mut self) {
        let is_quick = self.begun.elapsed() <= QUICK_MAX;
        let mut state = self.rounds.state.lock();
        state.slow_rounds_left = match is_quick {
            true => SLOW_ROUNDS_MAX,
            false => state.slow_rounds_left.saturating_sub(1),
        };
        let writers = state.in_flight + state.waiting.proposals;
        state.wanted = match state.slow_rounds_left {
            0 => 0,
            _ => writers * WRITERS_PERCENT / 100,
        };
        state.in_flight -= self.proposals;
        let wakes = state.is_full();
        drop(state);
        if wakes {
            self.rounds.changed.notify_one();
        }
    }
}

/// Passes rounds to openraft. Once it is dropped, the waiting proposals and all later ones have an unknown outcome.
pub(crate) struct Submitter(pub(crate) Arc<Rounds>);

impl Submitter {
    pub(crate) async fn run(self, inner: Weak<DynInner>) {
        loop {
            let (waiting, round) = self.0.next_round().await;
            let Some(inner) = inner.upgrade().map(SharedInner) else {
                return;
            };
            let mut round = Some(round);
            let mut writes = Vec::with_capacity(waiting.entries.len());
            let mut entries = waiting.entries.into_iter();
            while let Some((term, entry, done)) = entries.next() {
                let next_term = entries.as_slice().first().map(|next| next.0);
                // The round ends with the outcome of its last entry.
                let ending = round.take_if(|_| next_term.is_none());
                let completion = Completion::new(move |result| {
                    drop(ending);
                    done(outcome(result));
                });
                writes.push((entry, Some(completion)));
                if next_term != Some(term) {
                    let write = inner.raft.write_many(std::mem::take(&mut writes));
                    if let Err(error) = write.with_leader(CommittedLeaderId::new(term.0)).await {
                        tracing::warn!(%error, "proposals could not be handed over");
                    }
                }
            }
        }
    }
}

impl Drop for Submitter {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;
    use crate::Command;
    use crate::testing::transaction;

    fn push(rounds: &Rounds, count: u64) {
        for seq in 1..=count {
            let entry = Proposal::Whole(Command::Transaction(transaction(seq, 1)));
            let done: Callback = Box::new(drop::<Proposed>);
            rounds.push(Term(1), [(entry, done)]);
        }
    }

    /// Adds proposals, and returns the round if it begins at once.
    fn begin(rounds: &Arc<Rounds>, count: u64) -> Option<Round> {
        push(rounds, count);
        rounds.next_round().now_or_never().map(|(_, round)| round)
    }

    fn after_eight_writers() -> Arc<Rounds> {
        let rounds = Arc::<Rounds>::default();
        drop(begin(&rounds, 8).expect("it begins at once"));
        rounds
    }

    #[tokio::test(start_paused = true)]
    async fn two_writers_never_wait() {
        let rounds = Arc::<Rounds>::default();
        let mut earlier = begin(&rounds, 1).expect("it begins at once");
        for _ in 0..10 {
            drop(std::mem::replace(
                &mut earlier,
                begin(&rounds, 1).expect("it begins at once"),
            ));
        }
        drop(earlier);
        assert!(rounds.is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_waits_for_half_of_the_writers() {
        let rounds = after_eight_writers();
        assert!(begin(&rounds, 3).is_none());
        assert!(!rounds.is_idle());
        assert_eq!(begin(&rounds, 1).expect("it begins at once").proposals, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn writers_that_have_left_are_awaited_only_once() {
        let rounds = after_eight_writers();
        assert!(begin(&rounds, 1).is_none());
        drop(rounds.next_round().await);
        assert!(begin(&rounds, 1).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_between_distant_voters() {
        let rounds = after_eight_writers();
        for _ in 0..SLOW_ROUNDS_MAX {
            let _round = begin(&rounds, 8).expect("it begins at once");
            sleep(2 * QUICK_MAX).await;
        }
        let _round = begin(&rounds, 8).expect("it begins at once");
        assert!(begin(&rounds, 1).is_some());
    }

    #[test]
    fn no_proposal_is_kept_after_a_stop() {
        let rounds = Arc::<Rounds>::default();
        push(&rounds, 1);
        drop(Submitter(Arc::clone(&rounds)));
        push(&rounds, 1);
        assert!(rounds.is_idle());
    }
}
