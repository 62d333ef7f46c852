//! Changes the members of the cell, one change at a time, each through the log.
//!
//! A node first joins as a learner, which gets the log and has no vote. If every majority of the new voters overlaps every
//! majority of the old ones, one entry makes the change. Otherwise it takes joint consensus: meanwhile a majority of each
//! must agree. If the leader is lost half way, the next leader finishes the change ([`finish_changes`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::{ChangeMembers, ServerState};
use tidemark_protocol::NodeId;
use tokio::time::{sleep, timeout};

use super::MembershipError;
use super::transfer::HOLD_MAX;
use crate::consensus::{DynInner, SharedInner};
use crate::types::{Cell, LogId, Membership};
use crate::{Consensus, Member};

/// Pause before retrying a membership change that was refused because the lease was stale.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Consensus {
    /// Adds a node as a learner. Does nothing if the cell has this member already.
    ///
    /// The caller must ensure that the id was never another node's: the membership keeps no record of nodes that have left.
    pub async fn add_learner(
        &self,
        node: NodeId,
        member: Member,
        within: Duration,
    ) -> Result<(), MembershipError> {
        let check = |membership: &Membership| match membership.get_node(&node.0) {
            Some(known) if *known == member => Ok(None),
            Some(known) => Err(MembershipError::OtherMember {
                node,
                known: known.clone(),
            }),
            None => {
                let add = BTreeMap::from([(node.0, member.clone())]);
                Ok(Some(ChangeMembers::AddNodes(add)))
            }
        };
        self.change(check, within).await
    }

    /// Promotes the learners `add` to voters and removes the nodes `remove`, in one step. Does nothing if that is so
    /// already.
    ///
    /// If the leader is to be removed, it transfers the leadership and returns its successor, where the caller can retry. A removed
    /// leader would never learn the outcome of its last proposals.
    pub async fn change_voters(
        &self,
        add: BTreeSet<NodeId>,
        remove: BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<(), MembershipError> {
        let leads = self.inner.metrics().state == ServerState::Leader;
        if leads && remove.contains(&self.inner.node) {
            let successor = self.transfer_excluding(None, &remove, within).await?;
            let leader = Some(successor);
            return Err(MembershipError::NotLeader { leader });
        }
        self.change(|now| plan_voter_change(now, &add, &remove), within)
            .await
    }

    /// Makes the change that `decide` finds necessary, given the membership in effect.
    async fn change(
        &self,
        decide: impl Fn(&Membership) -> Result<Option<ChangeMembers<u64, Member>>, MembershipError>,
        within: Duration,
    ) -> Result<(), MembershipError> {
        let Ok(_changing) = self.inner.changing.try_lock() else {
            return Err(MembershipError::UnderWay);
        };
        let change = async {
            loop {
                let (at, membership, settled) = self.effective().await?;
                if self.inner.metrics().state != ServerState::Leader {
                    return Err(self.not_leader());
                }
                if !settled {
                    return Err(MembershipError::UnderWay);
                }
                let Some(change) = decide(&membership)? else {
                    return Ok(());
                };
                tracing::info!(?change, "the cell changes");
                let changed = self.inner.raft.change_membership(change, false).await;
                let Err(error) = changed else { return Ok(()) };
                if self.effective().await?.0 != at {
                    return Err(MembershipError::Unknown);
                }
                if let Some(error) = self.refusal(error) {
                    return Err(error);
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let late = MembershipError::NoQuorum { waited: within };
        timeout(within, change).await.unwrap_or(Err(late))
    }

    /// Translates openraft's refusal of a change. `None` means that the change may be tried again soon.
    fn refusal(&self, error: RaftError<Cell, ClientWriteError<Cell>>) -> Option<MembershipError> {
        let error = match error {
            RaftError::APIError(error) => error,
            RaftError::Fatal(_) => return Some(MembershipError::Stopped),
        };
        Some(match error {
            ClientWriteError::ForwardToLeader(forward) => match forward.reason {
                ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => self.not_leader(),
                // The lease is stale right after an election.
                ForwardReason::LeaseExpired => return None,
            },
            ClientWriteError::LogEntryDiscarded(_) => MembershipError::Unknown,
            ClientWriteError::ChangeMembershipError(error) => match error {
                ChangeMembershipError::InProgress(_) => MembershipError::UnderWay,
                ChangeMembershipError::EmptyMembership(_) => MembershipError::NobodyElse,
                ChangeMembershipError::LearnerNotFound(error) => MembershipError::UnknownNode {
                    node: NodeId(error.node_id),
                },
                // The first entry of the term is about to be committed.
                ChangeMembershipError::UncommittedLeaderLog(_) => return None,
                // These refuse whole memberships and custom quorums, which this crate does not propose.
                ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::UnprovenReadWriteIntersection(_)
                | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
                | ChangeMembershipError::UserDefined(_)
                | ChangeMembershipError::NodeMetadataChanged(_) => MembershipError::UnderWay,
            },
            ClientWriteError::PreconditionFailed(_) => MembershipError::UnderWay,
        })
    }

    /// Returns the entry that set the effective membership, that membership, and whether no change is under way.
    async fn effective(&self) -> Result<(Option<LogId>, Membership, bool), MembershipError> {
        let read = |state: &openraft::RaftState<Cell>| {
            let effective = state.membership_state.effective();
            let membership = effective.membership().clone();
            let settled = membership.get_joint_config().len() == 1
                && effective.log_id() == state.membership_state.committed().log_id();
            (*effective.log_id(), membership, settled)
        };
        let read = self.inner.inspect_state(read).await;
        read.map_err(|_stopped| MembershipError::Stopped)
    }
}

/// Returns the membership change that promotes `add` to voters and removes `remove`, or `None` if nothing would change.
fn plan_voter_change(
    now: &Membership,
    add: &BTreeSet<NodeId>,
    remove: &BTreeSet<NodeId>,
) -> Result<Option<ChangeMembers<u64, Member>>, MembershipError> {
    let voters: BTreeSet<u64> = now.voter_ids().collect();
    if let Some(unknown) = add.iter().find(|id| now.get_node(&id.0).is_none()) {
        return Err(MembershipError::UnknownNode { node: *unknown });
    }
    let ids = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.0).collect::<BTreeSet<_>>();
    let promoted: BTreeSet<_> = ids(add).difference(&voters).copied().collect();
    let (leaving, forgotten): (BTreeSet<_>, BTreeSet<_>) = ids(remove)
        .into_iter()
        .filter(|id| now.get_node(id).is_some())
        .partition(|id| voters.contains(id));
    if voters.union(&promoted).all(|id| leaving.contains(id)) {
        return Err(MembershipError::NobodyElse);
    }
    let mut changes = Vec::new();
    if !promoted.is_empty() {
        changes.push(ChangeMembers::AddVoterIds(promoted));
    }
    if !leaving.is_empty() {
        changes.push(ChangeMembers::RemoveVoters(leaving));
    }
    if !forgotten.is_empty() {
        changes.push(ChangeMembers::RemoveNodes(forgotten));
    }
    Ok((!changes.is_empty()).then_some(ChangeMembers::Batch(changes)))
}

/// Whenever this node leads, finishes a change that an earlier leader or a caller's deadline left half way. Returns
/// when consensus stops.
pub(crate) async fn finish_changes(consensus: Weak<DynInner>, mut server: ServerReceiver) {
    loop {
        if is_joint_leader(&server.borrow_watched()) {
            let Some(inner) = consensus.upgrade().map(SharedInner) else {
                return;
            };
            Consensus { inner }.finish_change().await;
            sleep(RETRY_DELAY).await;
        } else if server.changed().await.is_err() {
            return;
        }
    }
}

/// A watch on the leadership and the membership.
type ServerReceiver = openraft::alias::WatchReceiverOf<Cell, RaftServerMetrics<Cell>>;

/// Whether this node leads and the committed membership is a joint one.
fn is_joint_leader(server: &RaftServerMetrics<Cell>) -> bool {
    let membership = &server.membership_config;
    server.state == ServerState::Leader
        && membership.membership().get_joint_config().len() > 1
        && *membership == server.committed_membership_config
}

impl Consensus {
    async fn finish_change(&self) {
        let _changing = self.inner.changing.lock().await;
        let server = self.inner.server.borrow_watched().clone();
        if !is_joint_leader(&server) {
            return;
        }
        let configs = server.membership_config.membership().get_joint_config();
        let stays = configs
            .last()
            .is_some_and(|v| v.contains(&self.inner.node.0));
        if !stays {
            // A leader that is being removed transfers the leadership first. See `change_voters`.
            let nobody = BTreeSet::new();
            let handed_over = self.transfer_locked(None, &nobody, HOLD_MAX);
            match timeout(HOLD_MAX, handed_over).await {
                Ok(Ok(_leader)) => {}
                // `finish_changes` tries again soon.
                Ok(Err(error)) => tracing::warn!(%error, "cannot hand over before it leaves"),
                Err(late) => tracing::warn!(%late, "cannot hand over before it leaves"),
            }
            return;
        }
        let nobody = ChangeMembers::AddVoterIds(BTreeSet::new());
        match self.inner.raft.change_membership(nobody, false).await {
            Ok(_) => tracing::info!("a change of the cell that was half way is done"),
            Err(error) => tracing::warn!(%error, "a change of the cell is half way"),
        }
    }
}
