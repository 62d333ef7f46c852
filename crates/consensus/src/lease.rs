//! The leader's lease, published in atomics. A reader checks it without a message to openraft's core, and without a lock.
//!
//! The check may only pass where a read is safe. If it fails, the reader asks the core ([`crate::confirm_leadership`]).
//!
//! # No other node leads
//!
//! A voter that has answered the leader grants no vote for the length of the lease. The leader counts that time from when it *sent*
//! the last messages that a majority answered. [`publish_lease`] copies it from the metrics, and a late copy only ends the lease
//! early. The copy stays true while the members change: each majority of the next voters overlaps the one that answered, and before a
//! further change, a majority of them has answered later messages. The time counts while the machine is suspended.
//!
//! Two events allow an election within the lease. The metrics report them too late, so each is recorded before it takes effect:
//!
//! - The leader releases its followers. Every transfer and resignation does that with the same message, even one that openraft begins
//!   itself. The network calls [`Lease::withdraw`] before it sends that message.
//! - This node votes in a later term, for itself or another. The [`Fence`] closes before the vote is stored.
//!
//! # This node has applied all that a client may have seen
//!
//! The lease is published only after the first entry of the term is applied, which covers earlier terms. A commit of this term can
//! become visible in two ways: the state machine gets the entry, or a follower gets the commit index and applies the entry first. Both
//! may happen before the metrics show the commit, so both call [`Lease::note_committed`] beforehand. A commit that only the core
//! knows of is neither acknowledged nor visible, so a read may precede it.
//!
//! Note: openraft's `get_local_read_linearizer` makes a similar check under two locks that the core needs. A reader that is preempted
//! there would delay the heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tidemark_host::BootInstant;
use tidemark_protocol::Term;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::Fence;
use crate::types::{Cell, LogId};

/// The shortest time between two copies of the metrics, which change several times for each write.
const PUBLISH_PAUSE: Duration = Duration::from_millis(25);

/// The state that a read under the lease depends on.
#[derive(Debug)]
pub(crate) struct Lease {
    begun: BootInstant,
    /// The term of the lease. It is stored after `ends_us` and loaded before it, so no term is paired with an earlier term's time.
    term: AtomicU64,
    /// The end of the lease, in microseconds after `begun`. Zero if there is no lease.
    ends_us: AtomicU64,
    /// The last term whose lease was withdrawn.
    withdrawn: AtomicU64,
    /// The highest commit index that has left the core.
    committed: AtomicU64,
    /// The index of the last entry that the state machine has applied.
    applied: AtomicU64,
    had_other_voters: AtomicBool,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            begun: BootInstant::now(),
            term: AtomicU64::new(0),
            ends_us: AtomicU64::new(0),
            withdrawn: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            had_other_voters: AtomicBool::new(false),
        }
    }
}

impl Lease {
    /// Returns the term of the lease, if a read may begin now.
    pub(crate) fn check(&self, fence: &Fence) -> Option<Term> {
        let term = Term(self.term.load(SeqCst));
        let holds = micros(self.begun.elapsed()) < self.ends_us.load(SeqCst)
            && !self.is_applying()
            && self.withdrawn.load(SeqCst) < term.0
            && fence.holds(term);
        holds.then_some(term)
    }

    /// Whether a commit has left the core, and is not applied yet.
    pub(crate) fn is_applying(&self) -> bool {
        self.committed.load(SeqCst) > self.applied.load(SeqCst)
    }

    /// Ends the lease for the rest of `term`.
    pub(crate) fn withdraw(&self, term: Term) {
        self.withdrawn.fetch_max(term.0, SeqCst);
    }

    /// Records a commit. Call this before a follower or the state machine learns of it.
    pub(crate) fn note_committed(&self, last: Option<LogId>) {
        self.committed
            .fetch_max(last.map_or(0, |it| it.index), SeqCst);
    }

    pub(crate) fn note_applied(&self, last: Option<LogId>) {
        self.applied.store(last.map_or(0, |it| it.index), SeqCst);
    }

    /// Whether the cell had other voters when the metrics were last copied.
    pub(crate) fn had_other_voters(&self) -> bool {
        self.had_other_voters.load(SeqCst)
    }

    fn copy(&self, metrics: &RaftMetrics<Cell>, length: Duration) {
        let term = metrics.current_term;
        let has_others = metrics
            .membership_config
            .voter_ids()
            .any(|id| id != metrics.id);
        let serves = has_others
            && metrics.state == ServerState::Leader
            && metrics
                .last_applied
                .is_some_and(|it| it.leader_id.term == term);
        let sent = metrics.last_quorum_acked.filter(|_| serves);
        let ends = sent.map(|at| at.into_inner().0 + length - self.begun);
        self.ends_us.store(ends.map_or(0, micros), SeqCst);
        self.term.store(term, SeqCst);
        self.had_other_voters.store(has_others, SeqCst);
    }
}

/// Keeps `lease` up to date until consensus stops or fails, and then withdraws it.
pub(crate) async fn publish_lease(
    lease: Arc<Lease>,
    length: Duration,
    mut metrics: WatchReceiverOf<Cell, RaftMetrics<Cell>>,
    stopping: CancellationToken,
) {
    let publishing = async {
        loop {
            lease.copy(&metrics.borrow_watched(), length);
            sleep(PUBLISH_PAUSE).await;
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    stopping.run_until_cancelled(publishing).await;
    lease.withdraw(Term(u64::MAX));
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
