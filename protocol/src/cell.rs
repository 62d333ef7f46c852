//! The status of a cell (one Raft group), and the requests to join it, leave it and transfer its leadership.
//!
//! All are JSON under `/tidemark/v1/cell`, and need the cluster secret. If a request needs the leader, a follower responds with 503
//! and names the leader in the `tidemark-leader` header.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::clock::ClockReading;
use crate::id::{Incarnation, NodeId, Region, Term};

/// The endpoint at which a member reports its identity and its view of the cell.
pub const CELL_PATH: &str = "/tidemark/v1/cell";
/// The endpoint for a node's request to become a voter.
pub const JOIN_PATH: &str = "/tidemark/v1/cell/join";
/// The endpoint for removing a member.
pub const REMOVE_PATH: &str = "/tidemark/v1/cell/remove";
/// The endpoint for transferring leadership.
pub const TRANSFER_PATH: &str = "/tidemark/v1/cell/transfer";

/// The longest round trip between voters that the heartbeat and election timeouts are designed for, in milliseconds.
pub const ROUND_TRIP_MS_MAX: u64 = 80;

/// One node's view of its cell's Raft state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellStatus {
    /// Newest term known.
    pub term: Term,
    /// The leader of `term`, if known.
    pub leader: Option<NodeId>,
    /// All voters and learners, ordered by id.
    pub members: Vec<CellMember>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// Last entry known to be committed.
    pub committed: Option<u64>,
    /// Last entry applied here.
    pub applied: Option<u64>,
    /// The size of the Raft log on disk.
    pub log_bytes: u64,
    /// The recently measured round-trip times between members.
    #[serde(default)]
    pub round_trips: Vec<RoundTrip>,
}

/// The round-trip time between two members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoundTrip {
    /// The member that measured.
    pub from: NodeId,
    /// The member that answered.
    pub to: NodeId,
    /// The shortest of the last few round trips, in milliseconds.
    pub ms: u64,
}

/// A member of the cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellMember {
    /// The node.
    pub node: NodeId,
    /// The random identity of the node's data directory. A node with the same id but another incarnation is not this member.
    pub incarnation: Incarnation,
    /// The base URL at which other members reach this one.
    pub url: String,
    /// Whether the member votes. Otherwise it is a learner that is joining.
    pub voter: bool,
    /// The index of the last entry that the member is known to have. Only the leader reports it.
    pub matched: Option<u64>,
    /// The number of log entries that the member lacks. In a [`CellStatus`], those that it has not applied count too. Only the
    /// leader reports it.
    pub behind: Option<u64>,
    /// Milliseconds since the member last responded. Only the leader reports it.
    pub silent_ms: Option<u64>,
    /// The member's region, if known.
    #[serde(default)]
    pub region: Option<Region>,
    /// The member's preferred region for the leader, if configured.
    #[serde(default)]
    pub lead_in: Option<Region>,
    /// The jurisdictions (data residency rules) of the cell's databases that this member's region violates.
    #[serde(default)]
    pub outside: Vec<String>,
}

/// One of the cell's initial voters, as the configuration lists it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct CellVoter {
    /// The node.
    pub node: NodeId,
    /// Its base URL.
    pub url: String,
}

/// A node's description of itself, for peers that bootstrap, join or look for its cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellIntroduction {
    /// The node that answers.
    pub node: NodeId,
    /// The random identity of the node's data directory.
    pub incarnation: Incarnation,
    /// The initial voters in the node's configuration, ordered by id.
    pub voters: Vec<CellVoter>,
    /// Whether the node's Raft log is initialized, so that it is or was part of a cell.
    pub initialized: bool,
    /// The newest term that the node has seen.
    pub term: Term,
    /// Whether the node is the leader of `term`.
    pub leading: bool,
    /// The leader's base URL, if known.
    pub leader_url: Option<String>,
    /// The node's view of the membership.
    pub members: Vec<CellMember>,
    /// The node's region information. Versions 0.1.0 omit it.
    #[serde(default)]
    pub location: Option<CellLocation>,
    /// Whether the node makes backups. Versions before 0.3.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
    /// Whether the node's version supports clusters of several cells.
    #[serde(default)]
    pub knows_cells: bool,
    /// Whether the node, if elected, would wait for the read leases of earlier leaders.
    #[serde(default)]
    pub honours_leases: bool,
    /// The node's free disk space. Versions before 0.3.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<VoterFreeSpace>,
    /// The node's clock readings. Versions before 0.4.0 omit them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockReading>,
    /// The index of the last entry that the node has applied, or 0. Versions before 0.6.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// The node's trouble with its links, if it has any. Versions before 0.4.0 omit it.
    #[serde(default, skip_serializing_if = "LinkReport::is_empty")]
    pub links: LinkReport,
}

