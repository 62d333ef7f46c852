//! Tracks which node leads this voter's cell: itself, another node, or none.

mod quorum_contact;

use std::sync::Arc;
use std::time::Duration;

use tidemark_cells::ReplacementCheck;
use tidemark_consensus::{Consensus, LeaderInfo};
use tidemark_protocol::{Failure, NodeId, Term, Why};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::quorum_contact::QuorumContact;
pub(crate) use self::quorum_contact::timeouts_factor;
use crate::config::PrimaryConfig;
use crate::failures::not_leading;

/// The retry delay suggested to clients while no majority can be reached.
pub(crate) const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct LeaderTracker {
    pub(crate) config: Arc<PrimaryConfig>,
    pub(crate) consensus: Consensus,
    /// The term in which this node serves: it leads, and has applied all that earlier leaders committed.
    pub(crate) serving: watch::Sender<Option<Term>>,
    pub(crate) contact: QuorumContact,
    /// The check that no recovered cell has replaced this one. With several cells, a leader serves only after it passes.
    pub(crate) check: Arc<ReplacementCheck>,
    /// The leader, if its heartbeats arrive although this node's link to it is broken.
    pub(crate) unreachable: parking_lot::Mutex<Option<NodeId>>,
    stop: CancellationToken,
}

impl LeaderTracker {
    pub(crate) fn new(
        config: Arc<PrimaryConfig>,
        consensus: Consensus,
        stop: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            config,
            consensus,
            serving: watch::Sender::new(None),
            contact: QuorumContact::new(),
            check: Arc::default(),
            unreachable: parking_lot::Mutex::default(),
            stop,
        })
    }

    /// The term in which this node serves.
    pub(crate) fn term(&self) -> Option<Term> {
        *self.serving.borrow()
    }

    pub(crate) fn serves(&self) -> bool {
        self.term().is_some()
    }

    /// Whether this node serves, and has heard from a majority so recently that it cannot have been replaced.
    pub(crate) fn serves_with_quorum(&self) -> bool {
        let term = self.term();
        term.is_some() && self.contact.is_fresh() && self.check.has_passed(term)
    }

    /// Waits until the leader of `term` has checked that its cell was not replaced. Fails if the term ends first.
    pub(crate) async fn wait_replacement_check(&self, term: Term) -> bool {
        let mut serving = self.serving.subscribe();
        tokio::select! {
            biased;
            passes = self.check.passes(Some(term)) => passes,
            _ = serving.wait_for(|serving| *serving != Some(term)) => false,
        }
    }

    /// Returns the leader with its advertised address, if it is another node.
    pub(crate) fn other_leader(&self) -> Option<LeaderInfo> {
        // A leader that has been silent for longer than an election takes no longer counts.
        if self.serves() || self.contact.election_wait().is_zero() {
            return None;
        }
        let leader = self.consensus.leadership().borrow().leader.clone()?;
        (leader.node != self.config.node).then_some(leader)
    }

    /// The URL under which this node reaches the leader, if that is another node.
    pub(crate) fn upstream(&self) -> Option<String> {
        let leader = self.other_leader()?;
        let via = self.config.via.get(&leader.node);
        // The address may be empty: a joining voter gets the leader's messages before the membership that has its address.
        Some(via.cloned().unwrap_or(leader.address)).filter(|url| !url.is_empty())
    }

    /// Returns the reason to forward a request that needs the leader, or fails if there is no leader to forward to.
    pub(crate) fn forward(&self) -> Result<Why, Failure> {
        let leader = self.other_leader().ok_or_else(|| self.no_leader())?;
        self.check_link_to(&leader).map(|()| Why::NotLeading)
    }

    /// Fails if the link to the leader is broken. A write that was forwarded over it would hang, and then end as unknown.
    pub(crate) fn check_link_to(&self, leader: &LeaderInfo) -> Result<(), Failure> {
        if *self.unreachable.lock() != Some(leader.node) {
            return Ok(());
        }
        let text = "this voter cannot connect to its leader, so it cannot forward requests: use another node";
        Err(Failure::unavailable(text).retry_after(OUTAGE_RETRY_DELAY))
    }

    /// The failure of a request that needs a leader: an election is running, or none can succeed.
    pub(crate) fn no_leader(&self) -> Failure {
        if let Some(failure) = self.check.failure() {
            return failure;
        }
        if !self.contact.election_wait().is_zero() {
            return not_leading();
        }
        let text = "the cell has no leader: a majority of its voters cannot be reached, or only this node is cut off";
        Failure::unavailable(text).retry_after(OUTAGE_RETRY_DELAY)
    }

    /// Waits until this node serves or knows the leader, but not beyond `limit` or the time that an election takes.
    pub(crate) async fn wait_for_leader(&self, limit: Duration) {
        let mut serving = self.serving.subscribe();
        let mut leadership = self.consensus.leadership();
        let led = async {
            loop {
                // Mark the value as seen first, so that every later change wakes this task.
                leadership.borrow_and_update();
                if serving.borrow_and_update().is_some() || self.other_leader().is_some() {
                    return;
                }
                tokio::select! {
                    Ok(()) = serving.changed() => {}
                    changed = leadership.changed() => if changed.is_err() { return },
                    () = self.stop.cancelled() => return,
                }
            }
        };
        // Ignore a timeout: the caller checks whether there is a leader.
        let _ = timeout(limit.min(self.contact.election_wait()), led).await;
    }
}
