//! A leader that makes no progress resigns.
//!
//! Unlike a transfer, a resignation waits for no other voter. It is final for its term:
//!
//! 1. The node refuses proposals, and its [`crate::Leadership`] no longer names it. Neither needs openraft's core, which may be
//!    waiting for the disk.
//! 2. The core stops its heartbeats and its reads, and then releases the followers from its lease.
//!
//! Entries in the log stay there, and may still be committed. The node leads again only by winning a later term.

use std::sync::Weak;

use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tidemark_protocol::Term;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::consensus::{DynInner, Inner, SharedInner};
use crate::{Consensus, sabotage};

const CHECKS_PER_LEASE: u32 = 2;
/// A leader resigns once this many more checks have found its lease lapsed than valid. That also covers a majority that answers, but
/// mostly too late. Checks are counted instead of time, so that a pause of this process does not count.
const LAPSES_MAX: u32 = 3 * CHECKS_PER_LEASE;
/// After this many checks in which entries waited and none was committed, one lapse is enough. A slow disk alone causes no lapse, and
/// a brief stall of the process does not stop commits for so long. A congested link does both.
const STUCK_CHECKS_MAX: u32 = 5 * CHECKS_PER_LEASE;
/// For this many leases, a node that has resigned leaves the elections to the others. It then stands again, because it may be the
/// only voter that can win. If another leads by then, the pre-vote fails.
const ABSTENTION_LEASES: u32 = 8;

/// This node's resignations.
#[derive(Debug, Default)]
pub(crate) struct Resignations {
    /// The last term that this node has given up.
    pub(crate) ended: watch::Sender<Option<Term>>,
    pub(crate) count: Counter,
    /// The time until which this node starts no election.
    abstains_until: Mutex<Option<Instant>>,
}

impl Resignations {
    pub(crate) fn has_ended(&self, term: Term) -> bool {
        *self.ended.borrow() >= Some(term)
    }

    /// Gives `term` up. Returns false if it was given up before.
    fn end(&self, term: Term) -> bool {
        self.ended.send_if_modified(|ended| {
            let is_new = *ended < Some(term);
            if is_new {
                *ended = Some(term);
            }
            is_new
        })
    }
}

impl Consensus {
    /// Resigns if this node leads `term`, and leaves the next elections to the other voters. `reason` is for the log.
    pub async fn resign(&self, term: Term, reason: &str) {
        let inner = &*self.inner;
        if self.led_term() != Some(term) {
            return;
        }
        {
            let mut until = inner.resignations.abstains_until.lock();
            *until = Some(Instant::now() + inner.lease * ABSTENTION_LEASES);
            inner.raft.runtime_config().elect(false);
        }
        inner.step_down(term, reason).await;
    }

    /// Returns the term in which this node leads other voters, even if it has not committed the first entry of that term yet.
    pub fn led_term(&self) -> Option<Term> {
        let metrics = self.inner.metrics();
        let term = Term(metrics.current_term);
        let is_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
        let leads = metrics.state == ServerState::Leader && !is_alone;
        (leads && !self.inner.resignations.has_ended(term)).then_some(term)
    }
}

impl Inner {
    async fn step_down(&self, term: Term, reason: &str) {
        self.read_lease.withdraw(term);
        if !self.resignations.end(term) {
            return;
        }
        tracing::warn!(%term, reason, "this leader resigns");
        self.resignations.count.inc();
        // openraft cannot resign, but a transfer to this node itself has that effect. It fails only if the core has stopped.
        let _ = self.raft.trigger().transfer_leader(self.node.0).await;
    }

    fn end_abstention_if_due(&self) {
        let mut until = self.resignations.abstains_until.lock();
        if until.take_if(|until| *until <= Instant::now()).is_some() {
            self.raft.runtime_config().elect(true);
        }
    }
}

/// What the checks of one term have found.
#[derive(Default)]
struct Checks {
    lapses: u32,
    stuck: u32,
    committed: Option<u64>,
}

#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    Leads,
    NoMajority,
    Congested,
}

impl Checks {
    fn add(&mut self, has_lease: bool, committed: Option<u64>, appended: Option<u64>) -> Verdict {
        let is_stuck = committed < appended && committed == self.committed;
        self.stuck = if is_stuck { self.stuck + 1 } else { 0 };
        self.committed = committed;
        if has_lease {
            self.lapses = self.lapses.saturating_sub(1);
            return Verdict::Leads;
        }
        self.lapses += 1;
        match (self.lapses, self.stuck) {
            (LAPSES_MAX.., _) => Verdict::NoMajority,
            (_, STUCK_CHECKS_MAX..) => Verdict::Congested,
            _ => Verdict::Leads,
        }
    }
}

/// Ends this node's term when it has lost its majority, and lets the node stand again after a resignation.
pub(crate) async fn watch_majority(consensus: Weak<DynInner>) {
    let mut checks = Checks::default();
    while let Some(inner) = consensus.upgrade().map(SharedInner) {
        let this = Consensus { inner };
        this.inner.end_abstention_if_due();
        match this.led_term() {
            // The core reports a newer term only once that is on disk, and the disk may hang.
            Some(term) if !this.inner.fence.holds(term) => _ = this.inner.resignations.end(term),
            Some(term) if !sabotage::ignores_lease() => {
                check_majority(&this, term, &mut checks).await
            }
            Some(_) | None => checks = Checks::default(),
        }
        let pause = this.inner.lease / CHECKS_PER_LEASE;
        drop(this);
        sleep(pause).await;
    }
}

async fn check_majority(leader: &Consensus, term: Term, checks: &mut Checks) {
    let (inner, metrics) = (&*leader.inner, leader.inner.metrics());
    let answered = metrics.last_quorum_acked;
    let has_lease = answered.is_some_and(|at| at.into_inner().elapsed() < inner.lease);
    let committed = metrics.cluster_committed.map(|it| it.index);
    match checks.add(has_lease, committed, metrics.last_log_index) {
        Verdict::Leads => {}
        // The node need not abstain: it cannot win before it reaches a majority again.
        Verdict::NoMajority => {
            inner
                .step_down(term, "no majority answers it in time")
                .await
        }
        Verdict::Congested => {
            leader
                .resign(term, "it commits nothing, and answers are late")
                .await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats `leases`, in which `-` is a lapse, until the leader resigns. Returns the number of that check, and its verdict.
    fn end_of(leases: &str, commits_per_check: u64) -> Option<(u64, Verdict)> {
        let mut checks = Checks::default();
        (1..100)
            .zip(leases.chars().cycle())
            .find_map(|(at, lease)| {
                let verdict = checks.add(lease == '+', Some(at * commits_per_check), Some(1000));
                (verdict != Verdict::Leads).then_some((at, verdict))
            })
    }

    #[test]
    fn brief_lapses_end_a_term_only_if_nothing_is_committed() {
        assert_eq!(end_of("++--", 1), None);
        assert_eq!(end_of("+", 0), None);
        assert_eq!(end_of("+++-", 0), Some((12, Verdict::Congested)));
        assert_eq!(end_of("++------", 0), Some((8, Verdict::NoMajority)));
        assert_eq!(end_of("+--", 1), Some((15, Verdict::NoMajority)));
    }
}
