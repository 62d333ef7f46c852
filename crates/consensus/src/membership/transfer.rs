//! Transfers the leadership to another voter.
//!
//! 1. The leader waits until the successor has nearly all entries.
//! 2. It holds new proposals back until the successor has all entries and all are committed.
//! 3. It tells the successor to start an election.
//!
//! So no proposal has an unknown outcome, and the cell lacks a leader for only one round of votes. After step 3 the old
//! leader neither proposes nor answers reads under its lease for the rest of its term, even if the transfer fails. The
//! others then miss its heartbeats and elect a leader, which may be the old one.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::{Instant as _, RaftMetrics, ServerState};
use tidemark_protocol::{NodeId, Term};
use tokio::time::timeout;

use super::MembershipError;
use crate::transfer_pause::HoldGuard;
use crate::types::{Cell, LogId};
use crate::{Consensus, LeaderInfo};

/// Entries that a successor may still lack when the leader begins to hold proposals back.
const SUCCESSOR_LAG_MAX: u64 = 512;
/// Longest time for which proposals are held back.
pub(super) const HOLD_MAX: Duration = Duration::from_secs(2);

impl Consensus {
    /// Transfers the leadership to `to`, or to the most advanced voter. Returns the next leader once this node knows
    /// it, which may be another voter if the transfer failed.
    ///
    /// Meanwhile new proposals are refused with [`crate::Refusal::Lease`], and those in flight are awaited.
    pub async fn transfer(
        &self,
        to: Option<NodeId>,
        within: Duration,
    ) -> Result<LeaderInfo, MembershipError> {
        self.transfer_excluding(to, &BTreeSet::new(), within).await
    }

    pub(super) async fn transfer_excluding(
        &self,
        to: Option<NodeId>,
        not_to: &BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<LeaderInfo, MembershipError> {
        let give_up = MembershipError::NoQuorum { waited: within };
        let handed_over = timeout(within, async {
            let _changing = self.inner.changing.lock().await;
            self.transfer_locked(to, not_to, within).await
        });
        handed_over.await.unwrap_or(Err(give_up))
    }

    /// Transfers the leadership. The caller holds the lock `changing`.
    pub(super) async fn transfer_locked(
        &self,
        to: Option<NodeId>,
        not_to: &BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<LeaderInfo, MembershipError> {
        let metrics = self.inner.metrics();
        if metrics.state != ServerState::Leader {
            return Err(self.not_leader());
        }
        let term = Term(metrics.current_term);
        let to = self.choose_successor(&metrics, to, not_to)?;
        if self.wait_for_low_lag(term, to).await?
            && let Some(_held) = self
                .hold_until_caught_up(term, to, within.min(HOLD_MAX))
                .await?
        {
            tracing::info!(%term, to = %NodeId(to), "handing the leadership over");
            let told = self.inner.raft.trigger().transfer_leader(to).await;
            told.map_err(|_stopped| MembershipError::Stopped)?;
            return self.wait_for_new_leader(term).await;
        }
        self.wait_for_new_leader(term).await
    }

    /// Chooses the successor: `to`, or the most advanced of the voters that have responded recently.
    fn choose_successor(
        &self,
        metrics: &RaftMetrics<Cell>,
        to: Option<NodeId>,
        not_to: &BTreeSet<NodeId>,
    ) -> Result<u64, MembershipError> {
        let configs = metrics.membership_config.membership().get_joint_config();
        let voters = configs.last().cloned().unwrap_or_default();
        if let Some(node) = to {
            return match voters.contains(&node.0) {
                true if node == self.inner.node => Err(MembershipError::NobodyElse),
                true => Ok(node.0),
                false => Err(MembershipError::UnknownNode { node }),
            };
        }
        let matched = |id: &u64| *metrics.replication.as_ref()?.get(id)?;
        let last_ack = |id: &u64| {
            let last_ack = (*metrics.heartbeat.as_ref()?.get(id)?)?;
            Some(last_ack.into_inner().elapsed() <= self.inner.lease)
        };
        let others = voters
            .into_iter()
            .filter(|id| *id != self.inner.node.0 && !not_to.contains(&NodeId(*id)));
        others
            .max_by_key(|id| (last_ack(id), matched(id)))
            .ok_or(MembershipError::NobodyElse)
    }

    /// Waits until `to` lacks few entries. Returns false if this node has lost the leadership meanwhile.
    async fn wait_for_low_lag(&self, term: Term, to: u64) -> Result<bool, MembershipError> {
        self.wait_while_leading(term, |metrics| {
            let lag = metrics.last_log_index.unwrap_or(0);
            lag.saturating_sub(matched_by(metrics, to)) <= SUCCESSOR_LAG_MAX
        })
        .await
    }

    /// Holds proposals back until `to` has every entry, and all are committed and applied here. Returns `None` if this
    /// node has lost the leadership meanwhile.
    async fn hold_until_caught_up(
        &self,
        term: Term,
        to: u64,
        within: Duration,
    ) -> Result<Option<HoldGuard<'_>>, MembershipError> {
        let held = self.inner.hold.begin(term);
        let equal = self.wait_while_leading(term, |metrics| {
            let last = metrics.last_log_index.unwrap_or(0);
            let applied = metrics.last_applied.map_or(0, |log_id| log_id.index);
            matched_by(metrics, to) == last && applied == last && self.inner.rounds.is_idle()
        });
        let late = MembershipError::NoQuorum { waited: within };
        let equal = timeout(within, equal).await.unwrap_or(Err(late))?;
        Ok(equal.then_some(held))
    }

    /// Waits for `reached`. Returns false if this node no longer leads `term`.
    async fn wait_while_leading(
        &self,
        term: Term,
        reached: impl Fn(&RaftMetrics<Cell>) -> bool,
    ) -> Result<bool, MembershipError> {
        let leads = |metrics: &RaftMetrics<Cell>| {
            metrics.state == ServerState::Leader && metrics.current_term == term.0
        };
        let waited = self.inner.wait_for(|m| !leads(m) || reached(m)).await;
        waited.map_err(|_stopped| MembershipError::Stopped)?;
        Ok(leads(&self.inner.metrics()))
    }

    /// Waits until another node leads a later term.
    async fn wait_for_new_leader(&self, term: Term) -> Result<LeaderInfo, MembershipError> {
        let mut leadership = self.leadership();
        let node = self.inner.node;
        let led = leadership.wait_for(|now| {
            let another = now.leader.as_ref().is_some_and(|l| l.node != node);
            now.term > term && another
        });
        let led = led.await.map_err(|_closed| MembershipError::Stopped)?;
        Ok(led.leader.clone().expect("waited for it"))
    }
}

fn matched_by(metrics: &RaftMetrics<Cell>, id: u64) -> u64 {
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&id));
    matched
        .copied()
        .flatten()
        .map_or(0, |log_id: LogId| log_id.index)
}
