//! What the workload needs of a cluster, whether that is simulated or consists of real processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use tidemark_host::Connector;
use tidemark_protocol::NodeId;

/// A running cluster whose nodes have the [`NodeSettings`](crate::NodeSettings). Nodes are named by their index in [`Self::nodes`].
pub trait Cluster {
    /// Returns the nodes that clients may ask. A node that replaces another takes its index.
    fn nodes(&self) -> Vec<Node>;

    /// Returns what opens the clients' connections.
    fn connector(&self) -> Arc<dyn Connector>;

    /// Returns the cluster secret.
    fn secret(&self) -> String;

    /// Returns the true time in milliseconds since 1970.
    fn unix_ms(&self) -> u64;

    /// Whether the wall clocks of all nodes have been right so far.
    fn keeps_time(&self) -> bool;

    /// Whether no disk has been full or broken so far.
    fn has_sound_disks(&self) -> bool;

    /// Is told that replicas will drop their copies of this database.
    fn expect_new_copies(&self, _uuid: &str) {}

    /// Whether a node still runs an earlier release. The manual allows no migration or restore during an upgrade.
    fn has_old_nodes(&self) -> bool;

    /// Returns the node that leads a cell now.
    fn leader(&self, cell: u64) -> LocalBoxFuture<'_, Option<usize>>;

    /// Returns the names of the faults that [`Self::begin`] knows. A name that is repeated is chosen more often.
    ///
    /// The first must depose a leader without a restart, where the cluster has such a fault.
    fn faults(&self) -> Vec<String>;

    /// Whether a node is one that this fault can ever hit.
    fn may_hit(&self, fault: &str, node: usize) -> bool;

    /// Injects a fault at a node, without delay, because a request is in flight. Another fault may still last.
    ///
    /// Returns false, and does nothing, if the fault does not fit this node or the other fault.
    fn begin<'a>(&'a self, fault: &'a str, node: usize) -> LocalBoxFuture<'a, bool>;

    /// Ends all faults, and starts the nodes that are down.
    fn heal(&self) -> LocalBoxFuture<'_, ()>;

    /// Whether the voters have backups.
    fn has_backups(&self) -> bool;

    /// Recovers the databases with these UUIDs from a voter's backup as it is now. An error means that the recovery has crashed.
    fn restore_backup<'a>(
        &'a self,
        voter: usize,
        databases: &'a [String],
    ) -> LocalBoxFuture<'a, Result<Restored, String>>;
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The node's name in reports.
    pub name: String,
    /// The base URL.
    pub url: String,
    /// The id and the cell of a voter. A replica has `None`.
    pub voter: Option<(NodeId, u64)>,
}

impl Node {
    /// Returns the cell in which this node votes.
    pub(crate) fn cell(&self) -> Option<u64> {
        self.voter.map(|(_, cell)| cell)
    }
}

/// Returns the time up to which the notes of a recovery call a backup complete, as they spell it. Returns nothing if they say
/// that they know no such time. Fails if they say neither, so that other words do not turn the comparison off.
pub fn claimed_time(notes: &str) -> Result<Option<&str>, String> {
    let claim = notes.split_once("last recorded how far their databases went at ");
    let is_undated = [
        "no source records how far",
        "wrote that time, which is too late",
    ]
    .iter()
    .any(|it| notes.contains(it));
    match claim.and_then(|(_, rest)| rest.split_whitespace().next()) {
        _ if is_undated => Ok(None),
        Some(time) => Ok(Some(time)),
        None => Err(format!("no note says how the backup is dated: {notes}")),
    }
}

/// What a recovery makes of a backup.
#[derive(Debug)]
pub struct Restored {
    /// The time up to which the report calls the restored files complete, in milliseconds since 1970, if it names one.
    pub claimed_ms: Option<u64>,
    /// For each database, its SQLite file, or the words with which the recovery refused it.
    pub files: BTreeMap<String, Result<Vec<u8>, String>>,
}
