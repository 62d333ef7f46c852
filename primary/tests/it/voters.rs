//! A cell of three voters in one process, over real sockets. Each has a runtime of its own, so that it can
//! be stopped from one moment to the next, as by a kill.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::middleware::map_request_with_state;
use prometheus_client::registry::Registry;
use tidemark_host::{DiskPath, TempDir};
use tidemark_net::ClusterSecret;
use tidemark_primary::{Primary, PrimaryConfig, Voter};
use tidemark_protocol::node::{Answer, DatabaseStatus};
use tidemark_protocol::{
    DatabaseId, Execute, Executed, Failure, Incarnation, Node, NodeId, Position, Sql,
};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::calls::{Operations, sent};
use crate::harness::start_registered;
use crate::image_link::ImageLink;

/// Longest that anything here may take.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// The cluster secret with which voters authenticate.
pub(crate) const SECRET: &str = "secret of the cell";

/// The voters, running or not.
pub(crate) struct Cell {
    pub(crate) images: ImageLink,
    /// The voter at which new requests get no answer. Its own requests still do.
    pub(crate) unreachable: watch::Sender<Option<NodeId>>,
    voters: Vec<Voter>,
    tune: fn(PrimaryConfig) -> PrimaryConfig,
    running: Mutex<BTreeMap<NodeId, Running>>,
    starts: AtomicU16,
    directory: TempDir,
}

struct Running {
    primary: Arc<Primary>,
    registry: Registry,
    runtime: Runtime,
}

impl Cell {
    /// Three voters that have begun to look for a leader.
    pub(crate) async fn start() -> Self {
        Self::start_tuned(|config| config).await
    }

    /// Like `start`, with settings changed by `tune`.
    pub(crate) async fn start_tuned(tune: fn(PrimaryConfig) -> PrimaryConfig) -> Self {
        let voters = [1, 2, 3].map(|node| Voter {
            node: NodeId(node),
            url: format!("http://{}", free_address()),
        });
        let cell = Self {
            voters: voters.to_vec(),
            images: ImageLink::default(),
            unreachable: watch::Sender::new(None),
            tune,
            running: Mutex::default(),
            starts: AtomicU16::new(0),
            directory: TempDir::new().unwrap(),
        };
        for voter in &voters {
            cell.start_voter(voter.node).await;
        }
        cell
    }

    /// Starts a voter on its files, as soon as its previous instance has released them.
    pub(crate) async fn start_voter(&self, node: NodeId) {
        let random = u64::from(self.starts.fetch_add(1, Ordering::Relaxed)) + 1;
        let voter = self.voters.iter().find(|v| v.node == node).unwrap();
        let address: SocketAddr = voter.url.strip_prefix("http://").unwrap().parse().unwrap();
        let config = (self.tune)(PrimaryConfig {
            voters: self.voters.clone(),
            cluster_secret: ClusterSecret::new(&[SECRET]).expect("plain text"),
            ..PrimaryConfig::new(
                self.home(node),
                node,
                Incarnation(u128::from(node.0)),
                "ENAM".parse().unwrap(),
                voter.url.clone(),
            )
        });
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let images = self.images.clone();
        let firewall = map_request_with_state((node, self.unreachable.subscribe()), hold_request);
        let started = runtime.spawn(async move {
            // The runtime of a voter that was just killed may still hold the address.
            let mut poller = Poller::new("the address is free");
            let listener = loop {
                match tokio::net::TcpListener::bind(address).await {
                    Ok(listener) => break listener,
                    Err(_held) => poller.pause().await,
                }
            };
            let mut poller = Poller::new("the files are free");
            let (primary, registry) = loop {
                let mut registry = Registry::default();
                match start_registered(config.clone(), random, &mut registry).await {
                    Ok(primary) => break (primary, registry),
                    Err(_held) => poller.pause().await,
                }
            };
            let routes = images.around(primary.routes()).layer(firewall);
            tokio::spawn(axum::serve(listener, routes).into_future());
            (primary, registry)
        });
        let (primary, registry) = started.await.unwrap();
        let running = Running {
            primary,
            registry,
            runtime,
        };
        self.running.lock().unwrap().insert(node, running);
    }

    /// Stops a voter abruptly, as a crash would.
    pub(crate) fn kill(&self, node: NodeId) {
        let running = self.running.lock().unwrap().remove(&node).unwrap();
        drop(running.primary);
        running.runtime.shutdown_background();
    }

    /// The voters that run.
    pub(crate) fn running(&self) -> Vec<(NodeId, Arc<Primary>)> {
        let running = self.running.lock().unwrap();
        running
            .iter()
            .map(|(node, running)| (*node, Arc::clone(&running.primary)))
            .collect()
    }

