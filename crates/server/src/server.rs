//! Assembles one node: a voter or a replica, with the gateway in front of it.
//!
//! Nothing here touches the machine except through the [`Environment`] and the data directory, so the program and the
//! simulation start their nodes with the same code.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use tidemark_gateway::statistics::Statistics;
use tidemark_gateway::{AuditTrail, Dispatch, GatewayConfig, ServeConfig, Spool};
use tidemark_history::backup::BackupStore;
use tidemark_host::{DiskPath, Environment, LastRun, SteadyClock};
use tidemark_net::Listen;
use tidemark_primary::{Join, Primary, PrimaryConfig, Voter};
use tidemark_protocol::Node;
use tidemark_protocol::node::Role;
use tidemark_replica::{Replica, ReplicaConfig};
use tidemark_watch::changes::past::Past;
use tidemark_watch::{Changes, Queries};
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Copies, JurisdictionStore, NodeCertificates, StreamCompression};
use crate::data_directory::Identity;
use crate::metrics::{ClockCollector, ProcessCollector, ResourceCollector};
use crate::secrets::Secrets;
use crate::watched_runs::count_runs;

/// The folder of the audit trail, in the data directory.
const AUDIT: &str = "audit";
/// The folder of the databases' usage, in the data directory.
const USAGE: &str = "usage";
/// The folder in the data directory for the public keys that verify end users' tokens.
const APP_KEYS: &str = "app-keys";

/// Everything that a node starts from.
#[derive(Debug)]
pub struct Setup<'a> {
    /// The node's configuration.
    pub config: &'a Config,
    /// The node's id and role.
    pub identity: &'a Identity,
    /// The secrets that clients and other nodes must present.
    pub secrets: &'a Secrets,
    /// The address that the node listens on.
    pub address: SocketAddr,
    /// The node's threads, clock, randomness and network.
    pub environment: Environment,
    /// Whether the node is simulated. It then has no audit trail, which bypasses the environment, and counts no usage.
    pub is_simulated: bool,
}

/// A node that has recovered from its files and is ready to serve.
#[derive(derive_more::Debug)]
#[debug("Server {{ .. }}")]
pub struct Server {
    node: RunningNode,
    clock: Arc<SteadyClock>,
    router: Dispatch,
    bounds: ServeConfig,
}

enum RunningNode {
    Primary(Arc<Primary>),
    Replica(Arc<Replica>),
}

impl Server {
    /// Starts a node from the files in its data directory.
    pub fn start(
        setup: Setup<'_>,
    ) -> Pin<Box<dyn Future<Output = anyhow::Result<Self>> + Send + '_>> {
        Box::pin(async move {
            let mut registry = Registry::default();
            let environment = setup.environment.clone();
            let (node, clock, router) = match setup.identity.role {
                Role::Primary => {
                    let primary =
                        Primary::start(setup.primary_config()?, environment, &mut registry);
                    let primary = primary.await.context("start the primary")?;
                    let clock = primary.clock();
                    let router = setup.router(
                        primary.clone(),
                        Some(primary.past()),
                        primary.directory(),
                        &clock,
                        registry,
                    )?;
                    let router = router.merge(primary.routes());
                    (RunningNode::Primary(primary), clock, router)
                }
                Role::Replica => {
                    let replica =
                        Replica::start(setup.replica_config()?, environment, &mut registry);
                    let replica = replica.await.context("start the replica")?;
                    let machine = Arc::clone(&setup.environment.clock);
                    let clock = Arc::new(SteadyClock::new(machine, LastRun::None));
                    let router = setup.router(
                        replica.clone(),
                        None,
                        replica.directory(),
                        &clock,
                        registry,
                    )?;
                    let router = setup.add_replication_route(router, &replica);
                    (RunningNode::Replica(replica), clock, router)
                }
            };
            let bounds = ServeConfig {
                farewell: setup.config.stop_delay,
                drain: setup.config.stop_deadline,
                ..ServeConfig::default()
            };
            Ok(Self {
                node,
                clock,
                router,
                bounds,
            })
        })
    }

    /// Returns the voter or replica behind the gateway.
    pub fn node(&self) -> Arc<dyn Node> {
        match &self.node {
            RunningNode::Primary(primary) => primary.clone(),
            RunningNode::Replica(replica) => replica.clone(),
        }
    }

    /// Returns the voter behind the gateway, unless the node is a replica.
    pub fn voter(&self) -> Option<Arc<Primary>> {
        match &self.node {
            RunningNode::Primary(primary) => Some(Arc::clone(primary)),
            RunningNode::Replica(_) => None,
        }
    }

    /// Serves requests until `stop` is cancelled or the node fails.
    ///
    /// To stop, a leader first transfers Raft leadership, and the gateway forwards the requests that arrive meanwhile. Then the
    /// gateway finishes the requests in flight, and the node makes everything durable. After a failure, this graceful shutdown is
    /// skipped: its next start recovers from the files.
    pub async fn serve(self, listener: impl Listen, stop: CancellationToken) -> anyhow::Result<()> {
        let close = CancellationToken::new();
        let retire = async {
            stop.cancelled().await;
            if let RunningNode::Primary(primary) = &self.node {
                primary.retire().await;
            }
            close.cancel();
            std::future::pending::<()>().await;
        };
        // Only a replica follows the machine's clock here. A voter compares its clock with those of the other voters.
        let is_replica = matches!(self.node, RunningNode::Replica(_));
        tokio::select! {
            () = self.clock.follow_wall_clock(), if is_replica => unreachable!("it runs for ever"),
            () = tidemark_gateway::serve(listener, self.router, close.clone(), self.bounds) => {}
            () = retire => unreachable!("pending for ever"),
            error = self.node.failed() => return Err(error),
        }
        self.node.stop().await;
        Ok(())
    }

    /// Stops a node that has not begun to serve.
    pub(crate) async fn stop(self) {
        self.node.stop().await;
    }
}

