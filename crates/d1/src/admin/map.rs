//! Builds the cluster map, which lists all nodes, by merging the node list of each cell (Raft group).
//!
//! Any node can do this, even while the home cell is down. It fetches each other cell's list from that cell's leader in a background
//! task, and caches it for a second. A client's request waits briefly for the fetch, and otherwise uses the cached list. It does not
//! wait for a cell whose last fetch failed recently.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_host::Deadline;
use tidemark_protocol::cluster::{ClusterCell, ClusterMap, ClusterNode};
use tidemark_protocol::node::Role;
use tidemark_protocol::placement::{CellEntry, CellId, CellVoter, Cells};
use tidemark_protocol::{Failure, Region};
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a cell's map is cached.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long a cell may take to answer, with a new connection and a search for its leader.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request waits for the other cells. The Rust client's timeout for the leader is 750 ms.
const MERGE_TIMEOUT: Duration = Duration::from_millis(400);
/// A cell that has not responded for this long counts as unreachable, even while a fetch is in flight.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// The Rust client keeps only this many nodes of a map.
const CLIENT_NODES_MAX: usize = 64;

/// The newest maps of the other cells.
#[derive(Default)]
pub(crate) struct CellMaps(Mutex<BTreeMap<CellId, watch::Sender<CachedMap>>>);

/// One cell's cached map, and the state of its fetch.
#[derive(Clone, Default)]
struct CachedMap {
    map: Option<ClusterMap>,
    /// The time when the last fetch ended.
    ended: Option<Instant>,
    has_failed: bool,
    is_fetching: bool,
}

impl CachedMap {
    fn is_older_than(&self, age: Duration) -> bool {
        self.ended.is_none_or(|ended| ended.elapsed() >= age)
    }

    /// Whether a request need not wait: no fetch is in flight, or the last one failed recently.
    fn is_settled(&self) -> bool {
        !self.is_fetching || (self.has_failed && !self.is_older_than(UNREACHABLE_AFTER))
    }
}

impl CellMaps {
    /// Adds the other cells to the map of this node's cell, and returns their commit count. `ask` fetches a cell's map.
    pub(crate) async fn join<F>(
        &self,
        map: &mut ClusterMap,
        cells: &Cells,
        time_left: Duration,
        ask: impl Fn(CellId, Deadline) -> F,
    ) -> u64
    where
        F: Future<Output = Result<ClusterMap, Failure>> + Send + 'static,
    {
        let wait = Deadline::after(MERGE_TIMEOUT.min(time_left / 2));
        let mut parts = Vec::new();
        for cell in cells.living() {
            parts.push((
                cell,
                (cell.id != cells.own).then(|| self.refresh(cell.id, &ask)),
            ));
        }
        let (mut nodes, mut commits) = (Vec::new(), 0_u64);
        for (cell, part) in parts {
            let (known, away) = match part {
                None => (std::mem::take(&mut map.nodes), !map.complete),
                Some(mut part) => {
                    let _ = wait.timeout(part.wait_for(CachedMap::is_settled)).await;
                    let part = part.borrow().clone();
                    let away = part.has_failed || part.is_older_than(UNREACHABLE_AFTER);
                    commits += part.map.as_ref().map_or(0, |map| map.commits);
                    (part.map.map(|map| map.nodes).unwrap_or_default(), away)
                }
            };
            nodes.extend(nodes_of(cell, known, away));
            map.cells.push(ClusterCell {
                id: cell.id,
                region: cell.region.clone(),
                state: cell.state,
                away,
                backup: cell.backup,
            });
        }
        map.nodes = merge_by_id(nodes);
        commits
    }

    /// Starts to fetch a cell's map, if the cached one is stale and no fetch is in flight.
    fn refresh<F>(
        &self,
        cell: CellId,
        ask: impl Fn(CellId, Deadline) -> F,
    ) -> watch::Receiver<CachedMap>
    where
        F: Future<Output = Result<ClusterMap, Failure>> + Send + 'static,
    {
        let part = self.0.lock().entry(cell).or_default().clone();
        let watched = part.subscribe();
        let begin = |part: &mut CachedMap| {
            part.is_older_than(FRESH_FOR) && !std::mem::replace(&mut part.is_fetching, true)
        };
        if part.send_if_modified(begin) {
            let fetch = ask(cell, Deadline::after(FETCH_TIMEOUT));
            // The task ends within `FETCH_TIMEOUT`.
            tokio::spawn(async move {
                let answer = fetch.await;
                part.send_modify(|part| {
                    *part = CachedMap {
                        has_failed: answer.is_err(),
                        map: answer.ok().or(part.map.take()),
                        ended: Some(Instant::now()),
                        is_fetching: false,
                    };
                });
            });
        }
        watched
    }
}

/// Tags each node with its cell. The nodes of an unreachable cell (`away`) stay listed: clients stop using an unlisted node, although
/// it may still serve other cells' databases.
fn nodes_of(cell: &CellEntry, mut nodes: Vec<ClusterNode>, away: bool) -> Vec<ClusterNode> {
    if away {
        nodes.extend(cell.voters.iter().map(offline_node));
    }
    for node in &mut nodes {
        node.cells = vec![cell.id];
        if away {
            (node.leading, node.behind, node.lag_ms) = (false, None, None);
        }
    }
    nodes
}

fn offline_node(voter: &CellVoter) -> ClusterNode {
    ClusterNode {
        node: voter.node,
        role: Role::Primary,
        region: voter.region.clone(),
        url: Some(voter.url.clone()),
        leading: false,
        voter: true,
        behind: None,
        lag_ms: None,
        cells: Vec::new(),
        parent: None,
    }
}