    /// Returns the value of the metric `name` at a running voter.
    pub(crate) fn counted(&self, node: NodeId, name: &str) -> u64 {
        let running = self.running.lock().unwrap();
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &running[&node].registry).unwrap();
        let mut lines = text.lines();
        let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap().parse().unwrap()
    }

    /// Base URL of a voter.
    pub(crate) fn url(&self, node: NodeId) -> String {
        let voter = self.voters.iter().find(|v| v.node == node);
        voter.unwrap().url.clone()
    }

    /// Where a voter's files are.
    pub(crate) fn home(&self, node: NodeId) -> DiskPath {
        self.directory.path().join(node.0.to_string())
    }

    /// Waits until a voter serves as leader, and returns the one with the newest term.
    pub(crate) async fn leader(&self) -> (NodeId, Arc<Primary>) {
        let mut poller = Poller::new("one leads");
        loop {
            let mut leaders = Vec::new();
            for (node, primary) in self.running() {
                let status = primary.status().await;
                leaders.extend(status.leading.then_some((status.term, node, primary)));
            }
            let newest = leaders
                .into_iter()
                .max_by_key(|(term, node, _)| (*term, *node));
            if let Some((_, node, primary)) = newest {
                return (node, primary);
            }
            poller.pause().await;
        }
    }

    /// The voters that run and do not lead.
    pub(crate) async fn followers(&self) -> Vec<(NodeId, Arc<Primary>)> {
        let (leader, _) = self.leader().await;
        let mut all = self.running();
        all.retain(|(node, _)| *node != leader);
        all
    }

    /// Runs a request once, at the current leader.
    pub(crate) async fn try_run(&self, execute: Execute) -> Result<Answer, Failure> {
        loop {
            let (_, leader) = self.leader().await;
            match leader.execute(sent(execute.clone())).await? {
                Executed::Answer(answer) => return Ok(answer),
                Executed::Forward(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    }

    /// Retries a request at the current leader until it succeeds. Only safe for reads, and writes with a request id.
    pub(crate) async fn run(&self, execute: Execute) -> Answer {
        let mut poller = Poller::new("it is done");
        loop {
            match self.try_run(execute.clone()).await {
                Ok(answer) => return answer,
                Err(failure) if failure.kind.retryable() => poller.pause().await,
                Err(failure) => panic!("{failure}"),
            }
        }
    }

    /// Waits until all running voters have all databases at the same positions, and verifies each copy's checksum.
    pub(crate) async fn settled(&self) -> Vec<(DatabaseId, Position)> {
        let settled = eventually("all voters have the same positions", async || {
            let mut all = Vec::new();
            for (_, primary) in self.running() {
                let databases = primary.status().await.databases;
                // Compare names too: a voter has them only after it has read the catalogue.
                let standing = |d: DatabaseStatus| (d.uuid, d.position, d.name);
                let mut standing: Vec<_> = databases.into_iter().map(standing).collect();
                standing.sort_unstable_by_key(|(uuid, ..)| *uuid);
                all.push(standing);
            }
            let first = all.swap_remove(0);
            all.iter().all(|other| *other == first).then_some(first)
        })
        .await;
        let settled: Vec<_> = settled
            .into_iter()
            .map(|(database, position, _)| (database, position))
            .collect();
        for (node, primary) in self.running() {
            for (database, position) in &settled {
                let verified = primary.verify(*database).await.unwrap();
                assert_eq!(verified.position, *position, "{database} on voter {node}");
                assert!(verified.intact, "{database} on voter {node}: {verified:?}");
            }
        }
        settled
    }

    /// Kills all running voters.
    pub(crate) fn kill_all(&self) {
        for (node, _) in self.running() {
            self.kill(node);
        }
    }
}

/// Shuts the voters' runtimes down in the background, because a runtime must not be dropped in async code.
impl Drop for Cell {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// Holds a request back while its voter is unreachable.
async fn hold_request(
    State((node, mut unreachable)): State<(NodeId, watch::Receiver<Option<NodeId>>)>,
    request: Request,
) -> Request {
    // The wait fails only when the test ends.
    let _ = unreachable.wait_for(|it| *it != Some(node)).await;
    request
}

/// Polls `look` until it returns a value. Panics on timeout.
pub(crate) async fn eventually<T>(
    what: &'static str,
    mut look: impl AsyncFnMut() -> Option<T>,
) -> T {
    let mut poller = Poller::new(what);
    loop {
        if let Some(seen) = look().await {
            return seen;
        }
        poller.pause().await;
    }
}

/// Sleeps between polls, and panics once `DEADLINE` has passed.
struct Poller {
    what: &'static str,
    begun: Instant,
}

impl Poller {
    fn new(what: &'static str) -> Self {
        Self {
            what,
            begun: Instant::now(),
        }
    }

    async fn pause(&mut self) {
        let waited = self.begun.elapsed();
        assert!(
            waited < DEADLINE,
            "waited {waited:?} in vain until {}",
            self.what
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A free address whose port is below the ephemeral range, so that no outgoing connection takes it while its voter is down.
pub(crate) fn free_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let offset = std::process::id().wrapping_mul(97) + u32::from(number);
        let port = 15_000 + u16::try_from(offset % 17_000).unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}
