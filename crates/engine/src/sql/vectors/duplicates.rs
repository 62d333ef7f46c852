//! Works around libSQL's issue 2197: deleting a vector from an index can make an identical vector unfindable.
//!
//! A vector index is a graph in which no node has edges to two identical vectors. So a duplicate is reachable only through the
//! original. Before libSQL deletes the original, this module redirects its neighbours' edges to the duplicate. Finding other incoming
//! edges would need a full scan, so the nearest neighbours get extra edges instead, provided that all other nodes stay reachable.

use std::ffi::CString;

use super::{EDGE_BYTES, Layout, SHADOW};
use crate::ffi::{Block, Code, Connection};

/// The offset of the distance within an edge. The rowid follows it.
const DISTANCE_OFFSET: u64 = 4;
/// The offset of the edge count within a block.
const COUNT_OFFSET: u64 = 8;
/// The largest distance at which two vectors may be equal, allowing for rounding.
const DISTANCE_MAX: f32 = 1e-4;

/// New edges to the duplicate vector are added until it has this many.
const LINKS_MIN: u32 = 4;

struct Edge {
    /// The edge's index within its node.
    at: u64,
    distance: f32,
    to: i64,
}

/// Redirects the edges of a graph node to its duplicate, if it has one. Call just before libSQL deletes the node's row.
pub(crate) fn before_node_is_deleted(
    connection: &Connection,
    table: &str,
    rowid: i64,
) -> Result<(), Code> {
    let (Some(index), Ok(table)) = (table.strip_suffix(SHADOW), CString::new(table)) else {
        return Ok(());
    };
    let (Some(layout), Some(node)) = (
        Layout::of(connection, index)?,
        connection.block(&table, rowid)?,
    ) else {
        return Ok(());
    };
    let mut neighbours = edges(&node, layout)?;
    neighbours.sort_by(|one, other| one.distance.total_cmp(&other.distance));
    let vector = |block: &Block<'_>| block.read(layout.head_bytes, layout.vector_bytes);
    for near in &neighbours {
        if near.distance.abs() <= DISTANCE_MAX
            && near.to != rowid
            && let Some(block) = connection.block(&table, near.to)?
            && vector(&block)? == vector(&node)?
        {
            let twin = Twin {
                rowid: near.to,
                vector: node.read(layout.neighbour_offset(near.at), layout.neighbour_bytes)?,
                edges: edges(&block, layout)?,
            };
            let mut links = 0;
            let others = neighbours
                .iter()
                .filter(|edge| ![rowid, twin.rowid].contains(&edge.to));
            for neighbour in others {
                if let Some(block) = connection.block(&table, neighbour.to)? {
                    let may_add = links < LINKS_MIN;
                    links += u32::from(twin.link(
                        &block,
                        layout,
                        (rowid, neighbour.distance),
                        may_add,
                    )?);
                }
            }
            break;
        }
    }
    Ok(())
}

/// A graph node with the same vector as the deleted node, which takes over its edges.
struct Twin {
    rowid: i64,
    /// The vector in the form that edges store, which may be compressed.
    vector: Vec<u8>,
    edges: Vec<Edge>,
}

impl Twin {
    /// Gives a neighbour of the deleted node an edge to this one. Returns whether the neighbour has one now.
    fn link(
        &self,
        neighbour: &Block<'_>,
        layout: Layout,
        (deleted, distance): (i64, f32),
        may_add: bool,
    ) -> Result<bool, Code> {
        let edges = edges(neighbour, layout)?;
        let to = |rowid| edges.iter().find(|edge| edge.to == rowid);
        if to(self.rowid).is_some() {
            return Ok(true);
        }
        let count = edges.len() as u64;
        let at = if let Some(back) = to(deleted) {
            back.at
        } else if !may_add {
            return Ok(false);
        } else if count < layout.neighbours_max {
            neighbour.write(COUNT_OFFSET, &(count + 1).to_le_bytes()[..2])?;
            count
        } else if let Some(shared) = self.edges.iter().find_map(|edge| to(edge.to)) {
            // Reuse this edge's slot: its target stays reachable through the duplicate.
            shared.at
        } else {
            return Ok(false);
        };
        if to(deleted).is_none() {
            neighbour.write(layout.neighbour_offset(at), &self.vector)?;
        }
        let rest = [&distance.to_le_bytes()[..], &self.rowid.to_le_bytes()].concat();
        neighbour.write(layout.edge_offset(at) + DISTANCE_OFFSET, &rest)?;
        Ok(true)
    }
}

fn edges(block: &Block<'_>, layout: Layout) -> Result<Vec<Edge>, Code> {
    let count = block.read(COUNT_OFFSET, 2)?;
    let count = u64::from(u16::from_le_bytes([count[0], count[1]])).min(layout.neighbours_max);
    let bytes = block.read(layout.edge_offset(0), count * EDGE_BYTES)?;
    let (edges, _) = bytes.as_chunks::<16>();
    let edges = (0..).zip(edges).map(|(at, edge)| {
        let [_, _, _, _, a, b, c, d, to @ ..] = *edge;
        Edge {
            at,
            distance: f32::from_le_bytes([a, b, c, d]),
            to: i64::from_le_bytes(to),
        }
    });
    Ok(edges.collect())
}
