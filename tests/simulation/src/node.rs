//! One life of a node: what `tidemark primary` and `tidemark replica` do, on a simulated host.

use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidemark_host::{Environment, SlowDisk};
use tidemark_net::Listen;
use tidemark_protocol::node::Role;
use tidemark_protocol::{Incarnation, Node, NodeId, Region};
use tidemark_server::config::{Config, LogBounds, Voter};
use tidemark_server::{Identity, Secrets, Server, Setup};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::layout::{Layout, Tuning};
use crate::monitor::Monitor;
use crate::world::disk::{Folders, SimDisk, Speed};
use crate::world::net::{PORT, SimConnector, SimListener};
use crate::world::scheduler::{Scheduler, SimThreads};
use crate::world::time::{SeededRandom, SkewedClock, Time};

/// How often a node is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// What the nodes show each other.
const SECRET: &str = "simulated";

/// A host and what lasts longer than one life of its node.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) role: Role,
    pub(crate) node: NodeId,
    /// Name of the host.
    pub(crate) name: String,
    pub(crate) region: Region,
    pub(crate) incarnation: Incarnation,
    pub(crate) folders: Mutex<Folders>,
    pub(crate) speed: Arc<Speed>,
    pub(crate) ahead_ms: Arc<AtomicI64>,
    /// Longest wait of a job for a thread.
    pub(crate) pause_max: Duration,
    pub(crate) random: Mutex<fastrand::Rng>,
    pub(crate) layout: Layout,
    pub(crate) tuning: Tuning,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) time: Arc<Time>,
    pub(crate) monitor: Arc<Monitor>,
}

/// The base URL of a host.
pub(crate) fn url(name: &str) -> String {
    format!("http://{name}:{PORT}")
}

impl Site {
    fn draw(&self) -> fastrand::Rng {
        let mut random = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        random.fork()
    }

    /// Begins with the files that are there and goes on until the host crashes, or the node cannot go on.
    pub(crate) async fn live(self: Arc<Self>) -> anyhow::Result<()> {
        let config = self.config()?;
        std::fs::create_dir_all(&config.data)?;
        let identity = Identity {
            node: self.node,
            incarnation: self.incarnation,
            role: self.role,
            cluster: config.cluster.clone(),
        };
        let secrets = Secrets::open(&config)?;
        let environment = self.environment();
        let listener = SimListener::bind().await?;
        let setup = Setup {
            config: &config,
            identity: &identity,
            secrets: &secrets,
            address: listener.local_address()?,
            environment,
            resources: None,
        };
        let server = Server::start(setup).await?;
        let node = server.node();
        tokio::select! {
            ended = server.serve(listener, CancellationToken::new()) => ended,
            () = self.look(&*node) => unreachable!("looks for ever"),
        }
    }

    /// The tuning lies below the ranges that the program accepts, so this configuration is not validated.
    fn config(&self) -> anyhow::Result<Config> {
        let folders = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        let mut config = Config {
            data: folders.now(),
            region: self.region.clone(),
            cluster_secret: Some(SECRET.parse()?),
            checkpoint_every_bytes: self.tuning.persist_every_bytes,
            idle_wait: self.tuning.idle_wait,
            audit_every: 10 * self.tuning.idle_wait,
            log_bounds: Some(LogBounds {
                segment_bytes: 1 << 20,
                entries_kept: self.tuning.log_entries_kept,
                bytes_kept: self.tuning.log_bytes_kept,
                recent_bytes_max: self.tuning.recent_bytes_max,
            }),
            ..Config::default()
        };
        let voters = self.layout.voters().map(|(node, name)| Voter {
            node,
            url: url(&name),
        });
        match self.role {
            Role::Primary => config.voters = voters.collect(),
            Role::Replica => {
                config.upstreams = voters.map(|voter| voter.url).collect();
                config.advertise = Some(url(&self.name));
            }
        }
        Ok(config)
    }

    fn environment(&self) -> Environment {
        let threads = SimThreads::new(Arc::clone(&self.scheduler), self.draw(), self.pause_max);
        let disk = || -> Arc<dyn SlowDisk> {
            Arc::new(SimDisk {
                runtime: Handle::current(),
                speed: Arc::clone(&self.speed),
                random: Mutex::new(self.draw()),
            })
        };
        Environment {
            threads: Arc::new(threads),
            clock: Arc::new(SkewedClock {
                time: Arc::clone(&self.time),
                ahead_ms: Arc::clone(&self.ahead_ms),
            }),
            random: Arc::new(SeededRandom(Mutex::new(self.draw()))),
            connector: Arc::new(SimConnector),
            slow_disk: (self.role == Role::Primary).then(disk),
        }
    }

    /// Reports the node's status to the monitor at regular times.
    async fn look(&self, node: &dyn Node) {
        loop {
            self.monitor.saw(&self.name, node.status().await);
            sleep(LOOK_EVERY).await;
        }
    }
}
