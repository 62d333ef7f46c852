//! Checks whether replicas have caught up with the primary, without validating each response's format.

use std::collections::HashMap;
use std::time::Duration;

use tidemark_protocol::{DatabaseId, Position};
use tidemark_tests::{Cluster, Node};

/// The time between two polls.
const POLL: Duration = Duration::from_millis(20);

/// Waits until every replica is at most `max_lag` transactions behind the primary in each database.
pub(crate) async fn agreed(cluster: &Cluster, max_lag: u64, limit: Duration) -> anyhow::Result<()> {
    let agreed = async {
        while !cluster_agrees(cluster, max_lag).await {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(limit, agreed).await?;
    Ok(())
}

async fn cluster_agrees(cluster: &Cluster, max_lag: u64) -> bool {
    let Some(primary) = positions(&cluster.primary).await else {
        return false;
    };
    for replica in &cluster.replicas {
        let has = |(database, at): (&DatabaseId, &Position), there: &HashMap<_, Position>| {
            there
                .get(database)
                .is_some_and(|there| there.seq.0 + max_lag >= at.seq.0)
        };
        match positions(replica).await {
            Some(there) if primary.iter().all(|one| has(one, &there)) => {}
            _ => return false,
        }
    }
    true
}

async fn positions(node: &Node) -> Option<HashMap<DatabaseId, Position>> {
    let status = Cluster::client(node).node_status().await.ok()?;
    let databases = status.databases.into_iter();
    Some(
        databases
            .map(|database| (database.uuid, database.position))
            .collect(),
    )
}
