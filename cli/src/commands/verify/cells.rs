//! Finds the cell of each node, and the leaders to compare it with.

use std::collections::BTreeSet;

use anyhow::Context as _;
use tidemark_client::{CellId, Role};
use tidemark_protocol::cluster::{ClusterMap, ClusterNode};

use super::Node;
use crate::access::Access;
use crate::terminal::note;

/// Returns the map of a cluster that has several cells.
pub(super) async fn map(nodes: &[Node], access: &Access) -> Option<ClusterMap> {
    for node in nodes {
        if let Ok(map) = access.node(&node.url).ok()?.cluster_map().await {
            return (!map.cells.is_empty()).then_some(map);
        }
    }
    None
}

/// Gives each node its cell, and adds the leaders of all cells from which the nodes have copies.
pub(super) async fn assign(
    nodes: &mut Vec<Node>,
    map: &ClusterMap,
    access: &Access,
) -> anyhow::Result<()> {
    let mut followed = BTreeSet::new();
    for node in &mut *nodes {
        let listed = map.nodes.iter().find(|it| it.node == node.id());
        followed.extend(listed.iter().flat_map(|it| it.cells.iter().copied()));
        if node.has_catalogue() {
            let unknown = || {
                format!(
                    "the cell of '{}' is not known: try again when it has a leader",
                    node.url
                )
            };
            node.cell = Some(cell_of(node, map, access).await.with_context(unknown)?);
            followed.extend(node.cell);
        }
    }
    for cell in followed {
        let leader = map.nodes.iter().find(|it| it.leading && it.cells == [cell]);
        let Some(ClusterNode {
            node,
            url: Some(url),
            ..
        }) = leader
        else {
            note!("the primary of cell {cell} is left out: it is not known");
            continue;
        };
        if nodes.iter().all(|known| known.id() != *node) {
            match Node::reach(url, access).await {
                Ok(leader) => nodes.push(Node {
                    cell: Some(cell),
                    ..leader
                }),
                Err(error) => note!("the primary of cell {cell} is left out: {error:#}"),
            }
        }
    }
    Ok(())
}

/// A voter's own cell, or the one whose catalogue a replica has.
async fn cell_of(node: &Node, map: &ClusterMap, access: &Access) -> Option<CellId> {
    let voter = match node.status.role {
        Role::Primary => node.id(),
        Role::Replica => {
            let url = node.status.primary_url.as_ref()?;
            match map.nodes.iter().find(|it| it.url.as_ref() == Some(url)) {
                Some(listed) => listed.node,
                None => Node::reach(url, access).await.ok()?.id(),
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
