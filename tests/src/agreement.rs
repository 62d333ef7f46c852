//! Checks that nodes have every database at the same position, and that its pages match the checksum.

use std::time::Duration;

use tidemark_protocol::{DatabaseId, Position};

use crate::node::Node;
use crate::wait;

/// The catalogue's name in API paths.
const CATALOGUE: &str = "catalogue";

/// Waits until all nodes have the same databases at the same positions. Returns the positions by UUID.
pub(crate) async fn settled(nodes: &[&Node], deadline: Duration) -> Vec<(String, Position)> {
    let what = "all nodes have the same positions";
    wait::every(wait::STATUS_INTERVAL, what, deadline, async || {
        let mut all = Vec::new();
        for node in nodes {
            let status = node.api().status().await.ok()?;
            let mut positions: Vec<_> = status
                .databases
                .iter()
                .map(|database| (database.uuid.to_string(), database.position))
                .collect();
            positions.sort_by(|a, b| a.0.cmp(&b.0));
            all.push(positions);
        }
        let first = all.swap_remove(0);
        all.iter().all(|other| *other == first).then_some(first)
    })
    .await
}

/// Waits until all nodes agree, then has each recompute the checksums of all databases from their pages. Panics if any differs from
/// the checksum in its position.
pub(crate) async fn verified(nodes: &[&Node], deadline: Duration) {
    let catalogue = DatabaseId::CATALOGUE.to_string();
    for (uuid, position) in settled(nodes, deadline).await {
        for node in nodes {
            let database = if uuid == catalogue { CATALOGUE } else { &uuid };
            let found = node.api().verify(database).await;
            // The catalogue may advance in the background, for example when the home cell acknowledges a new database.
            let has_advanced = uuid == catalogue && found.position.seq > position.seq;
            if !has_advanced {
                assert_eq!(found.position, position, "{uuid} on {}", node.name());
            }
            assert!(
                found.intact,
                "{uuid} on {} is not intact: {found:?}",
                node.name()
            );
        }
    }
}
