//! A node from its configuration to its end.
//!
//! 1. The listener is bound first, so that a port in use is found before any file is touched.
//! 2. [`Home`] is opened: identity and lock. Certificates and secrets are read, and from now on followed.
//! 3. The role recovers from its files, then the gateway accepts.
//! 4. Told to stop, a leader hands over, the gateway ends what is in flight, then the role makes everything
//!    durable.
//!
//! A role that cannot go on ends the process: the next start recovers from the files.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use tidemark_engine::Options;
use tidemark_gateway::{
    AuditTrail, Dispatch, GatewayConfig, Handles, Identity, ServeConfig, Spool, SpoolConfig,
};
use tidemark_host::{Connector, Pool, SQL_THREADS_MAX, SystemClock, SystemRandom, Threads};
use tidemark_net::{Listen, TlsConnector, TlsListener};
use tidemark_primary::{Join, Offsite, Primary, PrimaryConfig, Voter};
use tidemark_protocol::Node;
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::node::Role;
use tidemark_replica::{Replica, ReplicaConfig};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, JurisdictionPlace, NodeCertificates, StreamCompression};
use crate::home::{Home, HomeError, NewId};
use crate::process::ProcessCollector;
use crate::secrets::Secrets;
use crate::tls::Tls;
use crate::{handles, memory};

/// Folder of the audit trail, in a node's directory.
const AUDIT: &str = "audit";

/// Binds where the configuration says.
pub(crate) async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address}"))
}

/// Opens the directory of a node of this role: nobody else may use it from now on.
pub(crate) fn home(role: Role, config: &Config) -> Result<Home, HomeError> {
    // A random id is none that the other voters have in their list.
    let new_id = if config.voters.is_empty() {
        NewId::Drawn
    } else {
        NewId::Required
    };
    Home::open(
        &config.data,
        role,
        &config.cluster,
        config.node_id,
        new_id,
        &SystemRandom,
    )
}

/// Runs a node of this role until `stop`, or until it cannot go on.
pub(crate) async fn run(
    role: Role,
    config: Config,
    listener: TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let home = home(role, &config)?;
    run_at(role, config, home, listener, stop).await
}

/// The same, in a directory that is open already.
pub(crate) async fn run_at(
    role: Role,
    config: Config,
    home: Home,
    listener: TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let tls = Tls::open(&config).await?;
    let secrets = Secrets::open(&config)?;
    let environment = Environment::of_this_machine(&tls);
    tidemark_engine::bound_statement_memory(memory::for_statements());
    tidemark_protocol::render::bound_answer_memory(memory::for_answers(config.answer().bytes_max));
    tracing::info!(
        node = %home.identity().node,
        ?role,
        region = %config.region,
        data = %home.directory().display(),
        "starting"
    );
    if tidemark_engine::caches_share_a_lock() {
        tracing::warn!(
            "in this build all reads share one lock, which slows them on many cores; \
             build inside the checkout, or with LIBSQLITE3_FLAGS=-USQLITE_ENABLE_MEMORY_MANAGEMENT"
        );
    }
    let door = Door {
        config: &config,
        home: &home,
        tls: &tls,
        secrets: &secrets,
        listener,
    };
    let running = async {
        match role {
            Role::Primary => run_primary(&config, &home, &environment, door, stop).await,
            Role::Replica => run_replica(&config, &home, &environment, door, stop).await,
        }
    };
    tokio::select! {
        ended = running => ended,
        never = tls.follow() => match never {},
        never = secrets.follow() => match never {},
    }
}

/// What a node takes from the world.
struct Environment {
    threads: Arc<dyn Threads>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// File handles for databases.
    handles: usize,
    connector: Arc<dyn Connector>,
}

impl Environment {
    fn of_this_machine(tls: &Tls) -> Self {
        let connector = TlsConnector::new(tls.trust.clone(), tls.certificate.as_ref());
        Self {
            threads: Arc::new(Pool::new(SQL_THREADS_MAX)),
            clock: Arc::new(SystemClock),
            random: Arc::new(SystemRandom),
            handles: handles::for_databases(),
            connector: Arc::new(connector),
        }
    }

