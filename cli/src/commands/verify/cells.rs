//! Finds the cell of each node, and the leaders of all cells.

use anyhow::{Context as _, anyhow};
use tidemark_client::{CellId, Role};
use tidemark_protocol::cluster::ClusterMap;

use super::Node;
use crate::access::Access;

/// Returns the map of the cluster, from the first node that answers.
pub(super) async fn map(nodes: &[Node], access: &Access) -> anyhow::Result<ClusterMap> {
    let mut outcome = Err(anyhow!("no node was named"));
    for node in nodes {
        match access.node(&node.url)?.cluster_map().await {
            Ok(map) => return Ok(map),
            Err(error) => outcome = Err(error).context(format!("ask '{}' for them", node.url)),
        }
    }
    outcome
}

/// Gives each node its cell, and adds the leaders of all cells. Returns the cells that are left out, each with the reason.
pub(super) async fn assign(
    nodes: &mut Vec<Node>,
    map: &ClusterMap,
    access: &Access,
) -> anyhow::Result<Vec<String>> {
    for node in nodes.iter_mut().filter(|node| node.has_catalogue()) {
        let unknown = || {
            format!(
                "the cell of '{}' is not known: try again when it has a leader",
                node.url
            )
        };
        node.cell = Some(cell_of(node, map, access).await.with_context(unknown)?);
    }
    let mut left_out = Vec::new();
    for cell in &map.cells {
        let leads = |node: &Node| node.status.leading && node.cell == Some(cell.id);
        if nodes.iter().any(leads) {
            continue;
        }
        match find_leader(cell.id, map, access).await {
            Ok(leader) => {
                // Replace the node's old entry: it may have become the leader since the first request.
                nodes.retain(|known| known.id() != leader.id());
                nodes.push(leader);
            }
            Err(error) => left_out.push(format!(
                "cell {} ({}): {error:#}. Name its leader with --url, or try again when it has one",
                cell.id, cell.region
            )),
        }
    }
    Ok(left_out)
}

/// Finds a cell's leader by trying its voters. The cluster map lacks the leader of a cell that was slow to respond.
async fn find_leader(cell: CellId, map: &ClusterMap, access: &Access) -> anyhow::Result<Node> {
    let mut voters = Vec::from_iter(&map.nodes);
    voters.retain(|it| it.role == Role::Primary && it.cells == [cell]);
    voters.sort_by_key(|it| !it.leading);
    let mut why = anyhow!("none of its voters leads");
    for voter in voters {
        let Some(url) = &voter.url else { continue };
        match Node::connect(url, access).await {
            Ok(node) if node.status.leading && node.id() == voter.node => {
                let cell = Some(cell);
                return Ok(Node { cell, ..node });
            }
            Ok(_) => {}
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// A voter's own cell, or the one whose catalogue a replica has.
async fn cell_of(node: &Node, map: &ClusterMap, access: &Access) -> Option<CellId> {
    let voter = match node.status.role {
        Role::Primary => node.id(),
        Role::Replica => {
            let url = node.status.primary_url.as_ref()?;
            match map.nodes.iter().find(|it| it.url.as_ref() == Some(url)) {
                Some(listed) => listed.node,
                None => Node::connect(url, access).await.ok()?.id(),
            }
        }
    };
    map.nodes
        .iter()
        .find(|it| it.node == voter)?
        .cells
        .first()
        .copied()
}
