//! A primary and three replicas, with links as bad as a test wants.
//!
//! Each link is a [`StreamProxy`] followed by a [`Relay`] of the WAN emulation. It carries the stream, and the requests that
//! the replica forwards.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use tempfile::TempDir;
use tidemark_deploy::{Link, Relay};

use crate::cluster::{CLUSTER_SECRET, PRIMARY_REGION};
use crate::node::Node;
use crate::stream_proxy::StreamProxy;
use crate::{agreement, wait};

/// Where the replicas are.
const REGIONS: [&str; 3] = ["WEUR", "APAC", "OC"];

/// The link between a replica and the primary.
#[derive(Debug)]
pub struct ReplicaLink {
    /// The hop next to the replica, which breaks connections and disrupts messages.
    pub proxy: StreamProxy,
    /// The hop next to the primary, which adds delay and jitter, and can be cut.
    pub relay: Relay,
}

/// A running primary and its replicas, with the links between them.
#[derive(Debug)]
pub struct LaggingCluster {
    /// The primary.
    pub primary: Node,
    /// The replicas.
    pub replicas: Vec<Node>,
    /// The link of each replica.
    pub links: Vec<ReplicaLink>,
    // Declared last, so that the directory is removed after the processes are killed.
    _directory: TempDir,
}

impl LaggingCluster {
    /// Starts all nodes, and waits until they are ready. The links start healthy. `seed` drives their random faults.
    pub async fn start(program: &str, seed: u64) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-test-")
            .tempdir()
            .expect("make a temporary directory");
        let node = |role: &str, region: &str, more: Vec<String>| {
            let words = [role, "--region", region, "--cluster-secret", CLUSTER_SECRET];
            let words = words.map(str::to_owned).into_iter().chain(more).collect();
            let home = directory.path().join(format!("{role}-{region}"));
            Node::new(
                &format!("{role} {region}"),
                Path::new(program),
                &home,
                words,
            )
        };
        let mut primary = node("primary", PRIMARY_REGION, Vec::new());
        let mut links = Vec::new();
        let mut replicas = Vec::new();
        for (number, region) in (0..).zip(REGIONS) {
            let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            let seed = seed ^ number;
            let relay = Relay::start(any, primary.address(), Link::default(), seed).await;
            let relay = relay.expect("start a relay on loopback");
            let proxy = StreamProxy::start(relay.address(), seed).await;
            let proxy = proxy.expect("start a relay on loopback");
            let upstream = format!("http://{}", proxy.address());
            replicas.push(node(
                "replica",
                region,
                // No compression: reordered compressed messages would look like corruption.
                ["--upstream", &upstream, "--replication-compression", "none"]
                    .map(str::to_owned)
                    .into(),
            ));
            links.push(ReplicaLink { proxy, relay });
        }
        primary.start();
        primary.ready().await;
        for replica in &mut replicas {
            replica.start();
        }
        for replica in &mut replicas {
            replica.ready().await;
        }
        Self {
            primary,
            replicas,
            links,
            _directory: directory,
        }
    }

    /// All nodes, the primary first.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.primary).chain(&self.replicas)
    }

    /// See [`Cluster::verified`](crate::Cluster::verified).
    pub async fn verified(&self) {
        let nodes: Vec<_> = self.nodes().collect();
        agreement::verified(&nodes, wait::SOON).await;
    }

    /// Stops all nodes gracefully, the replicas first.
    pub async fn stop(&mut self) {
        for replica in &mut self.replicas {
            replica.stop().await;
        }
        self.primary.stop().await;
    }
}
