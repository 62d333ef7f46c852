//! The settings of a replica.

use std::collections::HashMap;
use std::time::Duration;

use fail::fail_point;
use tidemark_host::DiskPath;
use tidemark_net::ClusterSecret;
use tidemark_protocol::{NodeId, Region, Regions};
use tidemark_replication::DatabaseConfig;

/// A replica that is behind for longer than this is not ready.
pub const BEHIND_MAX: Duration = Duration::from_secs(30);
/// VM steps a read may take on the thread that received it, before it is moved to a SQL thread.
pub(crate) const INLINE_STEPS_MAX: u64 = 2_000;
/// The timeout for each of connecting, the handshake and the source's `Welcome`.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// First pause after a lost connection; doubles up to [`BACKOFF_MAX`].
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest pause between two tries to connect.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// A connection times out after no message for three heartbeat intervals plus this time.
pub const SILENCE_SLACK: Duration = Duration::from_millis(500);
/// The timeout for reopening a database that was closed as idle.
pub(crate) const REOPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which a cell should replace a lost leader, and this replica should find the new one.
pub(crate) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Time without a read after which an on-demand copy is no longer replicated.
pub const COPIES_IDLE: Duration = Duration::from_secs(3600);

/// The settings of a replica. `Debug` keeps the secret out of logs.
#[derive(Clone, derive_more::Debug)]
#[debug(
    "ReplicaConfig {{ directory: {directory:?}, node: {node:?}, region: {region:?}, upstreams: {upstreams:?}, .. }}"
)]
pub struct ReplicaConfig {
    /// Root of the node's files.
    pub directory: DiskPath,
    pub node: NodeId,
    pub region: Region,
    /// The regions that each jurisdiction allows.
    pub regions: Regions,
    /// The base URLs of voters, among which the replica looks for the leader. It first tries a leader that a voter names, and
    /// voters that joined since it started.
    pub upstreams: Vec<String>,
    /// The base URLs of the parent replicas to follow instead of the leaders, the preferred one first.
    pub parents: Vec<String>,
    /// URLs that replace the cell's own addresses of some voters, for tunnels or address translation.
    pub via: HashMap<NodeId, String>,
    /// The base URL at which clients reach this replica, for the map of the cluster.
    pub advertise: Option<String>,
    /// The secret that the source requires.
    pub cluster_secret: ClusterSecret,
    pub databases: DatabaseConfig,
    /// See [`BACKOFF_MAX`].
    pub backoff_max: Duration,
    /// See [`SILENCE_SLACK`].
    pub silence_slack: Duration,
    /// See [`BEHIND_MAX`].
    pub behind_max: Duration,
    /// Whether the source is asked to compress the stream. What that costs is in
    /// `docs/internals/decisions/0007-stream-compression.md`.
    pub compress: bool,
    /// Whether the replica holds the catalogue and all databases of its upstream's cell. It fetches others on demand.
    pub holds_all: bool,
    /// The disk limit in bytes for on-demand copies. Those read within `idle_wait` are not evicted for new ones.
    pub copies_disk: Option<u64>,
    /// See [`COPIES_IDLE`].
    pub copies_idle: Duration,
    /// The databases that the replica always holds: names, UUIDs, or name prefixes followed by `*`.
    pub pins: Vec<String>,
}

impl ReplicaConfig {
    /// Defaults for a node in `directory` that follows `upstream`.
    pub fn new(directory: DiskPath, node: NodeId, region: Region, upstream: String) -> Self {
        Self {
            directory,
            node,
            region,
            regions: Regions::default(),
            upstreams: vec![upstream],
            parents: Vec::new(),
            via: HashMap::new(),
            advertise: None,
            cluster_secret: ClusterSecret::default(),
            databases: DatabaseConfig::default(),
            backoff_max: BACKOFF_MAX,
            silence_slack: SILENCE_SLACK * timeouts_factor(),
            behind_max: BEHIND_MAX,
            compress: true,
            holds_all: true,
            copies_disk: None,
            copies_idle: COPIES_IDLE,
            pins: Vec::new(),
        }
    }
}

/// Returns by how much [`SILENCE_SLACK`] is stretched: 1, unless a test stretches the voters' lease on a slow machine.
fn timeouts_factor() -> u32 {
    fail_point!("replica::long_timeouts", |factor: Option<String>| {
        factor.and_then(|it| it.parse().ok()).unwrap_or(1)
    });
    1
}