    /// How databases are opened.
    fn engine(&self, config: &Config) -> Options {
        Options {
            files_max: self.handles,
            ..config.engine()
        }
    }
}

async fn run_primary(
    config: &Config,
    home: &Home,
    environment: &Environment,
    door: Door<'_>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let node = home.identity().node;
    let listed = config.voters.iter().find(|voter| voter.node == node);
    let advertise = match (listed, &config.advertise) {
        (Some(voter), _) => voter.url.clone(),
        (None, Some(url)) => url.clone(),
        (None, None) => config.url_of(door.listener.local_addr()?),
    };
    let voters = config.voters.iter().map(|voter| Voter {
        node: voter.node,
        url: voter.url.clone(),
    });
    let join = config.join.as_ref().map(|url| Join {
        url: url.clone(),
        replace: config.replace,
    });
    // A folder for the history itself, or a place for a copy of it.
    let (archive, offsite) = match &config.archive {
        Some(place) if Offsite::is_url(place) => {
            let jurisdictions = &config.archive_jurisdictions;
            let jurisdictions = jurisdictions.iter().map(JurisdictionPlace::parts);
            let key = config.archive_key.as_deref();
            let tls_ca = config.tls_ca.as_deref();
            (
                None,
                Some(Offsite::open(place, jurisdictions, key, tls_ca)?),
            )
        }
        folder => (folder.clone(), None),
    };
    let primary_config = PrimaryConfig {
        voters: voters.collect(),
        join,
        lead_in: config.lead_in.clone(),
        via: config.ways(),
        regions: config.regions.clone(),
        cluster_secret: door.secrets.cluster.clone(),
        node_certificates: config.node_certificates == NodeCertificates::Required,
        engine: environment.engine(config),
        answer: config.answer(),
        persist_every_bytes: config.checkpoint_every_bytes,
        // The log is cut by whole segments, and keeps a few for reuse.
        log_segment_bytes: (config.checkpoint_every_bytes / 4).clamp(1 << 20, 64 << 20),
        idle_wait: config.idle_wait,
        open_max: config.open_databases,
        history: config.history,
        archive,
        offsite,
        offsite_test_bytes: config.archive_test_bytes,
        ..PrimaryConfig::new(
            home.directory().to_owned(),
            node,
            home.identity().incarnation,
            config.region.clone(),
            advertise,
        )
    };
    let handles = tidemark_host::Environment {
        threads: Arc::clone(&environment.threads),
        clock: Arc::clone(&environment.clock),
        random: Arc::clone(&environment.random),
        connector: Arc::clone(&environment.connector),
        slow_disk: None,
    };
    let mut registry = Registry::default();
    let primary = Primary::start(primary_config, handles, &mut registry)
        .await
        .context("start the primary")?;
    let face = Face {
        config,
        home,
        environment,
        secrets: door.secrets,
        registry,
    };
    let router = face
        .router(Role::Primary, primary.clone())?
        .merge(primary.routes());
    // Requests that come while leadership is handed over are handed on: the gateway goes last.
    let retired = CancellationToken::new();
    let retire = async {
        stop.cancelled().await;
        primary.retire().await;
        retired.cancel();
        std::future::pending::<()>().await;
    };
    let serving = door.serve(router, retired.clone());
    let served = tokio::select! {
        served = serving => served,
        () = retire => unreachable!("pending for ever"),
        error = primary.failed() => return Err(error).context("the primary failed"),
    };
    primary.stop().await;
    served
}

