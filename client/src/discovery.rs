//! Discovers the nodes of a cluster and measures their latency, in periodic rounds.
//!
//! 1. When a round is due, the next user request starts it in the background. An idle client sends nothing.
//! 2. The round probes a few nodes concurrently, each with two `GET /ready` without a token. The faster one gives the round-trip
//!    time, because the first may include connection setup.
//! 3. The client switches to the fastest healthy node, if it is clearly faster than the current one.
//! 4. Some rounds also fetch the cluster's list of nodes. If it has a new node, steps 2 and 3 repeat.
//!
//! Only one round runs at a time, and each of its requests has a timeout. A failed probe only lowers that node's rank.

use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap};
use tidemark_protocol::cluster::{CLUSTER_PATH, ClusterMap};
use tidemark_protocol::headers::{CLUSTER, DEADLINE, SERVED_BY};
use tidemark_protocol::node::Role;
use tidemark_protocol::{ClusterId, NodeId, steps_down_from_tls};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::answer::ServedBy;
use crate::builder::base_url;
use crate::client::Client;
use crate::node_selection::{NodeUrl, ProbeResult};
use crate::nodes::{KnownNode, Nearest, Nodes};
use crate::transport::Reply;

/// How long a probe may take, with both requests and a connection. A node across the world needs half of this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for fetching the cluster map, and the deadline sent to the node, which may have to query the leader.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);
const MAP_DEADLINE_HEADER: &str = "1500ms";

impl Client {
    /// Discovers the cluster now, switches to the nearest node, and returns all known nodes, the best first. Call this if the
    /// first requests should not go to the node that was given first. Without
    /// [`ClientBuilder::nearest`](crate::ClientBuilder::nearest) it sends nothing.
    pub async fn look_around(&self) -> Vec<KnownNode> {
        if let Nodes::Nearest(nearest) = self.nodes() {
            let asked = Instant::now();
            let round_lock = nearest.round_lock.lock().await;
            if !nearest.selection().round_began_after(asked) {
                nearest.selection().begin_round(Instant::now());
                self.discover(nearest).await;
            }
            drop(round_lock);
        }
        self.known_nodes()
    }

    /// Returns the known nodes in order of preference. Nothing is sent.
    pub fn known_nodes(&self) -> Vec<KnownNode> {
        self.nodes().known()
    }

    /// Starts a discovery round in the background, if one is due and none is running.
    pub(crate) fn discover_if_due(&self) {
        let Nodes::Nearest(nearest) = self.nodes() else {
            return;
        };
        let Ok(round_lock) = Arc::clone(&nearest.round_lock).try_lock_owned() else {
            return;
        };
        if !nearest.selection().begin_round_if_due(Instant::now()) {
            return;
        }
        let client = self.clone();
        // The task can be detached: each of its requests has a timeout.
        tokio::spawn(async move {
            if let Nodes::Nearest(nearest) = client.nodes() {
                client.discover(nearest).await;
            }
            drop(round_lock);
        });
    }

    async fn discover(&self, nearest: &Nearest) {
        let before = self.nodes().preferred();
        self.probe_some(nearest).await;
        let map_from = nearest.selection().map_source();
        if let Some(node) = map_from {
            match timeout(MAP_TIMEOUT, self.map(&node)).await {
                Ok(Some(map)) => {
                    let has_new = nearest
                        .selection()
                        .apply_map(&map, |url| advertised_url(url, &nearest.given));
                    if has_new {
                        self.probe_some(nearest).await;
                    }
                }
                Ok(None) | Err(_) => tracing::debug!(%node, "no map of the cluster from this node"),
            }
        }
        let after = self.nodes().preferred();
        if before != after {
            tracing::info!(%before, %after, "turning to a nearer node");
        }
    }

    /// Probes some of the nodes, and switches to the nearest.
    async fn probe_some(&self, nearest: &Nearest) {
        let urls = nearest.selection().probes(Instant::now());
        let mut probes = JoinSet::new();
        for url in urls {
            let client = self.clone();
            probes.spawn(async move {
                let seen = timeout(PROBE_TIMEOUT, client.probe(&url)).await;
                (url, seen.ok().flatten())
            });
        }
        while let Some(probed) = probes.join_next().await {
            if let Ok((url, seen)) = probed {
                nearest.selection().record_probe(&url, seen);
            }
        }
        nearest.selection().end_round(Instant::now(), self.jitter());
    }

    async fn map(&self, node: &NodeUrl) -> Option<ClusterMap> {
        let url = format!("{node}{CLUSTER_PATH}");
        let mut request = self.http().get(url).header(DEADLINE, MAP_DEADLINE_HEADER);
        if let Some(token) = self.authorization() {
            request = request.header(AUTHORIZATION, token);
        }
        let response = request.send().await.ok()?.error_for_status().ok()?;
        let headers = response.headers().clone();
        let body = self.read(response).await.ok()?;
        Reply::new(headers, body).result().ok()
    }

    /// Returns the node's identity and round trip, if it can serve.
    async fn probe(&self, node: &NodeUrl) -> Option<ProbeResult> {
        let url = format!("{node}/ready");
        let mut round_trip = Duration::MAX;
        let mut headers = HeaderMap::new();
        for _ in 0..2 {
            let asked = Instant::now();
            let response = self.http().get(&url).send().await.ok()?;
            round_trip = round_trip.min(asked.elapsed());
            if !response.status().is_success() {
                return None;
            }
            headers = response.headers().clone();
            // Read the body to its end, so that the connection can be reused.
            self.read(response).await.ok()?;
        }
        let text = |name| headers.get(name)?.to_str().ok();
        let signature = text(SERVED_BY).and_then(|text| text.parse::<ServedBy>().ok());
        let signature = signature.as_ref();
        let number = |by: &ServedBy| u64::from_str_radix(&by.node, 16).ok().map(NodeId);
        Some(ProbeResult {
            node: signature.and_then(number),
            region: signature.and_then(|by| by.region.parse().ok()),
            role: signature.and_then(role),
            cluster: text(CLUSTER).and_then(|text| text.parse::<ClusterId>().ok()),
            round_trip,
        })
    }
}

fn role(by: &ServedBy) -> Option<Role> {
    match by.role.as_str() {
        "primary" => Some(Role::Primary),
        "replica" => Some(Role::Replica),
        _ => None,
    }
}

/// Validates a discovered node's URL.
fn advertised_url(url: &str, given: &[String]) -> Option<NodeUrl> {
    let base = base_url(url).ok()?;
    (!steps_down_from_tls(given, &base)).then(|| base.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_does_not_go_unencrypted_where_only_the_map_says_to() {
        let told =
            |url, given: &str| advertised_url(url, &[given.to_owned()]).map(|url| url.to_string());
        let plain = "http://10.0.0.1:8787";
        assert_eq!(told(plain, "http://a").as_deref(), Some(plain));
        assert_eq!(told(plain, "https://a"), None);
        for nonsense in ["", "10.0.0.1:8787", "ftp://10.0.0.1", "http://h/?q"] {
            assert_eq!(told(nonsense, "http://a"), None, "{nonsense}");
        }
    }
}
