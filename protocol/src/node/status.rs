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
    /// A non-voting node with read-only copies, which follows the leader's stream.
    Replica,
}

/// The status of one database on a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseStatus {
    /// The database.
    pub uuid: DatabaseId,
    /// The database's name. Empty for the catalogue.
    pub name: String,
    /// The state readers see.
    pub position: Position,
    /// The reason why the local copy cannot serve requests, if it is damaged.
    pub damaged: Option<String>,
}

/// The status that a node reports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub node: NodeId,
    /// The node's role.
    pub role: Role,
    /// The node's region.
    pub region: Region,
    /// Whether the node is the leader and can accept writes now.
    pub leading: bool,
    /// The newest term that the node has seen.
    pub term: Term,
    /// Base URL of the primary, if known.
    pub primary_url: Option<String>,
    /// The node's databases.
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
    /// The refused leader's base URL.
    pub url: String,
    /// The reason why the replica refuses this leader, and what the operator can do.
    pub reason: String,
}

/// A replica as its primary sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The replica's id.
    pub node: NodeId,
    /// The replica's region.
    pub region: Region,
    /// The number of databases that the replica follows.
    pub databases: u64,
    /// The committed transactions that the replica has not acknowledged as applied, over all databases.
    pub behind: u64,
    /// The age of the oldest unacknowledged transaction in milliseconds, by the leader's clock. Zero if there is none.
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
    /// The database's position on the leader.
    pub position: Position,
    /// The connected replicas that follow the database, ordered by region and id.
    pub replicas: Vec<DatabaseReplica>,
}

/// One database on one replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseReplica {
    /// The replica's id. Serialized as text, because programs that parse every number as a float would round it.
    #[serde(with = "crate::cluster::as_text")]
    pub node: NodeId,
    /// The replica's region.
    pub region: Region,
    /// The base URL that the replica advertises.
    pub url: Option<String>,
    /// The newest state that the replica reported as readable. It is `None` before the first report.
    pub applied: Option<Position>,
    /// An upper bound on the committed transactions that the replica has not applied.
    pub behind: u64,
    /// The age of the oldest sent but unacknowledged transaction in milliseconds, by the leader's clock. Zero if there is none.
    pub lag_ms: u64,
}

/// The result of recomputing a database's checksum from its pages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verification {
    /// The state that was read.
    pub position: Position,
    /// The checksum computed from the pages.
    pub computed: StateChecksum,
    /// Pages read.
    pub pages: u64,
    /// Whether `computed` equals the checksum in `position`.
    pub intact: bool,
}

/// The result of SQLite's integrity check on one state of a database. It holds for every copy that has the state's checksum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
pub enum Integrity {
    /// The check ran to its end, and found no problem.
    Sound,
    /// The database is corrupt.
    Corrupt {
        /// The first problems, in SQLite's words.
        problems: Vec<String>,
    },
    /// The check did not finish, so it is unknown whether the database is corrupt.
    Incomplete {
        /// What ended the check.
        reason: String,
    },
}
