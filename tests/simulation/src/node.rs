//! Runs a node on a simulated host, as `tidemark primary` and `tidemark replica` do.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidemark_encryption::{DataKey, EncryptedDisk};
use tidemark_host::budget::{Budget, Holder, Sizes};
use tidemark_host::data_directory::ARCHIVE;
use tidemark_host::{Connector, Disk, DiskPath, Environment};
use tidemark_model::NodeSettings;
use tidemark_net::Listen;
use tidemark_primary::Primary;
use tidemark_protocol::node::Role;
use tidemark_protocol::{CellId, Incarnation, LocalId, Node, NodeId, Region};
use tidemark_server::config::{Config, Copies, LogBounds, Voter};
use tidemark_server::{Identity, Secrets, Server, Setup};
use tidemark_watch::{ChangesConfig, QueriesConfig};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::layout::{Layout, Tuning, cell_of};
use crate::machines::Power;
use crate::monitor::Monitor;
use crate::world::disk::{Health, lock};
use crate::world::folders::Folders;
use crate::world::kernel::Kernel;
use crate::world::links::Links;
use crate::world::net::{PORT, SimConnector, SimListener};
use crate::world::scheduler::{Scheduler, SimThreads};
use crate::world::store::Store;
use crate::world::time::{SeededRandom, SkewedClock, Time};

