//! What a cell records about a replica that has connected.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidemark_protocol::cluster::{KnownReplica, Unlisted};
use tidemark_protocol::{Epoch, NodeId, Region};
use tidemark_replication::Feed;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaRecord {
    #[serde(flatten)]
    pub(crate) replica: KnownReplica,
    /// If several replicas were ever connected under this id at one time, these are their URLs. A data directory was copied.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    shared_by: BTreeSet<String>,
}

impl ReplicaRecord {
    /// Returns the record of a replica that has just connected.
    pub(crate) fn new(replica: KnownReplica, feed: &Feed) -> Self {
        let others = connections(feed, replica.node).into_iter().flatten();
        let mut shared_by = BTreeSet::from_iter(others.chain(replica.url.clone()));
        if shared_by.len() > 1 {
            tracing::warn!(replica = %replica.node, urls = ?shared_by, "several replicas have one id, because a data directory was copied");
        } else {
            shared_by.clear();
        }
        Self { replica, shared_by }
    }

    /// Returns the record that stands for the replicas which a cell may have failed to list. Its id is different in each `epoch`,
    /// so that a script which forgets one does not confirm a later loss.
    pub(crate) fn of_unlisted(unlisted: Unlisted, epoch: Epoch, region: Region) -> Self {
        let replica = KnownReplica {
            node: NodeId(!(u64::from(unlisted.cell.0) << 32 | u64::from(epoch.0))),
            region,
            url: None,
            unlisted: Some(unlisted),
        };
        let shared_by = BTreeSet::new();
        Self { replica, shared_by }
    }

    /// Takes the place of an earlier record of the same id. An id that was shared stays shared.
    pub(crate) fn add_to(mut self, all: &mut BTreeMap<NodeId, Self>) {
        let earlier = all.remove(&self.replica.node);
        self.shared_by
            .extend(earlier.into_iter().flat_map(|it| it.shared_by));
        all.insert(self.replica.node, self);
    }

    /// Returns the replica, or each of those that share its id.
    pub(crate) fn into_replicas(self) -> Vec<KnownReplica> {
        if self.shared_by.is_empty() {
            return vec![self.replica];
        }
        let at = |url| KnownReplica {
            url: Some(url),
            ..self.replica.clone()
        };
        self.shared_by.into_iter().map(at).collect()
    }
}

/// Returns the URL of each connection that a replica has now, to this voter or to a parent.
pub(crate) fn connections(feed: &Feed, node: NodeId) -> Vec<Option<String>> {
    let children = feed.children().into_iter().map(|(_, child)| child);
    let all = feed.replicas().into_iter().chain(children);
    all.filter(|it| it.node == node).map(|it| it.url).collect()
}
