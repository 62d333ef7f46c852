//! The cluster map, which lists each node's region, role, lag and URL. Clients use it to choose a node.
//!
//! Any node serves it as JSON at [`CLUSTER_PATH`], after fetching it from its leader. Without a leader, it returns the nodes that it
//! knows. With several cells, the leader merges in the other cells' maps. Older clients ignore the fields about cells.
//!
//! Unlike in [`NodeStatus`], node ids are strings here, because JSON parsers that use floats would round them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cell::CellMember;
use crate::id::{ClusterId, DatabaseId, NodeId, Region, Term};
use crate::node::{NodeStatus, ReplicaStatus, Role};
use crate::placement::{CellId, CellState};

/// The endpoint that returns the cluster map.
pub const CLUSTER_PATH: &str = "/tidemark/v1/cluster";
/// The endpoint at which a leader serves the map of its own cell to other nodes.
pub const CELL_MAP_PATH: &str = "/tidemark/v1/cell/map";
/// The endpoint at which the home cell lists every [`KnownReplica`]. Append a node id to address one of them.
pub const REPLICAS_PATH: &str = "/tidemark/v1/replicas";

/// The nodes of a cluster as one of them sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The node that built this map.
    #[serde(with = "as_text")]
    pub drawn_by: NodeId,
    /// The cluster's id, if known to the node `drawn_by`.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
    /// Whether a leader built the map. Only then does it list all nodes.
    pub complete: bool,
    /// The newest term that the node `drawn_by` has seen.
    pub term: Term,
    /// The total transactions committed at the node `drawn_by`, over all databases that the caller may access.
    pub commits: u64,
    /// The nodes: voters by id, then replicas by region and id, then children. With several cells or many nodes,
    /// the asked node's region is first.
    pub nodes: Vec<ClusterNode>,
    /// The cells by number. This is empty in a cluster that never had a second one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cells: Vec<ClusterCell>,
}

/// A cell on the map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterCell {
    /// The cell's number.
    pub id: CellId,
    /// The region in which the cell accepts writes.
    pub region: Region,
    /// Whether the cell accepts new databases.
    pub state: CellState,
    /// Whether the cell's leader failed to respond. The map then has the cell's last known nodes.
    pub away: bool,
    /// Whether one of the cell's voters makes backups. Versions before 0.3.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
}

/// A node on the map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterNode {
    /// The identifier.
    #[serde(with = "as_text")]
    pub node: NodeId,
    /// The role.
    pub role: Role,
    /// The region.
    pub region: Region,
    /// The base URL that the node advertises.
    pub url: Option<String>,
    /// Whether the node is a leader.
    pub leading: bool,
    /// Whether the node votes.
    pub voter: bool,
    /// How many committed transactions (for a voter: log entries) the node has not yet acknowledged.
    pub behind: Option<u64>,
    /// The node's lag in milliseconds, by the leader's clock. For a replica: the age of its oldest unacknowledged transaction, but at
    /// least the last round-trip time. For a voter: the time since its last response.
    pub lag_ms: Option<u64>,
    /// With several cells: the cell of a voter, or those that a replica follows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cells: Vec<CellId>,
    /// The replica that feeds this one. If set, the lag is relative to that parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentId>,
}

/// A replica that has ever connected to a leader or a parent, and that no operator has removed from the list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownReplica {
    /// The identifier.
    #[serde(with = "as_text")]
    pub node: NodeId,
    /// The region.
    pub region: Region,
    /// The base URL that the replica last advertised.
    pub url: Option<String>,
    /// If set, this entry is not a replica but a warning that the list may be incomplete. An operator deletes the entry after
    /// checking that no replica is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlisted: Option<Unlisted>,
}

/// A marker that a cell's list of replicas may be incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unlisted {
    /// The cell that kept the list.
    pub cell: CellId,
    /// The reason why the list may be incomplete.
    pub cause: UnlistedCause,
}

/// The reason why a cell's list of replicas may be incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnlistedCause {
    /// The cell began under a release that kept no list.
    Upgraded,
    /// The cell was recovered, perhaps from sources with an older list.
    Recovered,
    /// The cell was removed as lost.
    Lost,
}

