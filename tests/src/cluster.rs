//! A primary and replicas. Each replica reaches the primary through its own relay (TCP proxy).

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tidemark_client::{Client, ClientBuilder};
use tidemark_deploy::{Link, Relay};
use tidemark_protocol::Position;

use crate::agreement;
use crate::node::Node;

/// Region of the primary.
pub(crate) const PRIMARY_REGION: &str = "ENAM";
/// The secret with which nodes authenticate to each other.
pub(crate) const CLUSTER_SECRET: &str = "secret-of-the-tests";

/// Where a replica is and how far from the primary.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// The replica's region.
    pub region: &'static str,
    /// The link between the replica and the primary.
    pub link: Link,
}

impl Place {
    /// A region at no distance.
    pub fn near(region: &'static str) -> Self {
        Self {
            region,
            link: Link::default(),
        }
    }

    /// A region at this one-way delay.
    pub fn at(region: &'static str, delay: Duration) -> Self {
        Self {
            region,
            link: Link::with_delay(delay),
        }
    }
}

/// Nodes that run, and the links between them.
#[derive(Debug)]
pub struct Cluster {
    /// The primary.
    pub primary: Node,
    /// One replica per `Place`.
    pub replicas: Vec<Node>,
    /// The link of each replica to its upstream.
    pub links: Vec<Relay>,
    /// The relay from clients to each node, the primary first. The node advertises the relay's address. Empty unless the cluster is
    /// [seen from](Cluster::seen_from) a distance.
    pub fronts: Vec<Relay>,
    // Declared last, so that the directory is removed after the processes are killed.
    _directory: TempDir,
}

impl Cluster {
    /// Starts a primary and a replica per place, and waits until all are ready.
    pub async fn start(program: &str, places: &[Place]) -> Self {
        Self::with_flags(program, places, &[]).await
    }

    /// Like [`Cluster::start`], with these flags on every node's command line.
    pub async fn with_flags(program: &str, places: &[Place], words: &[&str]) -> Self {
        Self::begin(program, places, words, &[]).await
    }

    /// Like [`Cluster::start`], with these emulated links between clients and each node, the primary first.
    pub async fn seen_from(program: &str, places: &[Place], distances: &[Link]) -> Self {
        assert_eq!(distances.len(), 1 + places.len(), "one per node");
        Self::begin(program, places, &[], distances).await
    }

    async fn begin(program: &str, places: &[Place], words: &[&str], distances: &[Link]) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-test-")
            .tempdir()
            .expect("make a temporary directory");
        let program = Path::new(program);
        let home = |region: &str| directory.path().join(region);
        let arguments = |role: &str, region: &str| {
            let own = [role, "--region", region, "--cluster-secret", CLUSTER_SECRET];
            own.iter()
                .chain(words)
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>()
        };
        let mut primary = Node::new(
            "primary",
            program,
            &home(PRIMARY_REGION),
            arguments("primary", PRIMARY_REGION),
        );
        let mut links = Vec::new();
        let mut replicas = Vec::new();
        for (seed, Place { region, link }) in (0..).zip(places) {
            let relay = Relay::start(anywhere(), primary.address(), *link, seed).await;
            let relay = relay.expect("start a relay on loopback");
            let mut words = arguments("replica", region);
            words.extend([
                "--upstream".to_owned(),
                format!("http://{}", relay.address()),
            ]);
            replicas.push(Node::new(
                &format!("replica {region}"),
                program,
                &home(region),
                words,
            ));
            links.push(relay);
        }
        let mut fronts = Vec::new();
        let nodes = std::iter::once(&mut primary).chain(&mut replicas);
        for (node, (seed, distance)) in nodes.zip((0..).zip(distances)) {
            let front = Relay::start(anywhere(), node.address(), *distance, seed).await;
            let front = front.expect("start a relay on loopback");
            let url = format!("http://{}", front.address());
            node.add_arguments(["--advertise".to_owned(), url]);
            fronts.push(front);
        }
        let mut cluster = Self {
            primary,
            replicas,
            links,
            fronts,
            _directory: directory,
        };
        cluster.primary.start();
        cluster.primary.ready().await;
        for replica in &mut cluster.replicas {
            replica.start();
        }
        for replica in &mut cluster.replicas {
            replica.ready().await;
        }
        cluster
    }

    /// All nodes, the primary first.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.primary).chain(&self.replicas)
    }

    /// The Rust client, speaking to `node` alone.
    pub fn client(node: &Node) -> Client {
        Client::builder(node.url())
            .build()
            .expect("a client of a loopback URL")
    }

    /// Waits until every node has every database of the primary at the primary's position; returns the
    /// positions by UUID.
    pub async fn settled(&self, deadline: Duration) -> Vec<(String, Position)> {
        let nodes: Vec<_> = self.nodes().collect();
        agreement::settled(&nodes, deadline).await
    }

    /// Waits until all nodes agree, then has each recompute the checksums of all databases from their pages. Panics if any differs
    /// from the checksum in its position.
    pub async fn verified(&self, deadline: Duration) {
        let nodes: Vec<_> = self.nodes().collect();
        agreement::verified(&nodes, deadline).await;
    }

    /// A builder for a client that connects through `fronts`. It has only the primary's URL, and must discover the others.
    pub fn from_afar(&self) -> ClientBuilder {
        Client::builder(format!("http://{}", self.fronts[0].address()))
    }

    /// Stops all nodes gracefully, the replicas first.
    pub async fn stop(&mut self) {
        for replica in &mut self.replicas {
            replica.stop().await;
        }
        self.primary.stop().await;
    }
}

fn anywhere() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 0))
}
