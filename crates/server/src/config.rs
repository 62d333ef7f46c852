//! A node's configuration. Flags override environment variables, which override the file, which overrides the defaults.

mod choices;
pub mod credentials;
mod jurisdiction_store;
mod quantity;
mod secret;
mod settings;
mod validation;
mod voter;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidemark_gateway::{Limits, Origin, SpoolConfig};
use tidemark_host::DiskPath;
use tidemark_host::budget::Sizes;
use tidemark_protocol::node::Role;
use tidemark_protocol::{NodeId, Region, Regions, render::AnswerBounds};
use tidemark_watch::{ChangesConfig, QueriesConfig};

pub use self::choices::{
    Copies, LogFormat, NodeCertificates, PlainHttp, SqlLimits, StreamCompression,
};
pub use self::jurisdiction_store::JurisdictionStore;
pub use self::quantity::{Period, Size};
pub use self::secret::{Secret, SecretFileError};
pub use self::settings::Settings;
pub use self::validation::{Problems, is_base_url};
pub use self::voter::{HexNodeId, Voter};

/// The default data directory.
const DATA_DEFAULT: &str = "data";
/// The default address to listen on.
pub const LISTEN_DEFAULT: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT_DEFAULT);
/// The port of a single node, and of the first node of a dev cluster.
pub const PORT_DEFAULT: u16 = 8787;
/// The default region.
pub const REGION_DEFAULT: &str = "ENAM";
/// The default name of a cluster.
const CLUSTER_DEFAULT: &str = "tidemark";
/// How long a node continues to serve after a signal to stop.
const STOP_DELAY_DEFAULT: Duration = Duration::from_millis(200);
/// How long the requests in flight may take after that delay.
const STOP_DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The default share of new traces that are sent to a collector.
const OTLP_RATIO_DEFAULT: f64 = 1.0;
/// The folder for the files of imports and exports, in the data directory.
const SPOOL: &str = "spool";