impl RunningNode {
    async fn failed(&self) -> anyhow::Error {
        match self {
            Self::Primary(primary) => {
                anyhow::Error::from(primary.failed().await).context("the primary failed")
            }
            Self::Replica(replica) => {
                anyhow::Error::from(replica.failed().await).context("the replica failed")
            }
        }
    }

    async fn stop(&self) {
        match self {
            Self::Primary(primary) => primary.stop().await,
            Self::Replica(replica) => replica.stop().await,
        }
    }
}

impl Setup<'_> {
    fn data(&self) -> DiskPath {
        DiskPath::new(Arc::clone(&self.environment.disk), &self.config.data)
    }

    fn primary_config(&self) -> anyhow::Result<PrimaryConfig> {
        let (config, identity) = (self.config, self.identity);
        let is_rehearsal = tidemark_primary::is_rehearsal(&self.data())?;
        let advertise = self.own_urls().next();
        let advertise = advertise.unwrap_or_else(|| config.url_of(self.address));
        let voters = config.voters.iter().map(|voter| Voter {
            node: voter.node,
            url: voter.url.clone(),
        });
        let join = config.join.as_ref().map(|url| Join {
            url: url.clone(),
            replace: config.replace,
        });
        let archive = config.history_dir.as_ref().filter(|_| !is_rehearsal);
        let archive = archive.map(|folder| self.data().with_path(folder));
        // A recovery rehearsal must not open the backup store, because even opening it may create its folder.
        let backup = config
            .backup
            .as_ref()
            .filter(|_| !is_rehearsal)
            .map(|store| {
                let jurisdictions = config.backup_jurisdictions.iter();
                let (key, tls_ca) = (config.backup_key.as_deref(), config.tls_ca.as_deref());
                BackupStore::open(
                    store,
                    jurisdictions.map(JurisdictionStore::parts),
                    key,
                    tls_ca,
                )
            });
        let backup = config.backup_store.clone().or(backup.transpose()?);
        let mut primary = PrimaryConfig {
            voters: voters.collect(),
            join,
            home: config.home.clone(),
            names_region: config.names_region,
            lead_in: config.lead_in.clone(),
            via: config.routes(),
            regions: config.regions.clone(),
            cluster_secret: self.secrets.cluster.clone(),
            node_certificates: config.node_certificates == NodeCertificates::Required,
            databases: config.databases(),
            persist_every_bytes: config.checkpoint_every_bytes,
            // Keep segments small relative to the disk: the Raft log is purged in whole segments, and keeps a few for reuse.
            log_segment_bytes: (config.checkpoint_every_bytes / 4)
                .min(self.data().space()?.all / 128)
                .clamp(1 << 20, 64 << 20),
            database_bytes_max: config.database_bytes,
            database_reads: config.database_reads,
            history: config.history,
            archive,
            backup,
            backup_test_bytes: config.backup_test_bytes,
            // A store that is down must not make the stop of an idle voter outlast its deadline.
            backup_stop_wait: config.stop_deadline / 2,
            ..PrimaryConfig::new(
                self.data(),
                identity.node,
                identity.incarnation,
                config.region.clone(),
                advertise,
            )
        };
        if let Some(bounds) = config.log_bounds {
            primary.log_segment_bytes = bounds.segment_bytes;
            primary.log_entries_kept = bounds.entries_kept;
            primary.log_bytes_kept = bounds.bytes_kept;
        }
        Ok(primary)
    }

    fn replica_config(&self) -> anyhow::Result<ReplicaConfig> {
        let (config, address) = (self.config, self.address);
        let first = config.upstreams.first().cloned();
        let first = first.context("a replica needs an upstream")?;
        let own = || (!address.ip().is_unspecified()).then(|| config.url_of(address));
        Ok(ReplicaConfig {
            advertise: config.advertise.clone().or_else(own),
            upstreams: config.upstreams.clone(),
            parents: config.parents.clone(),
            via: config.routes(),
            regions: config.regions.clone(),
            cluster_secret: self.secrets.cluster.clone(),
            databases: config.databases(),
            holds_all: config.copies == Copies::All,
            copies_disk: config.copies_disk,
            copies_idle: config.copies_idle,
            pins: config.pins.clone(),
            compress: config.stream_compression == StreamCompression::Zstd,
            ..ReplicaConfig::new(
                self.data(),
                self.identity.node,
                config.region.clone(),
                first,
            )
        })
    }

    fn router(
        &self,
        node: Arc<impl Node + tidemark_watch::Copies>,
        past: Option<Arc<dyn Past>>,
        directory: Arc<tidemark_directory::Directory>,
        clock: &Arc<SteadyClock>,
        mut registry: Registry,
    ) -> anyhow::Result<Dispatch> {
        let config = self.config;
        let environment = &Environment {
            clock: clock.clone(),
            ..self.environment.clone()
        };
        let identity = tidemark_gateway::Identity {
            node: self.identity.node,
            region: config.region.clone(),
            role: self.identity.role,
        };
        registry.register(
            "tidemark_node",
            "Who this node is",
            Info::new([
                ("node", identity.node.to_string()),
                ("region", identity.region.to_string()),
                ("role", format!("{:?}", identity.role).to_lowercase()),
                ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ]),
        );
        registry.register_collector(Box::new(ProcessCollector));
        registry.register_collector(Box::new(ClockCollector(Arc::clone(clock))));
        let resources = ResourceCollector::new(
            Arc::clone(&environment.budget),
            self.data(),
            config.memory_bytes,
        );
        registry.register_collector(Box::new(resources));
        let (changes, queries) = config.watch(&self.data());
        let threads = || Arc::clone(&environment.threads);
        let clock = Arc::clone(&environment.clock);
        let changes = Changes::new(
            node.clone(),
            past,
            &environment.budget,
            changes,
            threads(),
            clock,
            &mut registry,
        );
        let statistics = Arc::new(Statistics::new(environment.budget.statistics_bytes.clone()));
        let queries = Queries::new(
            node.clone(),
            threads(),
            &environment.budget,
            queries,
            &mut registry,
            count_runs(Arc::clone(&statistics), Arc::clone(&environment.clock)),
        );
        let mut gateway = GatewayConfig {
            changes: Some(Arc::new(changes)),
            queries: Some(Arc::new(queries)),
            statistics: Some(statistics),
            keyring: self.secrets.clients.clone(),
            signing_key: self.secrets.signing_key.clone(),
            apps: config
                .apps_file
                .as_ref()
                .map(|_| (self.secrets.apps.clone(), self.data().join(APP_KEYS))),
            urls: self.own_urls().collect(),
            origins: config.origins.clone(),
            limits: config.limits(),
            directory: Some(directory),
            regions: config.regions.clone(),
            ..GatewayConfig::new(identity)
        };
        let spool = Spool::open(config.spool(&self.data(), &environment.budget));
        gateway.spool = Some(spool.context("empty the folder of files in transit")?);
        if !self.is_simulated {
            let audit = AuditTrail::open(&self.data().join(AUDIT));
            gateway.audit = Some(audit.context("open the audit trail")?);
            gateway.usage = Some(self.data().join(USAGE));
        }
        Ok(tidemark_gateway::router(
            node,
            &gateway,
            environment.clone(),
            registry,
            &[
                tidemark_d1::start,
                tidemark_hrana::start,
                tidemark_live::start,
            ],
        ))
    }

    /// Adds the replication route for child replicas.
    fn add_replication_route(&self, router: Dispatch, replica: &Replica) -> Dispatch {
        let config = self.config;
        router.merge(if config.node_certificates == NodeCertificates::Required {
            tidemark_net::require_certificate(replica.routes())
        } else {
            replica.routes()
        })
    }

    /// Returns this node's URL in the list of voters, then the one that it advertises.
    fn own_urls(&self) -> impl Iterator<Item = String> {
        // Ignore the configured URLs in a recovery rehearsal: they may be those of a running voter.
        let is_rehearsal = tidemark_primary::is_rehearsal(&self.data()).unwrap_or(false);
        let listed = self.config.voters.iter();
        let listed = listed.filter(|voter| voter.node == self.identity.node);
        listed
            .map(|voter| &voter.url)
            .chain(&self.config.advertise)
            .filter(move |_| !is_rehearsal)
            .cloned()
    }
}