/// Lists a replica of several cells once, with its greatest lag.
fn merge_by_id(nodes: Vec<ClusterNode>) -> Vec<ClusterNode> {
    let mut by_id = BTreeMap::new();
    for node in nodes {
        match by_id.entry(node.node) {
            Entry::Vacant(entry) => {
                entry.insert(node);
            }
            Entry::Occupied(entry) => {
                let known = entry.into_mut();
                known.behind = known
                    .behind
                    .into_iter()
                    .chain(node.behind)
                    .reduce(u64::saturating_add);
                known.lag_ms = known.lag_ms.max(node.lag_ms);
                known.parent = known.parent.or(node.parent);
                known.cells.extend(node.cells);
                known.cells.dedup();
            }
        }
    }
    by_id.into_values().collect()
}

/// Sorts the nodes of region `near` first, then the other regions round-robin, so a client that truncates the map still finds its own
/// region. Replicas come before voters. A short map of one cell keeps its order.
pub(crate) fn put_neighbours_first(map: &mut ClusterMap, near: &Region) {
    if map.cells.is_empty() && map.nodes.len() <= CLIENT_NODES_MAX {
        return;
    }
    map.nodes.sort_by_key(|node| node.role == Role::Primary);
    let mut counts = BTreeMap::<String, usize>::new();
    let ranked = map.nodes.drain(..).map(|node| {
        let count = counts.entry(node.region.to_string()).or_default();
        *count += 1;
        let is_first = node.region == *near && *count <= CLIENT_NODES_MAX / 2;
        ((!is_first, *count), node)
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    map.nodes.extend(ranked.into_iter().map(|(_, node)| node));
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tidemark_protocol::placement::CellState;
    use tidemark_protocol::{FailureKind, NodeId, Term};
    use tokio::time::sleep;

    use super::*;

    fn voter(node: u32) -> CellVoter {
        let region = ["ENAM", "WEUR", "APAC"][node as usize % 3];
        CellVoter {
            node: NodeId(node.into()),
            url: format!("http://{node}"),
            region: region.parse().expect("a region"),
        }
    }

    /// Each cell has one voter with the cell's number, and replica 9 follows them all.
    fn map_of(CellId(cell): CellId) -> ClusterMap {
        let leader = ClusterNode {
            leading: true,
            ..offline_node(&voter(cell))
        };
        let replica = ClusterNode {
            role: Role::Replica,
            behind: Some(2),
            lag_ms: Some(10 + u64::from(cell)),
            ..offline_node(&voter(9))
        };
        ClusterMap {
            drawn_by: leader.node,
            cluster: None,
            complete: true,
            term: Term(1),
            commits: 7,
            nodes: vec![leader, replica],
            cells: Vec::new(),
        }
    }

    /// Joins three cells, of which `silent` does not answer. Returns the map and the number of fetches.
    async fn join(maps: &CellMaps, silent: u32) -> (ClusterMap, usize) {
        let entry = |id: CellId| CellEntry {
            id,
            region: voter(id.0).region,
            state: CellState::Open,
            voters: vec![voter(id.0)],
            backup: None,
        };
        let cells = Cells {
            own: CellId::HOME,
            all: (0..3).map(CellId).map(|id| (id, entry(id))).collect(),
        };
        let asked = AtomicUsize::new(0);
        let ask = |cell: CellId, deadline: Deadline| {
            asked.fetch_add(1, Ordering::Relaxed);
            async move {
                if cell.0 != silent {
                    return Ok(map_of(cell));
                }
                sleep(deadline.remaining()).await;
                Err(Failure::new(FailureKind::Unavailable, "silent"))
            }
        };
        let mut map = map_of(CellId::HOME);
        map.commits += maps.join(&mut map, &cells, Duration::MAX, ask).await;
        (map, asked.into_inner())
    }

    fn away(map: &ClusterMap) -> Vec<bool> {
        map.cells.iter().map(|cell| cell.away).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn cells_are_asked_once_a_second_and_a_silent_one_keeps_its_nodes() {
        let maps = CellMaps::default();
        let (map, asked) = join(&maps, 2).await;
        assert_eq!(
            (away(&map), asked, map.commits),
            (vec![false, false, true], 2, 14)
        );
        let nodes = Vec::from_iter(
            map.nodes
                .iter()
                .map(|it| (it.node.0, it.leading, it.cells.len())),
        );
        assert_eq!(
            nodes,
            [(0, true, 1), (1, true, 1), (2, false, 1), (9, false, 2)]
        );
        assert_eq!(
            (map.nodes[3].behind, map.nodes[3].lag_ms),
            (Some(4), Some(11))
        );
        assert_eq!(join(&maps, 2).await, (map, 0));

        sleep(UNREACHABLE_AFTER).await;
        let (map, asked) = join(&maps, 1).await;
        assert_eq!(
            (away(&map), asked, map.commits),
            (vec![false, true, false], 2, 21)
        );
        assert!(map.complete && map.nodes.len() == 4 && !map.nodes[1].leading);
    }

    #[test]
    fn start_of_a_long_map_has_the_neighbours_and_every_other_region() {
        let mut map = map_of(CellId::HOME);
        map.nodes = (0..330).map(|node| offline_node(&voter(node))).collect();
        map.nodes.sort_by_key(|node| node.region.to_string());
        put_neighbours_first(&mut map, &voter(1).region);
        let regions = Vec::from_iter(map.nodes.iter().map(|node| node.region.as_str()));
        assert_eq!((&regions[..32], regions.len()), (&["WEUR"; 32][..], 330));
        assert_eq!(regions[32..36], ["APAC", "ENAM", "APAC", "ENAM"]);
    }
}