/// The complete configuration of a node. [`Settings`] has the name and the help text of each setting.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// The data directory. It is created if it does not exist.
    pub data: PathBuf,
    /// The address of the HTTP server. Port 0 takes any free port, which the node writes to `<data>/listen`.
    pub listen: SocketAddr,
    /// Base URL under which other nodes reach this one. `None`: from `listen`.
    pub advertise: Option<String>,
    /// This folder supplies the certificate, its key, the authorities, the token keys and the cluster secret, unless they are set
    /// individually.
    pub credentials: Option<PathBuf>,
    /// The node's certificate in PEM. Without one, the node serves plain HTTP.
    pub tls_cert: Option<PathBuf>,
    /// The private key of the certificate.
    pub tls_key: Option<PathBuf>,
    /// The authorities that the node trusts, in PEM. The default is those of the system.
    pub tls_ca: Option<PathBuf>,
    /// Who may use plain HTTP although the node has a certificate.
    pub plain_http: PlainHttp,
    /// Whether other nodes must present a certificate of these authorities.
    pub node_certificates: NodeCertificates,
    /// The node's id. The first start draws one if this is `None`, and later starts refuse a different one.
    pub node_id: Option<NodeId>,
    /// The first voters of the cell, including this node. If it is empty, this node is the only voter.
    pub voters: Vec<Voter>,
    /// The URL of a member of the cell to join. It is ignored once this node votes.
    pub join: Option<String>,
    /// The URL of a voter of the home, if this node's cell is another cell of that cluster.
    pub home: Option<String>,
    /// The voter that this node replaces when it joins.
    pub replace: Option<NodeId>,
    /// The region in which the cell's leader should be.
    pub lead_in: Option<Region>,
    /// These URLs replace the addresses that the cell has for some voters.
    pub via: Vec<Voter>,
    /// The voters among which a replica searches for the leader.
    pub upstreams: Vec<String>,
    /// The replicas that a replica follows instead of the leaders, the preferred one first.
    pub parents: Vec<String>,
    /// The node's region.
    pub region: Region,
    /// The jurisdictions of each region. They must be the same on all nodes.
    pub regions: Regions,
    /// The name of the cluster. The node refuses a data directory of another cluster.
    pub cluster: String,
    /// A token that clients may present.
    pub token: Option<Secret>,
    /// A file of further tokens. A node without any token may listen only on loopback.
    pub token_file: Option<PathBuf>,
    /// Public keys of signed tokens.
    pub token_key_file: Option<PathBuf>,
    /// The audiences that a signed token may be meant for.
    pub token_audiences: Vec<String>,
    /// The secret that nodes present to each other.
    pub cluster_secret: Option<Secret>,
    /// A file with the cluster secret.
    pub cluster_secret_file: Option<PathBuf>,
    /// The secret that replicas present instead. It opens no route of voters or operators.
    pub replica_secret: Option<Secret>,
    /// A file with the replica secret.
    pub replica_secret_file: Option<PathBuf>,
    /// The log filter. The default is `RUST_LOG`, and then `info`.
    pub log: Option<String>,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The base URL of a collector that receives spans over OTLP.
    pub otlp_endpoint: Option<String>,
    /// The share of new traces that are kept, from 0 to 1. A request that arrives in a trace follows that trace's decision.
    pub otlp_ratio: f64,
    /// How long the node continues to serve after a signal to stop, while `/ready` fails. It should exceed the time that a load
    /// balancer takes to send clients elsewhere.
    pub stop_delay: Duration,
    /// How long the requests in flight may take after that delay. The rest are aborted, and the outcome of their writes is
    /// unknown.
    pub stop_deadline: Duration,
    /// The deadline of a request that names none. Its statements can hold a reader or the writer for this long.
    pub statements_deadline: Duration,
    /// Bytes of one request's body at most. A larger one is refused with 413.
    pub body_bytes: u64,
    /// The sites whose pages may use this node.
    pub origins: Vec<Origin>,
    /// Requests served at a time. More are refused with 429.
    pub requests: usize,
    /// Requests of one token served at a time. More are refused with 429. `None`: as many as of all.
    pub token_requests: Option<usize>,
    /// Rows a second that are read for one token. More are refused with 429. `None`: no bound.
    pub token_rows: Option<u64>,
    /// Rows a second that are read of one database. More are refused with 429. `None`: no bound.
    pub database_rows: Option<u64>,
    /// Time that SQLite may work on the statements of one request. `None`: until its deadline.
    pub sql_time: Option<Duration>,
    /// Growth of a primary's log after which all databases are checkpointed and the log is cut, in
    /// bytes. More: a longer recovery and a larger log, less writing twice.
    pub checkpoint_every_bytes: u64,
    /// Page cache of each connection at most, in bytes. Taken as it fills.
    pub page_cache_bytes: u64,
    /// Reader connections of each database at most. Reads beyond wait for one.
    pub readers: usize,
    /// Time without use after which a database closes its files.
    pub idle_wait: Duration,
    /// How often a node audits each copy.
    pub audit_every: Duration,
    /// The bytes a second that an audit reads, approximately.
    pub audit_bytes_per_second: u64,
    /// The number of databases that may stay open while they are idle.
    pub open_databases: usize,
    /// How long a voter keeps past states of databases. Zero: not at all.
    pub history: Duration,
    /// The folder of the history, or the URL of the store for its backup. The default is `archive` in the data directory.
    pub archive: Option<PathBuf>,
    /// The stores for the databases of particular jurisdictions.
    pub archive_jurisdictions: Vec<JurisdictionStore>,
    /// A file of the keys that encrypt the backup.
    pub archive_key: Option<PathBuf>,
    /// The bytes a day that a voter downloads to test the backup. Zero turns the test off.
    pub archive_test_bytes: u64,
    /// Which databases a replica holds.
    pub copies: Copies,
    /// The most bytes of a replica's copies on demand.
    pub copies_disk: Option<u64>,
    /// Time without a read after which such a copy is no longer followed.
    pub copies_idle: Duration,
    /// The databases that a replica always holds.
    pub pins: Vec<String>,
    /// The compression that a replica asks for.
    pub stream_compression: StreamCompression,
    /// Bounds of SQL statements: parameters, columns, lengths and so on.
    pub sql_limits: SqlLimits,
    /// Rows of one answer at most. A larger one fails.
    pub answer_rows: u64,
    /// Bytes of one answer at most. A larger one fails.
    pub answer_bytes: u64,
    /// Bytes of one file to import at most, which is in memory meanwhile. A larger one is refused with 413.
    pub import_bytes: u64,
    /// The bytes of all files in the spool, at most. Further files are refused with 429.
    pub spool_bytes: u64,
    /// How long a file stays in the spool.
    pub spool_age: Duration,
    /// The program that converts files for imports and exports. No setting changes it. `None`: the node converts nothing.
    pub converter: Option<PathBuf>,
    /// How many nodes divide the file handles of this process. No setting changes it.
    pub nodes_in_process: usize,
    /// Replaces the defaults of a voter's log. No setting changes it.
    pub log_bounds: Option<LogBounds>,
    /// Replaces the defaults of change streams and watched queries. No setting changes it.
    pub watch_bounds: Option<(ChangesConfig, QueriesConfig)>,
}

