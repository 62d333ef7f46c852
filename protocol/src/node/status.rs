//! What a node reports about itself, its databases and its replicas.

use serde::{Deserialize, Serialize};

use crate::cell::CellStatus;
use crate::id::{DatabaseId, NodeId, Region, Term};
use crate::position::{Position, StateChecksum};

/// The role of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A voter of the cell. One of them leads.
    Primary,
    /// A follower of the stream in another region.
    Replica,
}

/// The status of one database on a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseStatus {
    /// The database.
    pub uuid: DatabaseId,
    /// Its name; empty for the catalogue.
    pub name: String,
    /// The state readers see.
    pub position: Position,
    /// Why it does not answer, if it does not.
    pub damaged: Option<String>,
}

/// The status that a node reports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its identifier.
    pub node: NodeId,
    /// Its role.
    pub role: Role,
    /// Its region.
    pub region: Region,
    /// Whether it can take writes itself now.
    pub leading: bool,
    /// Newest term it has seen.
    pub term: Term,
    /// Base URL of the primary, if known.
    pub primary_url: Option<String>,
    /// Its databases.
    pub databases: Vec<DatabaseStatus>,
    /// On a primary: the replicas connected to it.
    pub replicas: Vec<ReplicaStatus>,
    /// On a primary: its cell.
    #[serde(default)]
    pub cell: Option<CellStatus>,
}

/// A node that leads, and that a replica refuses to follow or to forward to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedSource {
    /// Its base URL.
    pub url: String,
    /// Why the replica refuses it, and what the operator can do.
    pub reason: String,
}

/// A replica as its primary sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its identifier.
    pub node: NodeId,
    /// Its region.
    pub region: Region,
    /// Databases it follows.
    pub databases: u64,
    /// Transactions committed and not yet confirmed applied there, over all databases.
    pub behind: u64,
    /// Age of the oldest of them in milliseconds, by the primary's clock alone; zero when none.
    pub confirm_lag_ms: u64,
    /// The base URL that the replica advertises.
    #[serde(default)]
    pub url: Option<String>,
    /// The round trip of the newest transaction or heartbeat that the replica answered, in microseconds. It includes
    /// the replica's own work.
    #[serde(default)]
    pub round_trip_us: Option<u64>,
}

/// How far the replicas have applied one database, as the leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseReplicas {
    /// The database.
    pub uuid: DatabaseId,
    /// Its position on the leader.
    pub position: Position,
    /// The replicas that follow it and are connected, by region and identifier.
    pub replicas: Vec<DatabaseReplica>,
}

/// One database on one replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseReplica {
    /// The replica, as text: programs that read every number as a float would round it.
    #[serde(with = "crate::cluster::as_text")]
    pub node: NodeId,
    /// Its region.
    pub region: Region,
    /// The base URL that the replica advertises.
    pub url: Option<String>,
    /// The newest state that the replica reported as readable. It is `None` before the first report.
    pub applied: Option<Position>,
    /// An upper bound on the committed transactions that the replica has not applied.
    pub behind: u64,
    /// Age of the oldest that was sent and is not confirmed, in milliseconds, by the leader's clock alone; zero
    /// when none.
    pub lag_ms: u64,
}

/// The content of a database, recomputed from its pages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verification {
    /// The state that was read.
    pub position: Position,
    /// The checksum its pages give.
    pub computed: StateChecksum,
    /// Pages read.
    pub pages: u64,
    /// Whether both agree.
    pub intact: bool,
}
