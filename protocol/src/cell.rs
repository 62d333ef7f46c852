//! The status of a cell, and the requests to join it, leave it and transfer its leadership.
//!
//! All are JSON under `/tidemark/v1/cell`, and need the cluster secret. A follower refuses the leader's requests with 503 and
//! the header `tidemark-leader`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::clock::ClockReading;
use crate::id::{Incarnation, NodeId, Region, Term};

/// Where a node of the cell tells of itself.
pub const CELL_PATH: &str = "/tidemark/v1/cell";
/// Where a node asks to become a voter.
pub const JOIN_PATH: &str = "/tidemark/v1/cell/join";
/// Where an operator has a node leave.
pub const REMOVE_PATH: &str = "/tidemark/v1/cell/remove";
/// Where an operator has the leader hand over.
pub const TRANSFER_PATH: &str = "/tidemark/v1/cell/transfer";

/// Longest round trip between two voters for which the times of heartbeats and elections are made, in milliseconds.
pub const ROUND_TRIP_MS_MAX: u64 = 80;

/// The cell as one of its nodes sees it. Log positions are indices; they count entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellStatus {
    /// Newest term known.
    pub term: Term,
    /// Who leads it, if known.
    pub leader: Option<NodeId>,
    /// Everybody who votes or is about to, by id.
    pub members: Vec<CellMember>,
    /// Whether a change of the voters is on its way.
    pub changing: bool,
    /// Last entry known to be committed.
    pub committed: Option<u64>,
    /// Last entry applied here.
    pub applied: Option<u64>,
    /// Size of the log on disk.
    pub log_bytes: u64,
    /// Round trips between the members, as far as they were measured lately.
    #[serde(default)]
    pub round_trips: Vec<RoundTrip>,
}

/// How long one member waits for an answer of another one.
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
    /// The life of its data directory: another one under the same id is not this member.
    pub incarnation: Incarnation,
    /// Base URL under which the others reach it.
    pub url: String,
    /// Whether it votes. Otherwise it is joining.
    pub voter: bool,
    /// Last entry it is known to have. Only the leader knows.
    pub matched: Option<u64>,
    /// Entries that it lacks. Only the leader knows.
    pub behind: Option<u64>,
    /// Milliseconds since it last answered. Only the leader knows.
    pub silent_ms: Option<u64>,
    /// Its region, if that is known.
    #[serde(default)]
    pub region: Option<Region>,
    /// The region in which it wants the leader, if it names one.
    #[serde(default)]
    pub lead_in: Option<Region>,
    /// Jurisdictions that databases of the cell have, and in which its region does not lie.
    #[serde(default)]
    pub outside: Vec<String>,
}

/// A first voter, as the configuration lists it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct CellVoter {
    /// The node.
    pub node: NodeId,
    /// Its base URL.
    pub url: String,
}

/// What a node tells another that begins, joins or looks for its cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellIntroduction {
    /// The node that answers.
    pub node: NodeId,
    /// The life of its data directory.
    pub incarnation: Incarnation,
    /// The first voters as it was told them, by id.
    pub voters: Vec<CellVoter>,
    /// Whether its log has a beginning: it is, or was, part of a cell.
    pub initialized: bool,
    /// Newest term it knows.
    pub term: Term,
    /// Whether it leads that term.
    pub leading: bool,
    /// Base URL of the leader, if it knows one.
    pub leader_url: Option<String>,
    /// The members it knows of.
    pub members: Vec<CellMember>,
    /// Where it is. Versions 0.1.0 do not say.
    #[serde(default)]
    pub location: Option<CellLocation>,
    /// Whether it makes a backup. Versions before 0.3.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
    /// Whether its version can be part of a cluster of several cells.
    #[serde(default)]
    pub knows_cells: bool,
    /// The room on its disk. Versions before 0.3.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<VoterRoom>,
    /// Its clocks. Versions before 0.4.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockReading>,
}

/// How many bytes of its disk a voter can give to writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VoterRoom {
    /// For writes that make a database larger.
    pub for_growth: u64,
    /// For other writes.
    pub for_changes: u64,
}

/// What a member tells the others about regions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellLocation {
    /// The region.
    pub region: Region,
    /// The region in which it wants the leader, if it names one.
    pub lead_in: Option<Region>,
    /// The round trips that it has measured.
    pub round_trips: Vec<RoundTrip>,
    /// The members' regions as its catalogue records them.
    pub recorded: BTreeMap<Incarnation, Region>,
    /// The jurisdictions of the databases in its catalogue.
    pub jurisdictions: BTreeSet<String>,
}

/// A node asks to become a voter. It asks again until it is one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The node.
    pub node: NodeId,
    /// The life of its data directory.
    pub incarnation: Incarnation,
    /// Base URL under which the others reach it.
    pub url: String,
    /// The voter whose place it takes, if any.
    pub replace: Option<NodeId>,
    /// The region. Versions 0.1.0 do not say.
    #[serde(default)]
    pub region: Option<Region>,
    /// Whether its version can be part of a cluster of several cells.
    #[serde(default)]
    pub knows_cells: bool,
}

/// How far a joining node is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinState {
    /// It gets the log and does not vote yet.
    Learner,
    /// It votes.
    Voter,
}

/// The leader's answer to a [`JoinRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// How far it is.
    pub state: JoinState,
    /// Entries that it lacks; `None` as long as nothing is known to have reached it.
    pub behind: Option<u64>,
}

/// An operator has a node leave the cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoveRequest {
    /// The node.
    pub node: NodeId,
    /// Even if those who stay would have no majority alive.
    #[serde(default)]
    pub force: bool,
}

/// The cell's members after a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoveAnswer {
    /// Who is left, by id.
    pub members: Vec<CellMember>,
}

/// An operator has the leader hand over.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TransferRequest {
    /// To this voter; `None`: to the one that has most.
    #[serde(default)]
    pub to: Option<NodeId>,
}

/// Who leads now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransferAnswer {
    /// The new leader.
    pub leader: NodeId,
}

/// Why the cell refuses: a code for programs and a text for people.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct CellRefusal {
    /// What the caller can do about it.
    pub code: CellRefusalCode,
    /// What is wrong, naming the thing and both values.
    pub message: String,
}

/// What kind of refusal it is.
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
    /// The id belongs, or belonged, to another life of a data directory. Take a new one.
    IdUsed,
    /// The cell has as many voters as it may have. Replace or remove one.
    Full,
    /// No such member.
    NoMember,
    /// It is the only voter.
    LastVoter,
    /// Those who stay would have no majority alive. `force` does it all the same.
    NoQuorum,
    /// Another change is on its way. Try again later.
    Changing,
    /// It was not done in time; it may be done yet. Ask again.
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

    /// Whether asking again, unchanged, can help.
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