/// How much of its log a voter keeps. A simulation chooses small values, to reach rare paths often.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogBounds {
    /// The size of a segment, which is the unit in which the log is purged.
    pub segment_bytes: u64,
    /// The entries that are kept for a voter that was away.
    pub entries_kept: u64,
    /// The bytes that are kept for a voter that is further behind.
    pub bytes_kept: u64,
    /// The bytes of recent transactions that are kept in memory for replicas.
    pub recent_bytes_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        let engine = tidemark_engine::Options::default();
        let answer = AnswerBounds::default();
        let limits = Limits::default();
        let spool = SpoolConfig::new(DiskPath::system(DATA_DEFAULT));
        Self {
            data: PathBuf::from(DATA_DEFAULT),
            listen: LISTEN_DEFAULT,
            advertise: None,
            credentials: None,
            tls_cert: None,
            tls_key: None,
            tls_ca: None,
            plain_http: PlainHttp::default(),
            node_certificates: NodeCertificates::default(),
            node_id: None,
            voters: Vec::new(),
            join: None,
            home: None,
            replace: None,
            lead_in: None,
            via: Vec::new(),
            upstreams: Vec::new(),
            parents: Vec::new(),
            region: REGION_DEFAULT.parse().expect("a region name"),
            regions: Regions::default(),
            cluster: CLUSTER_DEFAULT.to_owned(),
            token: None,
            token_file: None,
            token_key_file: None,
            token_audiences: Vec::new(),
            cluster_secret: None,
            cluster_secret_file: None,
            replica_secret: None,
            replica_secret_file: None,
            log: None,
            log_format: LogFormat::default(),
            otlp_endpoint: None,
            otlp_ratio: OTLP_RATIO_DEFAULT,
            stop_delay: STOP_DELAY_DEFAULT,
            stop_deadline: STOP_DEADLINE_DEFAULT,
            statements_deadline: limits.statements_deadline,
            body_bytes: limits.body_bytes_max as u64,
            origins: Vec::new(),
            requests: limits.requests_max,
            token_requests: limits.token_requests_max,
            token_rows: limits.token_rows_max,
            database_rows: limits.database_rows_max,
            sql_time: limits.sql_time_max,
            checkpoint_every_bytes: tidemark_primary::PERSIST_EVERY_BYTES,
            page_cache_bytes: u64::from(engine.cache_kib) << 10,
            readers: engine.readers_max,
            idle_wait: tidemark_primary::IDLE_WAIT,
            audit_every: tidemark_replica::AUDIT_EVERY,
            audit_bytes_per_second: tidemark_replica::AUDIT_RATE,
            open_databases: tidemark_primary::OPEN_MAX,
            history: tidemark_primary::HISTORY,
            archive: None,
            archive_jurisdictions: Vec::new(),
            archive_key: None,
            archive_test_bytes: tidemark_primary::BACKUP_TEST_BYTES,
            stream_compression: StreamCompression::default(),
            copies: Copies::default(),
            copies_disk: None,
            copies_idle: tidemark_replica::COPIES_IDLE,
            pins: Vec::new(),
            sql_limits: SqlLimits::default(),
            answer_rows: answer.rows_max,
            answer_bytes: answer.bytes_max as u64,
            import_bytes: spool.import_bytes_max,
            spool_bytes: spool.bytes_max,
            spool_age: spool.age_max,
            converter: None,
            nodes_in_process: 1,
            log_bounds: None,
            watch_bounds: None,
        }
    }
}

/// Why a configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    #[error("cannot read the configuration file '{path}'")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot understand the configuration file '{path}'")]
    Parse {
        path: PathBuf,
        source: Box<toml::de::Error>,
    },
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    #[error(transparent)]
    Problems(#[from] Problems),
}

