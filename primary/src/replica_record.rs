//! What a cell records about a replica that has connected.

use std::collections::BTreeSet;

use tidemark_catalogue::replicas::ReplicaRecord;
use tidemark_protocol::NodeId;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_replication::Feed;

/// Returns the record of a replica that has just connected.
pub(crate) fn record_of_connected(replica: KnownReplica, feed: &Feed) -> ReplicaRecord {
    let others = connections(feed, replica.node).into_iter().flatten();
    let mut shared_by = BTreeSet::from_iter(others.chain(replica.url.clone()));
    if shared_by.len() > 1 {
        tracing::warn!(replica = %replica.node, urls = ?shared_by, "several replicas have one id, because a data directory was copied");
    } else {
        shared_by.clear();
    }
    ReplicaRecord { replica, shared_by }
}

/// Returns the URL of each connection that a replica has now, to this voter or to a parent.
pub(crate) fn connections(feed: &Feed, node: NodeId) -> Vec<Option<String>> {
    let children = feed.children().into_iter().map(|(_, child)| child);
    let all = feed.replicas().into_iter().chain(children);
    all.filter(|it| it.node == node).map(|it| it.url).collect()
}
