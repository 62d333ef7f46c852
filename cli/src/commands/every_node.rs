//! Finds all nodes of a cluster, for commands that must send a request to each.

use std::fmt;

use anyhow::{Context as _, ensure};
use tidemark_client::{NodeClient, NodeError};
use tidemark_protocol::NodeId;
use tidemark_protocol::cluster::{ClusterMap, KnownReplica, Unlisted, UnlistedCause};

use crate::access::{NodeArgs, Nodes, explain};

/// The map of the cluster, and the credentials for requests to each of its nodes.
pub(crate) struct EveryNode {
    pub(crate) map: ClusterMap,
    given: Nodes,
    /// The node that returned `map`.
    entry: NodeClient,
}

/// A voter or a replica to send a request to.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The node's id, in hexadecimal.
    pub(crate) id: String,
    pub(crate) region: String,
    pub(crate) url: Option<String>,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} in {}", self.id, self.region)
    }
}

impl EveryNode {
    /// Requests the cluster map from the given nodes in turn, until one returns a map that it got from a leader.
    pub(crate) async fn find(args: &NodeArgs) -> anyhow::Result<Self> {
        let given = args.resolve()?;
        let mut failure = None;
        for url in &given.urls {
            let client = given.access.node(url)?;
            match client.cluster_map().await {
                Ok(map) if map.complete || map.cells.iter().any(|it| it.away) => {
                    return Ok(Self {
                        map,
                        given,
                        entry: client,
                    });
                }
                Ok(_) => failure = Some(anyhow::anyhow!("{url} reaches no leader")),
                Err(error) => failure = Some(explain(&client, error)),
            }
        }
        Err(failure
            .expect("there is a URL")
            .context("list the nodes of the cluster"))
    }

    /// Returns the voters, and the replicas that are connected.
    pub(crate) fn nodes(&self) -> Vec<Node> {
        let nodes = self.map.nodes.iter().map(|it| Node {
            id: it.node.to_string(),
            region: it.region.to_string(),
            url: it.url.clone(),
        });
        nodes.collect()
    }

    async fn known_replicas(&self) -> anyhow::Result<Vec<KnownReplica>> {
        let known = self.entry.known_replicas().await;
        let known = known.map_err(|error| explain(&self.entry, error));
        known.context("list the replicas that are not connected")
    }

    /// Whether the token lacks the right to list the replicas that are not connected.
    pub(crate) async fn lacks_right(&self) -> bool {
        let known = self.entry.known_replicas().await;
        matches!(known, Err(NodeError::Rejected(rejection)) if rejection.status() == 403)
    }

    /// Returns the known replicas that are now disconnected, and warnings about why that list may be incomplete. `with_old_releases`
    /// adds a warning for cells created before 0.3.0, when replicas were not yet recorded.
    pub(crate) async fn offline_replicas(
        &self,
        with_old_releases: bool,
    ) -> (Vec<Node>, Vec<String>) {
        let mut caveats = self.leaderless_cells();
        let known = self.known_replicas().await.unwrap_or_else(|error| {
            caveats.push(format!("{error:#}"));
            Vec::new()
        });
        let mut absent = Vec::new();
        for replicas in known.chunk_by(|one, next| one.node == next.node) {
            let (first, id) = (&replicas[0], replicas[0].node.to_string());
            if let Some(unlisted) = first.unlisted {
                if with_old_releases || unlisted.cause != UnlistedCause::Upgraded {
                    caveats.push(describe_unlisted(unlisted, &id, &known));
                }
                continue;
            }
            if replicas.len() > 1 {
                let urls = Vec::from_iter(replicas.iter().filter_map(|it| it.url.as_deref()));
                caveats.push(format!(
                    "the replicas at {} have had one id, because a data directory was copied. Stop them, erase their data directories, and add --forget {id}",
                    urls.join(" and ")
                ));
            }
            if !self.is_on_map(&id) {
                let (region, url) = (first.region.to_string(), first.url.clone());
                absent.push(Node { id, region, url });
            }
        }
        (absent, caveats)
    }

    pub(crate) fn is_on_map(&self, id: &str) -> bool {
        self.map.nodes.iter().any(|it| it.node.to_string() == id)
    }

    /// Removes a departed replica from the cluster's list of known replicas. Returns whether it was listed.
    pub(crate) async fn forget(&self, node: NodeId) -> anyhow::Result<bool> {
        let id = node.to_string();
        ensure!(
            !self.is_on_map(&id),
            "--forget {id} names a voter or a connected replica: remove the voter from its cell, or stop the replica and wait half a minute"
        );
        let is_known = self
            .known_replicas()
            .await?
            .iter()
            .any(|it| it.node == node);
        if is_known {
            let forgotten = self.entry.forget_replica(node).await;
            let forgotten = forgotten.map_err(|error| explain(&self.entry, error));
            forgotten.with_context(|| format!("forget the replica {id}"))?;
        }
        Ok(is_known)
    }

    /// Returns a message for each cell that has no leader, and whose replicas are therefore unknown.
    fn leaderless_cells(&self) -> Vec<String> {
        let away = self.map.cells.iter().filter(|it| it.away);
        away.map(|it| {
            format!(
                "cell {} has no leader, so its replicas are not known",
                it.id
            )
        })
        .collect()
    }

    /// Sends a request to one node. `answered_by` extracts the responder's id, to detect a URL that leads to another node.
    pub(crate) async fn ask<T>(
        &self,
        node: &Node,
        request: impl AsyncFn(&NodeClient) -> Result<T, NodeError>,
        answered_by: impl Fn(&T) -> &str,
    ) -> anyhow::Result<T> {
        let url = node
            .url
            .as_deref()
            .context("it has no URL: start it with --advertise")?;
        let first = &self.given.urls[0];
        let client = self.given.access.with_token_for(first).node(url)?;
        let answer = request(&client)
            .await
            .map_err(|error| explain(&client, error))?;
        let other = answered_by(&answer);
        // A replica that restarts on an empty disk keeps its URL under a new id, and its old id leaves the map.
        ensure!(
            other == node.id || self.is_on_map(&node.id),
            "its URL {url} now leads to node {other}, which may have replaced it. If so, forget it with DELETE /tidemark/v1/replicas/{}",
            node.id
        );
        ensure!(
            other == node.id,
            "its URL {url} leads to node {other}: give each node an --advertise of its own"
        );
        Ok(answer)
    }
}

/// Formats the warning that a cell's list of replicas may be incomplete. It names the known replicas, so that the operator can check
/// for others before dismissing the warning with `--forget`.
fn describe_unlisted(
    Unlisted { cell, cause }: Unlisted,
    id: &str,
    known: &[KnownReplica],
) -> String {
    let event = match cause {
        UnlistedCause::Upgraded => "began under a release before 0.3.0",
        UnlistedCause::Recovered => "was recovered",
        UnlistedCause::Lost => {
            "was removed as lost (nothing reaches its backup or its voters' disks: delete them)"
        }
    };
    let name = |it: &KnownReplica| it.url.clone().unwrap_or_else(|| it.node.to_string());
    let mut listed = Vec::from_iter(known.iter().filter(|it| it.unlisted.is_none()).map(name));
    listed.sort_unstable();
    listed.dedup();
    let listed = if listed.is_empty() {
        "none".to_owned()
    } else {
        listed.join(", ")
    };
    format!(
        "cell {cell} {event}, so the cluster may have had replicas that are not on record. On record: {listed}. \
         Connect each other replica until it appears here, or erase its disk. Only then add --forget {id}"
    )
}
