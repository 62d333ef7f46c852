//! The configuration of a voter.

use std::collections::HashMap;
use std::time::Duration;

use tidemark_consensus::{LOG_BYTES_KEPT, LOG_ENTRIES_KEPT, LOG_SEGMENT_BYTES, Member};
use tidemark_history::backup::BackupStore;
use tidemark_host::DiskPath;
use tidemark_net::ClusterSecret;
use tidemark_protocol::{Incarnation, NodeId, Reads, Region, Regions};
use tidemark_replication::DatabaseConfig;

/// Raft log growth after which the databases are checkpointed and the log is purged, in bytes.
pub const PERSIST_EVERY_BYTES: u64 = 256 << 20;
/// Time between heartbeats to replicas.
pub const HEARTBEAT: Duration = Duration::from_millis(500);
/// Writes of one database that may be in flight at once; more wait, within their deadlines.
pub const WRITES_IN_FLIGHT_MAX: usize = 1024;
/// How long past states of databases are kept.
pub const HISTORY: Duration = Duration::from_secs(30 * 24 * 3600);
/// Average bytes per day that a voter downloads to test its backup.
pub const BACKUP_TEST_BYTES: u64 = 512 << 20;
/// How long a voter that stops waits for the last upload to its backup.
const BACKUP_STOP_WAIT: Duration = Duration::from_secs(5);
/// How long a voter in the region `leader_region_line` must keep up before the leader hands over to it.
const LEAD_IN_DELAY: Duration = Duration::from_secs(30);
/// VM steps a read may take on the thread that received it, before it is moved to a SQL thread.
pub const INLINE_STEPS_MAX: u64 = 2_000;

/// A voter of a cell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    pub node: NodeId,
    /// Base URL under which other nodes reach the voter.
    pub url: String,
}

/// How a node joins a running cell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Join {
    /// Base URL of any member of the cell.
    pub url: String,
    /// The voter whose place this node takes, if any.
    pub replace: Option<NodeId>,
}

/// The configuration of a voter.
#[derive(Clone, Debug)]
pub struct PrimaryConfig {
    /// Root of the node's files.
    pub directory: DiskPath,
    pub node: NodeId,
    /// The random identity of the data directory. It is generated when `directory` is created, and stored in it.
    pub incarnation: Incarnation,
    pub region: Region,
    /// Whether the operator has named `region`, which is otherwise only a default.
    pub names_region: bool,
    /// The region in which the leader should be. `None`: any.
    pub lead_in: Option<Region>,
    /// How long a voter in `leader_region_line` must keep up before leadership is transferred to it. The default is 30 s.
    pub lead_in_wait: Duration,
    /// Base URL under which other nodes reach this one.
    pub advertise: String,
    /// The first voters of the cell, including this node. All of them get the same list. If it is empty, this node begins alone. The
    /// list is used only while the Raft log is empty.
    pub voters: Vec<Voter>,
    /// The cell to join, instead of starting a new one. Ignored once this node is a voter.
    pub join: Option<Join>,
    /// The URL of a voter of the cluster's home cell, if this node belongs to a different cell.
    pub home: Option<String>,
    /// URLs that replace the addresses of some members, for tunnels or address translation.
    pub via: HashMap<NodeId, String>,
    /// The regions of each jurisdiction.
    pub regions: Regions,
    /// The secret that replicas and voters need to connect.
    pub cluster_secret: ClusterSecret,
    /// Whether peers must also present a client certificate from a trusted CA. The TLS listener must then request one.
    pub node_certificates: bool,
    pub databases: DatabaseConfig,
    /// See [`PERSIST_EVERY_BYTES`].
    pub persist_every_bytes: u64,
    /// No write makes a database larger than this.
    pub database_bytes_max: Option<u64>,
    /// The setting `reads` of a new, empty database whose request names none.
    pub database_reads: Reads,
    /// Size of a Raft log segment, the unit in which the log is purged, in bytes. Default 64 MiB, at least 1.
    pub log_segment_bytes: u64,
    /// How many already checkpointed log entries a cell of several voters retains for a lagging voter. The default is 16,384.
    pub log_entries_kept: u64,
    /// Bytes of Raft log retained for a lagging voter. A voter that lags more must install a snapshot. The default is 1 GiB.
    pub log_bytes_kept: u64,
    /// See [`HEARTBEAT`].
    pub heartbeat: Duration,
    /// See [`WRITES_IN_FLIGHT_MAX`].
    pub writes_in_flight_max: usize,
    /// See [`INLINE_STEPS_MAX`].
    pub inline_steps_max: u64,
    /// See [`HISTORY`]. Zero disables the history.
    pub history: Duration,
    /// The folder of the history, for this node alone. The default is `archive` in `directory`.
    pub archive: Option<DiskPath>,
    /// The store to which the history is backed up. `None` disables the backup.
    pub backup: Option<BackupStore>,
    /// See [`BACKUP_TEST_BYTES`]. Zero disables backup tests.
    pub backup_test_bytes: u64,
    /// How long a voter that stops waits for the last upload to its backup.
    pub backup_stop_wait: Duration,
    /// Whether the cell is an isolated trial run of a recovery. Set at startup from a marker in `directory`.
    pub is_rehearsal: bool,
}

impl PrimaryConfig {
    /// Defaults for a node in `directory`.
    pub fn new(
        directory: DiskPath,
        node: NodeId,
        incarnation: Incarnation,
        region: Region,
        advertise: String,
    ) -> Self {
        Self {
            directory,
            node,
            incarnation,
            region,
            names_region: true,
            lead_in: None,
            lead_in_wait: LEAD_IN_DELAY,
            advertise,
            voters: Vec::new(),
            join: None,
            home: None,
            via: HashMap::new(),
            regions: Regions::default(),
            cluster_secret: ClusterSecret::default(),
            node_certificates: false,
            databases: DatabaseConfig::default(),
            persist_every_bytes: PERSIST_EVERY_BYTES,
            database_bytes_max: None,
            database_reads: Reads::Fresh,
            log_segment_bytes: LOG_SEGMENT_BYTES,
            log_entries_kept: LOG_ENTRIES_KEPT,
            log_bytes_kept: LOG_BYTES_KEPT,
            heartbeat: HEARTBEAT,
            writes_in_flight_max: WRITES_IN_FLIGHT_MAX,
            inline_steps_max: INLINE_STEPS_MAX,
            history: HISTORY,
            archive: None,
            backup: None,
            backup_test_bytes: BACKUP_TEST_BYTES,
            backup_stop_wait: BACKUP_STOP_WAIT,
            is_rehearsal: false,
        }
    }

    /// Returns the region by which the cell judges this node. If the operator has named none, the
    /// node gets no further database of a jurisdiction, but keeps those that `region` allows.
    pub(crate) fn declared_region(&self) -> Region {
        match self.names_region {
            true => self.region.clone(),
            false => Region::unknown(),
        }
    }

    /// Whether the cell begins with this node alone.
    pub(crate) fn begins_alone(&self) -> bool {
        let others = |voter: &Voter| voter.node != self.node;
        self.join.is_none() && !self.voters.iter().any(others)
    }

    /// Returns this node's entry in the initial membership of its cell.
    pub(crate) fn this_member(&self) -> (NodeId, Member) {
        let member = Member {
            address: self.advertise.trim_end_matches('/').to_owned(),
            incarnation: self.incarnation,
        };
        (self.node, member)
    }
}