/// What a member reports about its links to the other members.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LinkReport {
    /// The links on which the member's last probe got no answer.
    pub failing: Vec<FailingLink>,
    /// Whether the member has lately resigned as the leader because of broken links.
    pub resigned: bool,
}

impl LinkReport {
    fn is_empty(&self) -> bool {
        self.failing.is_empty() && !self.resigned
    }
}

/// A link on which one member's probes of another get no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailingLink {
    /// The member that probes.
    pub from: NodeId,
    /// The member that is not reached.
    pub to: NodeId,
    /// For how long all probes have failed, in milliseconds.
    pub ms: u64,
}

/// A voter's free disk space for writes, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VoterFreeSpace {
    /// For writes that make a database larger.
    pub for_growth: u64,
    /// For other writes.
    pub for_changes: u64,
}

/// The region information that a member reports to the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellLocation {
    /// The member's region.
    pub region: Region,
    /// The member's preferred region for the leader, if configured.
    pub lead_in: Option<Region>,
    /// The round-trip times that the member has measured.
    pub round_trips: Vec<RoundTrip>,
    /// All members' regions, as recorded in this member's catalogue.
    pub recorded: BTreeMap<Incarnation, Region>,
    /// The jurisdictions of the databases in this member's catalogue.
    pub jurisdictions: BTreeSet<String>,
}

/// A node's request to become a voter. The node repeats it until it is one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The node.
    pub node: NodeId,
    /// The random identity of the node's data directory.
    pub incarnation: Incarnation,
    /// The base URL at which other members reach the node.
    pub url: String,
    /// The voter that the node replaces, if any.
    pub replace: Option<NodeId>,
    /// The node's region. Versions 0.1.0 omit it.
    #[serde(default)]
    pub region: Option<Region>,
    /// Whether the node's version supports clusters of several cells.
    #[serde(default)]
    pub knows_cells: bool,
}

/// The progress of a joining node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinState {
    /// The node receives the Raft log, but is not a voter yet.
    Learner,
    /// The node is a voter.
    Voter,
}

/// The leader's answer to a [`JoinRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The joining node's progress.
    pub state: JoinState,
    /// The number of log entries that the node lacks. `None` until it is known to have received any.
    pub behind: Option<u64>,
}

/// An operator's request to remove a node from the cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoveRequest {
    /// The node.
    pub node: NodeId,
    /// Remove the node even if the remaining voters would have no live majority.
    #[serde(default)]
    pub force: bool,
}

/// The cell's members after a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoveAnswer {
    /// The remaining members, ordered by id.
    pub members: Vec<CellMember>,
}

/// An operator's request to transfer leadership.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TransferRequest {
    /// The voter that should lead. `None`: the most up-to-date one.
    #[serde(default)]
    pub to: Option<NodeId>,
}

/// The response to a leadership transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransferAnswer {
    /// The new leader.
    pub leader: NodeId,
}

/// The error response to a membership request: a code for programs and a message for people.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct CellRefusal {
    /// The kind of error, which determines what the caller can do.
    pub code: CellRefusalCode,
    /// A description of the error for people.
    pub message: String,
}

/// The kinds of errors of membership requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CellRefusalCode {
    /// The request cannot be read. Fix it.
    BadRequest,
    /// The cluster secret is missing or wrong.
    Unauthenticated,
    /// This node does not lead; `tidemark-leader` says who does, if that is known.
    NotLeader,
    /// The node id is or was used with another data directory. Choose a new id.
    IdUsed,
    /// The cell has as many voters as it may have. Replace or remove one.
    Full,
    /// No such member.
    NoMember,
    /// The node to remove is the only voter.
    LastVoter,
    /// The remaining voters would have no live majority. `force` overrides this.
    NoQuorum,
    /// Another membership change is in progress. Retry later.
    Changing,
    /// The request timed out, but may still take effect. Retry.
    TimedOut,
    /// A fault of the server.
    Internal,
}

impl CellRefusalCode {
    /// The HTTP status.
    pub const fn status(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Unauthenticated => 401,
            Self::NoMember => 404,
            Self::IdUsed | Self::Full | Self::LastVoter | Self::NoQuorum => 409,
            Self::Internal => 500,
            Self::NotLeader | Self::Changing | Self::TimedOut => 503,
        }
    }

    /// Whether retrying the same request can succeed.
    pub const fn retryable(self) -> bool {
        matches!(
            self,
            Self::NotLeader | Self::Changing | Self::TimedOut | Self::Internal
        )
    }
}

impl CellRefusal {
    /// A refusal of this kind.
    pub fn new(code: CellRefusalCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }
}
