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

use openraft::ServerState;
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

/// Ends this node's term when it has lost its majority, and lets the node stand again after a resignation.
pub(crate) async fn watch_majority(consensus: Weak<DynInner>) {
    let mut lapses = 0_u32;
    while let Some(inner) = consensus.upgrade().map(SharedInner) {
        let this = Consensus { inner };
        this.inner.end_abstention_if_due();
        if let Some(term) = this.led_term() {
            let answered_ago = this.quorum_seen_ago().await;
            lapses = match answered_ago.is_some_and(|ago| ago < this.inner.lease) {
                true => lapses.saturating_sub(1),
                false => lapses + 1,
            };
            if !this.inner.fence.holds(term) {
                // The core reports a newer term only once that is on disk, and the disk may hang.
                this.inner.resignations.end(term);
            } else if lapses >= LAPSES_MAX && !sabotage::ignores_lease() {
                // The node need not abstain: it cannot win before it reaches a majority again.
                this.inner
                    .step_down(term, "no majority answers it in time")
                    .await;
            }
        } else {
            lapses = 0;
        }
        let pause = this.inner.lease / CHECKS_PER_LEASE;
        drop(this);
        sleep(pause).await;
    }
}