async fn run_replica(
    config: &Config,
    home: &Home,
    environment: &Environment,
    door: Door<'_>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let first = config.upstreams.first().cloned();
    let first = first.context("a replica needs an upstream")?;
    let address = door.listener.local_addr()?;
    let own = || (!address.ip().is_unspecified()).then(|| config.url_of(address));
    let replica_config = ReplicaConfig {
        advertise: config.advertise.clone().or_else(own),
        upstreams: config.upstreams.clone(),
        via: config.ways(),
        regions: config.regions.clone(),
        cluster_secret: door.secrets.cluster.clone(),
        engine: environment.engine(config),
        answer: config.answer(),
        idle_wait: config.idle_wait,
        open_max: config.open_databases,
        audit_every: config.audit_every,
        audit_rate: config.audit_bytes_per_second,
        compress: config.stream_compression == StreamCompression::Zstd,
        ..ReplicaConfig::new(
            home.directory().to_owned(),
            home.identity().node,
            config.region.clone(),
            first,
        )
    };
    let handles = tidemark_replica::Environment {
        threads: Arc::clone(&environment.threads),
        random: Arc::clone(&environment.random),
        connector: Arc::clone(&environment.connector),
    };
    let mut registry = Registry::default();
    let replica = Replica::start(replica_config, handles, &mut registry)
        .await
        .context("start the replica")?;
    let face = Face {
        config,
        home,
        environment,
        secrets: door.secrets,
        registry,
    };
    let router = face.router(Role::Replica, replica.clone())?;
    let served = tokio::select! {
        served = door.serve(router, stop) => served,
        error = replica.failed() => return Err(error).context("the replica failed"),
    };
    replica.stop().await;
    served
}

/// What the HTTP face of either role is made of.
struct Face<'a> {
    config: &'a Config,
    home: &'a Home,
    environment: &'a Environment,
    secrets: &'a Secrets,
    registry: Registry,
}

impl Face<'_> {
    fn router(mut self, role: Role, node: Arc<dyn Node>) -> anyhow::Result<Dispatch> {
        let node_id = self.home.identity().node;
        let identity = Identity {
            node: node_id,
            region: self.config.region.clone(),
            role,
        };
        self.registry.register(
            "tidemark_node",
            "Who this node is",
            Info::new([
                ("node", node_id.to_string()),
                ("region", identity.region.to_string()),
                ("role", format!("{role:?}").to_lowercase()),
                ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ]),
        );
        self.registry.register_collector(Box::new(ProcessCollector));
        let listed = self.config.voters.iter();
        let listed = listed.filter(|voter| voter.node == node_id);
        let own = listed.map(|voter| &voter.url).chain(&self.config.advertise);
        let spool = Spool::open(SpoolConfig {
            converter: crate::transfer::convert::program(),
            ..self.config.spool(self.home.directory())
        });
        let spool = spool.context("empty the folder of files in transit")?;
        let audit = AuditTrail::open(&self.home.directory().join(AUDIT));
        let audit = audit.context("open the audit trail")?;
        let gateway = GatewayConfig {
            spool: Some(spool),
            audit: Some(audit),
            keyring: self.secrets.clients.clone(),
            urls: own.cloned().collect(),
            origins: self.config.origins.clone(),
            limits: self.config.limits(),
            ..GatewayConfig::new(identity)
        };
        let handles = Handles {
            random: Arc::clone(&self.environment.random),
            clock: Arc::clone(&self.environment.clock),
            connector: Arc::clone(&self.environment.connector),
            metrics: tidemark_gateway::Metrics::register(&mut self.registry),
            registry: Arc::new(self.registry),
        };
        Ok(tidemark_gateway::router(node, gateway, handles))
    }
}

/// Where the HTTP face of either role is served.
struct Door<'a> {
    config: &'a Config,
    home: &'a Home,
    tls: &'a Tls,
    secrets: &'a Secrets,
    listener: TcpListener,
}

impl Door<'_> {
    async fn serve(self, router: Dispatch, stop: CancellationToken) -> anyhow::Result<()> {
        let Self {
            config,
            home,
            tls,
            listener,
            secrets: _,
        } = self;
        let address = listener.local_addr()?;
        home.tell_address(address)?;
        tracing::info!(%address, tls = tls.certificate.is_some(), "serving");
        match &tls.certificate {
            Some(certificate) => {
                let plain = config.plain_http.into();
                let asks = config.node_certificates == NodeCertificates::Required;
                let judge = asks.then(|| tls.trust.clone());
                let listener = TlsListener::new(listener, certificate, plain, judge);
                serve(config, listener, router, stop).await;
            }
            None => serve(config, listener, router, stop).await,
        }
        Ok(())
    }
}

async fn serve(config: &Config, listener: impl Listen, router: Dispatch, stop: CancellationToken) {
    let bounds = ServeConfig {
        farewell: config.stop_delay,
        drain: config.stop_deadline,
        ..ServeConfig::default()
    };
    tidemark_gateway::serve(listener, router, stop, bounds).await;
}