/// How often a node's status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a voter with a wrong clock looks for expired history.
const SWEEP_EVERY: Duration = Duration::from_secs(7);
/// The cluster secret.
pub(crate) const SECRET: &str = "simulated";
const BACKUP_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// A simulated host, with the state that survives restarts of its node.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) role: Role,
    pub(crate) node: NodeId,
    /// Name of the host.
    pub(crate) name: String,
    pub(crate) region: Region,
    pub(crate) incarnation: Incarnation,
    pub(crate) folders: Mutex<Folders>,
    /// The key that encrypts the node's files.
    pub(crate) key: Option<DataKey>,
    /// The store of the backups, if the voters have any.
    pub(crate) store: Option<Store>,
    /// The tokens and apps of the model's workload, if that runs.
    pub(crate) tokens: Option<NodeSettings>,
    pub(crate) power: watch::Sender<Power>,
    pub(crate) connector: SimConnector,
    /// The links between nodes, if they may break halfway in this run.
    pub(crate) links: Option<Arc<Links>>,
    pub(crate) health: Arc<Mutex<Health>>,
    pub(crate) ahead_ms: Arc<AtomicI64>,
    /// Whether the monotonic clock and the timers run 10 % fast.
    pub(crate) is_fast: bool,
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
    /// The node's cell, if the node is a voter.
    pub(crate) fn votes_in(&self) -> Option<CellId> {
        (self.role == Role::Primary).then(|| cell_of(self.node))
    }

    /// The folder that currently serves as the node's disk.
    pub(crate) fn disk(&self) -> std::path::PathBuf {
        let folders = self.folders.lock();
        folders.unwrap_or_else(PoisonError::into_inner).now()
    }

    /// Returns the node's data directory on `disk`, encrypted if the node has a key.
    pub(crate) fn data_on(&self, disk: impl Disk) -> DiskPath {
        let plain = DiskPath::new(Arc::new(disk), self.disk());
        match &self.key {
            Some(key) => EncryptedDisk::over(&plain, key),
            None => plain,
        }
    }

    /// Returns the key of the backup. A node that encrypts its files has one.
    pub(crate) fn backup_key(&self) -> Option<&'static str> {
        self.key.as_ref().map(|_| BACKUP_KEY)
    }

    fn draw(&self) -> fastrand::Rng {
        let mut random = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        random.fork()
    }

    /// Starts the node on its existing files, and runs it until the host crashes or the node fails.
    pub(crate) async fn live(self: Arc<Self>) -> anyhow::Result<()> {
        if self.is_fast {
            let time = Arc::clone(&self.time);
            // The task ends when the host crashes.
            tokio::spawn(async move { time.run_fast().await });
        }
        let mut power = self.power.subscribe();
        power.wait_for(|power| *power != Power::Off).await?;
        // The order of joining decides the cells' numbers.
        while !self.monitor.may_join(cell_of(self.node)) {
            sleep(POLL_INTERVAL).await;
        }
        let environment = self.environment()?;
        let config = self.config(&environment)?;
        let identity = Identity {
            node: self.node,
            incarnation: self.incarnation,
            role: self.role,
            cluster: config.cluster.clone(),
        };
        let secrets = Secrets::open(&config)?;
        let listener = SimListener::bind().await?;
        let setup = Setup {
            config: &config,
            identity: &identity,
            secrets: &secrets,
            address: listener.local_address()?,
            environment,
            is_simulated: true,
        };
        let server = Server::start(setup).await?;
        let (node, voter) = (server.node(), server.voter());
        let stop = CancellationToken::new();
        let stop_on_signal = async {
            let _ = power.wait_for(|power| *power == Power::Stopping).await;
            stop.cancel();
        };
        let sweep = self.check_expiry(voter.clone());
        let beside =
            async { tokio::join!(self.report_status(&*node, voter), sweep, stop_on_signal) };
        tokio::select! {
            ended = server.serve(listener, stop.clone()) => ended?,
            _ = beside => unreachable!("looks for ever"),
        }
        if stop.is_cancelled() {
            self.power.send_replace(Power::Stopped);
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    /// Tiny limits, so that even small tables are split into parts and evicted. They vary by node: no cursor may depend on them.
    fn watch_bounds(&self, folder: DiskPath) -> (ChangesConfig, QueriesConfig) {
        let mut random = fastrand::Rng::with_seed((self.incarnation.0 >> 64) as u64);
        let changes = ChangesConfig {
            part_bytes: 200 << random.u32(..4),
            buffer_bytes: 4096 << random.u32(..8),
            inbox_bytes: 32_768 << random.u32(..8),
            heartbeat: Duration::from_secs(2),
            linger: Duration::from_secs(random.u64(..30)),
            ..ChangesConfig::new(folder)
        };
        // The run must not depend on the real machine's speed.
        let queries = QueriesConfig {
            turn: Duration::ZERO,
            live_run_max: Duration::from_secs(5),
            recent_pages_max: 1 << random.u32(..10),
            cached_idle_max: Duration::from_secs(random.u64(1..30)),
            ..QueriesConfig::default()
        };
        (changes, queries)
    }

    /// The tuning lies below the ranges that the program accepts, so this configuration is not validated.
    fn config(&self, environment: &Environment) -> anyhow::Result<Config> {
        let data = DiskPath::new(Arc::clone(&environment.disk), self.disk());
        let mut config = Config {
            data: self.disk(),
            region: self.region.clone(),
            cluster_secret: Some(SECRET.parse()?),
            checkpoint_every_bytes: self.tuning.persist_every_bytes,
            idle_wait: self.tuning.idle_wait,
            audit_every: 10 * self.tuning.idle_wait,
            open_databases: self.tuning.open_max,
            watch_bounds: Some(self.watch_bounds(data)),
            log_bounds: Some(LogBounds {
                segment_bytes: 1 << 20,
                entries_kept: self.tuning.log_entries_kept,
                bytes_kept: self.tuning.log_bytes_kept,
            }),
            ..Config::default()
        };
        if let Some(tokens) = &self.tokens {
            config.token = Some(tokens.token.parse()?);
            config.token_key_file = Some(tokens.token_key_file.clone());
            config.apps_file = Some(tokens.apps_file.clone());
        }
        let store = self.store.as_ref().filter(|_| self.role == Role::Primary);
        config.backup_store = store.map(|store| store.for_voter(self.node, self.backup_key()));
        let cell = cell_of(self.node);
        let voters = self
            .layout
            .voters()
            .filter(|(node, _)| cell_of(*node) == cell);
        let voters = voters.map(|(node, name)| Voter {
            node,
            url: url(&name),
        });
        match self.role {
            Role::Primary if self.node == Layout::spare(cell.0.into()).0 => {
                config.advertise = Some(url(&self.name));
            }
            Role::Primary => {
                config.voters = voters.collect();
                config.home = (cell != CellId::HOME).then(|| url("voter-1"));
            }
            Role::Replica => {
                config.upstreams = voters.map(|voter| voter.url).collect();
                config.advertise = Some(url(&self.name));
                let parents = self.layout.parents(&self.name).iter();
                config.parents = parents.map(|parent| url(parent)).collect();
                if !self.layout.holds_all(&self.name) {
                    config.copies = Copies::Asked;
                    config.copies_disk = self.layout.copies_disk;
                }
            }
        }
        Ok(config)
    }

    fn budget(&self) -> Arc<Budget> {
        let mut sizes = Sizes {
            feed_bytes: self.tuning.recent_bytes_max,
            ..Sizes::default()
        };
        let Some(connection_bytes) = self.tuning.scarce_connection_bytes else {
            return Budget::new(sizes);
        };
        (sizes.sql_connection_bytes, sizes.file_handles) = (connection_bytes, 100_000);
        let budget = Budget::new(sizes);
        // Leak the databases' whole share of file handles, as if other databases held it.
        let handles = &budget.file_handles;
        let share = handles.share_of_databases();
        std::mem::forget(handles.databases.reserve_anyway(Holder::NODE, share));
        budget
    }

    fn environment(&self) -> std::io::Result<Environment> {
        let threads = SimThreads::new(Arc::clone(&self.scheduler), self.draw(), self.pause_max);
        let random = SeededRandom(Mutex::new(self.draw()));
        let flushes = (self.role == Role::Primary).then(|| self.draw());
        let disk = lock(&self.folders).begin(&self.health, flushes)?;
        let connector: Arc<dyn Connector> = match &self.links {
            Some(links) => Arc::new(Kernel {
                host: self.name.clone(),
                links: Arc::clone(links),
                connector: self.connector.clone(),
            }),
            None => Arc::new(self.connector.clone()),
        };
        Ok(Environment {
            consensus_runtime: tidemark_host::ConsensusRuntime::default(),
            budget: self.budget(),
            threads: Arc::new(threads),
            clock: Arc::new(SkewedClock {
                time: Arc::clone(&self.time),
                ahead_ms: Arc::clone(&self.ahead_ms),
                is_fast: self.is_fast,
            }),
            random: Arc::new(random),
            connector,
            disk: Arc::clone(self.data_on(disk).disk()),
        })
    }

    /// Sweeps a voter's history while its wall clock is wrong. A run is far too short for anything to expire.
    async fn check_expiry(&self, voter: Option<Arc<Primary>>) {
        let Some(voter) = voter else { return };
        loop {
            if self.ahead_ms.load(Ordering::Relaxed) != 0 {
                let before = self.oldest_segments();
                voter.sweep_history().await;
                let after = self.oldest_segments();
                let lost = before
                    .iter()
                    .find(|(id, oldest)| after.get(*id).is_none_or(|it| it > *oldest));
                if let Some((id, oldest)) = lost {
                    self.monitor.violate(&format!(
                        "{}: {id}/{oldest} has expired too early",
                        self.name
                    ));
                }
            }
            sleep(SWEEP_EVERY).await;
        }
    }

    /// Returns the name of each history's first segment. Where databases move or are erased, only the catalogue counts, because a
    /// sweep rightly removes their histories.
    fn oldest_segments(&self) -> BTreeMap<LocalId, String> {
        let folders = DiskPath::system(self.disk().join(ARCHIVE)).list();
        let oldest = |folder: DiskPath| {
            let id: LocalId = folder.name().parse().ok()?;
            let names = folder
                .list()
                .ok()?
                .into_iter()
                .map(|it| it.name().to_owned());
            let oldest = names.filter(|it| it.ends_with(".log")).min()?;
            ((self.layout.cells == 1 && self.tokens.is_none()) || id == LocalId::CATALOGUE)
                .then_some((id, oldest))
        };
        folders.into_iter().flatten().filter_map(oldest).collect()
    }

    /// Reports the node's status to the monitor at regular times.
    async fn report_status(&self, node: &dyn Node, voter: Option<Arc<Primary>>) {
        loop {
            let status = node.status().await;
            let reports_names = status.leading && self.monitor.is_resting();
            if lock(&self.health).has_refused {
                self.monitor.disk_refused(&self.name);
            }
            if voter
                .as_ref()
                .map(|it| it.clock())
                .is_some_and(|it| it.is_in_doubt() || (status.leading && !it.is_confirmed()))
            {
                self.time.was_doubted.store(true, Ordering::Relaxed);
            }
            self.monitor.record_status(&self.name, status);
            if let Some(voter) = &voter {
                self.monitor.saw_cell(voter.directory().own());
            }
            if reports_names
                && let Some(voter) = &voter
                && let Ok(names) = voter.names().await
            {
                self.monitor.saw_names(cell_of(self.node), names);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
