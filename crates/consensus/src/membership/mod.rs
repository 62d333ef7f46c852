//! The members of the cell, how they change, and how the leadership is transferred.

pub(crate) mod change;
mod transfer;

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use tidemark_protocol::{Incarnation, NodeId};

use crate::types::{Cell, LogId};
use crate::{Consensus, LeaderInfo, LogIndex, Member};

/// The nodes of the cell, as this node's log has them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// A change is under way: it is not committed yet, or the cell is in joint consensus.
    pub changing: bool,
    /// The members, in the order of their ids.
    pub members: Vec<MemberStatus>,
}

/// One member of the cell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    pub node: NodeId,
    /// Base URL at which the other members reach this node.
    pub address: String,
    /// The incarnation that the node had when it was added.
    pub incarnation: Incarnation,
    /// Whether the node is a voter, in either half of a joint configuration. If not, it is a learner.
    pub voter: bool,
    /// The last entry that the node is known to have. Set only on the leader.
    pub matched: Option<LogIndex>,
    /// The time since the node's last response. Set only on the leader, for other nodes that have responded.
    pub silent: Option<Duration>,
}

/// The reason why a membership change or leadership transfer failed, or has an unknown outcome.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MembershipError {
    /// Nothing was done: this node does not lead.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<LeaderInfo>,
    },
    /// Nothing was done: another change has to end first.
    #[error("another change of the cell is under way")]
    UnderWay,
    /// Nothing was done: the node is not in the cell, or is a learner where a voter is needed.
    #[error("node {node} is not in the cell, or has no vote where one is needed")]
    UnknownNode { node: NodeId },
    /// Nothing was done: the cell has this id with another address or incarnation.
    #[error("node {node} is known at '{}' as incarnation {}", known.address, known.incarnation)]
    OtherMember {
        node: NodeId,
        /// The member that has this id.
        known: Member,
    },
    /// Nothing was done: no voter would be left, or no other voter could lead.
    #[error("no other voter")]
    NobodyElse,
    /// The deadline has passed. The change may still happen.
    #[error("no quorum agreed within {waited:?}")]
    NoQuorum { waited: Duration },
    /// The leadership was lost meanwhile. The change may be done, half done and finished by the next leader,
    /// or undone.
    #[error("the leadership was lost meanwhile; the outcome is not known")]
    Unknown,
    /// Consensus has stopped on this node.
    #[error("consensus has stopped")]
    Stopped,
}

impl Consensus {
    /// Whether the cell has other voters. It stays true for a moment after the last of them has left.
    pub fn has_other_voters(&self) -> bool {
        // A late "no" would let a read skip the lease. So a sole voter takes the lock: it cannot be deposed for late heartbeats.
        if self.inner.read_lease.had_other_voters() {
            return true;
        }
        let server = self.inner.server.borrow_watched();
        // Avoid `voter_ids`, which allocates: every read calls this function.
        let configs = server.membership_config.membership().get_joint_config();
        configs.iter().flatten().any(|id| *id != server.id)
    }

    /// Returns the members of the cell. A node that does not lead may be behind.
    pub fn members(&self) -> Members {
        let metrics = self.inner.metrics();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let matched = |id: &u64| *metrics.replication.as_ref()?.get(id)?;
        let last_ack = |id: &u64| *metrics.heartbeat.as_ref()?.get(id)?;
        let status = |(id, member): (&u64, &Member)| {
            let Member {
                address,
                incarnation,
            } = member.clone();
            MemberStatus {
                node: NodeId(*id),
                address,
                incarnation,
                voter: voters.contains(id),
                matched: matched(id).map(|log_id: LogId| LogIndex(log_id.index)),
                silent: last_ack(id).map(|last_ack| last_ack.into_inner().elapsed()),
            }
        };
        Members {
            changing: is_changing(&metrics),
            members: membership.nodes().map(status).collect(),
        }
    }

    fn not_leader(&self) -> MembershipError {
        let leader = self.inner.leadership.borrow().leader.clone();
        // A node that has just lost the leadership must not send callers to itself.
        let leader = leader.filter(|leader| leader.node != self.inner.node);
        MembershipError::NotLeader { leader }
    }
}

fn is_changing(metrics: &RaftMetrics<Cell>) -> bool {
    let effective = &metrics.membership_config;
    effective.membership().get_joint_config().len() > 1
        || *effective != metrics.committed_membership_config
}