impl Config {
    /// Applies the file and then `settings` to the defaults, and validates the result.
    pub fn load(
        file: Option<&Path>,
        mut settings: Settings,
        role: Role,
    ) -> Result<Self, ConfigError> {
        settings.ignore_home_folder(std::env::var("TIDEMARK_HOME").ok().as_deref());
        let mut config = Self::default();
        if let Some(path) = file {
            let mut file = read_file(path)?;
            // The file is usually in that folder, and both are copied to the node's machine together.
            if let (Some(folder), Some(home)) = (&mut file.credentials, path.parent()) {
                *folder = home.join(&*folder).components().collect();
            }
            file.apply_to(&mut config);
        }
        settings.apply_to(&mut config);
        if let Some(folder) = config.credentials.clone() {
            credentials::fill_in(&mut config, &folder);
        }
        config.validate(role)?;
        Ok(config)
    }

    /// Returns [`Config::via`] as a map.
    pub(crate) fn routes(&self) -> HashMap<NodeId, String> {
        let routes = self.via.iter();
        routes
            .map(|route| (route.node, route.url.clone()))
            .collect()
    }

    /// Returns the base URL of a node that listens on `address` and advertises no other.
    pub(crate) fn url_of(&self, address: SocketAddr) -> String {
        let scheme = if self.tls_cert.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{address}")
    }

    /// Applies the settings to the sizes that the machine gives.
    pub fn sizes(&self, machine: Sizes) -> Sizes {
        Sizes {
            // There is always room for one answer of the greatest length.
            answer_bytes: machine
                .answer_bytes
                .max(self.answer().bytes_max.saturating_mul(2)),
            ..machine
        }
    }

    /// Returns the bounds on requests.
    pub(crate) fn limits(&self, memory_for_bodies: usize) -> Limits {
        let body_bytes_max = usize::try_from(self.body_bytes).expect("validated: at most 1 GiB");
        let Limits {
            bodies_bytes_max,
            mut query,
            ..
        } = Limits::default();
        // A node that takes larger bodies than the default takes more parameters in proportion.
        query.values_max = query.values_max.max(body_bytes_max / 8);
        Limits {
            body_bytes_max,
            bodies_bytes_max: bodies_bytes_max.min(memory_for_bodies).max(body_bytes_max),
            requests_max: self.requests,
            token_requests_max: self.token_requests,
            token_rows_max: self.token_rows,
            database_rows_max: self.database_rows,
            sql_time_max: self.sql_time,
            query,
            statements_deadline: self.statements_deadline,
            ..Limits::default()
        }
    }

    /// Returns the options with which databases are opened.
    pub(crate) fn engine(&self) -> tidemark_engine::Options {
        let cache_kib = u32::try_from(self.page_cache_bytes >> 10)
            .expect("validated: at most PAGE_CACHE_BYTES_MAX");
        tidemark_engine::Options {
            cache_kib,
            readers_max: self.readers,
            limits: match self.sql_limits {
                SqlLimits::Sqlite => tidemark_engine::Limits::default(),
                SqlLimits::D1 => tidemark_engine::Limits::strict_d1(),
            },
            ..Default::default()
        }
    }

    /// Returns the folder and the bounds of the spool.
    pub(crate) fn spool(&self, data: &DiskPath) -> SpoolConfig {
        SpoolConfig {
            bytes_max: self.spool_bytes,
            import_bytes_max: self.import_bytes,
            age_max: self.spool_age,
            converter: self.converter.clone(),
            ..SpoolConfig::new(data.join(SPOOL))
        }
    }

    /// Returns the bounds of change streams and watched queries.
    pub(crate) fn watch(&self, data: &DiskPath) -> (ChangesConfig, QueriesConfig) {
        self.watch_bounds.clone().unwrap_or_else(|| {
            let changes = ChangesConfig {
                spool_bytes: usize::try_from(self.spool_bytes).unwrap_or(usize::MAX),
                ..ChangesConfig::new(data.join(SPOOL))
            };
            (changes, QueriesConfig::default())
        })
    }

    /// Returns the bounds of one answer.
    pub(crate) fn answer(&self) -> AnswerBounds {
        let bytes_max = usize::try_from(self.answer_bytes).expect("validated: at most 1 GiB");
        AnswerBounds {
            rows_max: self.answer_rows,
            bytes_max,
        }
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "settings are not on the node's disk"
)]
fn read_file(path: &Path) -> Result<Settings, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })?;
    parse(path, &text)
}

/// Parses the text of a configuration file. Errors name `path`.
pub fn parse(path: &Path, text: &str) -> Result<Settings, ConfigError> {
    toml::from_str(text).map_err(|source| ConfigError::Parse {
        path: path.to_owned(),
        source: Box::new(source),
    })
}

#[cfg(test)]
mod tests;