impl From<&ReplicaStatus> for KnownReplica {
    fn from(status: &ReplicaStatus) -> Self {
        Self {
            node: status.node,
            region: status.region.clone(),
            url: status.url.clone(),
            unlisted: None,
        }
    }
}

/// The identifier of a parent, as text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ParentId(#[serde(with = "as_text")] pub NodeId);

/// The databases whose transactions count in [`ClusterMap::commits`].
#[derive(Clone, Copy)]
#[allow(missing_debug_implementations, reason = "it holds a closure")]
pub enum CommitScope<'a> {
    /// All databases, and the catalogue.
    All,
    /// The listed databases, without duplicates.
    Listed(&'a [DatabaseId]),
    /// The databases whose id and name pass this predicate. It is called for every database.
    Matching(&'a (dyn Fn(DatabaseId, &str) -> bool + Sync)),
}

impl ClusterMap {
    /// Builds the map from a node's status. `url` is that node's own.
    pub fn drawn(
        status: &NodeStatus,
        commits: u64,
        cluster: Option<ClusterId>,
        url: Option<&str>,
    ) -> Self {
        let mut nodes = voters(status);
        if !nodes.iter().any(|known| known.node == status.node) {
            nodes.push(ClusterNode {
                node: status.node,
                role: status.role,
                region: status.region.clone(),
                url: url.map(str::to_owned),
                leading: status.leading,
                voter: status.role == Role::Primary,
                behind: status.leading.then_some(0),
                lag_ms: status.leading.then_some(0),
                cells: Vec::new(),
                parent: None,
            });
        }
        nodes.sort_by_key(|known| known.node);
        let parent = (status.role == Role::Replica).then_some(status.node);
        let followers = status.replicas.iter().map(|known| replica(known, parent));
        let mut replicas: Vec<_> = followers.collect();
        replicas.sort_by(|a, b| (&a.region.as_str(), a.node).cmp(&(&b.region.as_str(), b.node)));
        // A replica that has just reconnected may still be listed under its old connection too.
        replicas.dedup_by_key(|known| known.node);
        nodes.extend(replicas);
        Self {
            drawn_by: status.node,
            cluster,
            complete: status.leading,
            term: status.term,
            commits,
            nodes,
            cells: Vec::new(),
        }
    }

    /// Adds child replicas, each given with its parent. A child that has just switched its source is listed only once.
    #[must_use]
    pub fn with_children(mut self, children: &[(NodeId, ReplicaStatus)]) -> Self {
        for (parent, child) in children {
            if !self.nodes.iter().any(|known| known.node == child.node) {
                self.nodes.push(replica(child, Some(*parent)));
            }
        }
        self
    }
}

fn voters(status: &NodeStatus) -> Vec<ClusterNode> {
    let Some(cell) = &status.cell else {
        return Vec::new();
    };
    let drawn = |member: &CellMember| {
        let is_self = member.node == status.node;
        let leading = if is_self {
            status.leading
        } else {
            cell.leader == Some(member.node)
        };
        ClusterNode {
            node: member.node,
            role: Role::Primary,
            region: member.region.as_ref().unwrap_or(&status.region).clone(),
            url: Some(member.url.clone()),
            leading,
            voter: member.voter,
            behind: if leading && is_self {
                Some(0)
            } else {
                member.behind
            },
            lag_ms: if leading && is_self {
                Some(0)
            } else {
                member.silent_ms
            },
            cells: Vec::new(),
            parent: None,
        }
    };
    cell.members.iter().map(drawn).collect()
}

fn replica(known: &ReplicaStatus, parent: Option<NodeId>) -> ClusterNode {
    let answered = Duration::from_micros(known.round_trip_us.unwrap_or(0));
    let answered_ms = u64::try_from(answered.as_millis()).unwrap_or(u64::MAX);
    ClusterNode {
        node: known.node,
        role: Role::Replica,
        region: known.region.clone(),
        url: known.url.clone(),
        leading: false,
        voter: false,
        behind: Some(known.behind),
        lag_ms: Some(known.confirm_lag_ms.max(answered_ms)),
        cells: Vec::new(),
        parent: parent.map(ParentId),
    }
}

/// Serializes a node id as the hexadecimal text that users see.
pub(crate) mod as_text {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::id::NodeId;

    pub(crate) fn serialize<S: Serializer>(node: &NodeId, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(node)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<NodeId, D::Error> {
        let text = String::deserialize(from)?;
        NodeId::from_text(&text).ok_or_else(|| {
            D::Error::custom(format!("'{text}' is not a node: 16 hexadecimal digits"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::CellStatus;
    use crate::id::Incarnation;

    fn region(text: &str) -> Region {
        text.parse().expect("a region")
    }

    fn member(node: u64) -> CellMember {
        CellMember {
            node: NodeId(node),
            incarnation: Incarnation(1),
            url: format!("http://voter-{node}"),
            voter: true,
            matched: None,
            behind: Some(node),
            silent_ms: Some(10 * node),
            region: (node == 2).then(|| region("WNAM")),
            lead_in: None,
            outside: Vec::new(),
        }
    }

    fn leader() -> NodeStatus {
        let replica = |node, region_name: &str, confirm_lag_ms, round_trip_us| ReplicaStatus {
            node: NodeId(node),
            region: region(region_name),
            databases: 1,
            behind: 2,
            confirm_lag_ms,
            url: Some(format!("http://replica-{node}")),
            round_trip_us,
        };
        NodeStatus {
            node: NodeId(1),
            role: Role::Primary,
            region: region("ENAM"),
            leading: true,
            term: Term(4),
            primary_url: None,
            databases: Vec::new(),
            replicas: vec![
                replica(9, "WEUR", 3, Some(80_900)),
                replica(u64::MAX, "APAC", 500, Some(180_000)),
                replica(9, "WEUR", 3, None),
            ],
            cell: Some(CellStatus {
                term: Term(4),
                leader: Some(NodeId(1)),
                members: vec![member(2), member(1)],
                changing: false,
                committed: None,
                applied: None,
                log_bytes: 0,
                round_trips: Vec::new(),
            }),
        }
    }

    #[test]
    fn a_leader_draws_voters_then_replicas_each_once() {
        let map = ClusterMap::drawn(&leader(), 0, None, Some("http://unused"));
        let seen = map.nodes.iter().map(|known| {
            let url = known.url.as_deref().unwrap_or_default();
            (url, known.leading, known.behind, known.lag_ms)
        });
        let seen: Vec<_> = seen.collect();
        let expected = [
            ("http://voter-1", true, Some(0), Some(0)),
            ("http://voter-2", false, Some(2), Some(20)),
            (
                "http://replica-18446744073709551615",
                false,
                Some(2),
                Some(500),
            ),
            ("http://replica-9", false, Some(2), Some(80)),
        ];
        assert_eq!(seen, expected);
        assert!(map.complete);
        let regions = map.nodes.iter().map(|known| known.region.as_str());
        assert_eq!(
            regions.collect::<Vec<_>>(),
            ["ENAM", "WNAM", "APAC", "WEUR"]
        );
    }

    #[test]
    fn a_node_that_knows_no_cell_draws_itself() {
        let status = NodeStatus {
            role: Role::Replica,
            leading: false,
            cell: None,
            replicas: Vec::new(),
            ..leader()
        };
        let map = ClusterMap::drawn(&status, 0, None, Some("http://me"));
        assert!(!map.complete);
        let [own] = &map.nodes[..] else {
            panic!("{map:?}")
        };
        assert_eq!(own.url.as_deref(), Some("http://me"));
        assert_eq!((own.voter, own.lag_ms), (false, None));
    }

    #[test]
    fn identifiers_keep_all_their_digits() {
        let mut status = leader();
        let child = (NodeId(9), status.replicas.remove(1));
        let map =
            ClusterMap::drawn(&status, 0, Some(ClusterId(0xfeed)), None).with_children(&[child]);
        let text = serde_json::to_string(&map).expect("plain data");
        assert!(text.contains("\"node\":\"ffffffffffffffff\""), "{text}");
        assert!(text.contains("\"parent\":\"0000000000000009\""), "{text}");
        assert!(text.contains("\"cluster\":\"000000000000feed\""), "{text}");
        assert_eq!(serde_json::from_str::<ClusterMap>(&text).ok(), Some(map));
        for wrong in ["\"f\"", "\"+00000000000000f\"", "7"] {
            let text = text.replace("\"ffffffffffffffff\"", wrong);
            assert!(
                serde_json::from_str::<ClusterMap>(&text).is_err(),
                "{wrong}"
            );
        }
    }
}
