//! What a node is told at its start: flags, environment, file, defaults, and what can be wrong.

mod choices;
pub mod credentials;
mod jurisdiction;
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
use tidemark_protocol::node::Role;
use tidemark_protocol::{NodeId, Region, Regions, render::AnswerBounds};

pub use self::choices::{LogFormat, NodeCertificates, PlainHttp, SqlLimits, StreamCompression};
pub use self::jurisdiction::JurisdictionPlace;
pub use self::quantity::Period;
pub use self::secret::{Secret, SecretFileError};
pub use self::settings::Settings;
pub use self::validation::{Problems, is_base_url};
pub use self::voter::{GivenId, Voter};

/// Where a node keeps its files unless told otherwise.
const DATA_DEFAULT: &str = "data";
/// Where a node listens unless told otherwise.
pub const LISTEN_DEFAULT: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT_DEFAULT);
/// The port of a single node, and of the first node of a dev cluster.
pub const PORT_DEFAULT: u16 = 8787;
/// Region of a node that names none.
pub const REGION_DEFAULT: &str = "ENAM";
/// Name of a cluster that was given none.
const CLUSTER_DEFAULT: &str = "tidemark";
/// Time for which a node goes on serving after a signal to stop.
const STOP_DELAY_DEFAULT: Duration = Duration::from_millis(200);
/// Time that requests in flight have to end after that.
const STOP_DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// Share of the traces begun at a node that are kept, once there is a collector for them.
const OTLP_RATIO_DEFAULT: f64 = 1.0;
/// Folder of files that are imported and exported, in a node's directory.
const SPOOL: &str = "spool";

/// Everything a node is told at its start.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// Root of the node's files. Made if it is not there.
    pub data: PathBuf,
    /// Where HTTP is served. A port of 0 becomes any free one; `<data>/listen` tells which.
    pub listen: SocketAddr,
    /// Base URL under which other nodes reach this one. `None`: from `listen`.
    pub advertise: Option<String>,
    /// Folder whose files stand for the certificate, its key, the authorities, the keys of tokens and the cluster secret,
    /// where those are not set.
    pub credentials: Option<PathBuf>,
    /// The certificate that it shows, in PEM. `None`: it speaks plain HTTP.
    pub tls_cert: Option<PathBuf>,
    /// The key of that.
    pub tls_key: Option<PathBuf>,
    /// Authorities whose certificates it believes, in PEM. `None`: those of the system.
    pub tls_ca: Option<PathBuf>,
    /// Who may do without TLS, if it has a certificate.
    pub plain_http: PlainHttp,
    /// Whether others must show one of these authorities to be taken for nodes.
    pub node_certificates: NodeCertificates,
    /// This node, at its first start. `None`: an id of its own making. Later it must be the same.
    pub node_id: Option<NodeId>,
    /// First voters of the cell, this node among them. None: this node alone.
    pub voters: Vec<Voter>,
    /// A member of the cell to join, instead of beginning one. Counts until this node votes.
    pub join: Option<String>,
    /// The voter whose place it takes. `None`: it is one more.
    pub replace: Option<NodeId>,
    /// The region in which the cell's leader should be.
    pub lead_in: Option<Region>,
    /// Other ways to voters than the addresses that the cell knows. None: as the cell knows them.
    pub via: Vec<Voter>,
    /// Voters that a replica looks at for the one that leads. None on a primary.
    pub upstreams: Vec<String>,
    /// Where the node is.
    pub region: Region,
    /// What lies in which jurisdiction. Must be the same on all nodes.
    pub regions: Regions,
    /// Guards against a data directory of another cluster.
    pub cluster: String,
    /// One token of clients.
    pub token: Option<Secret>,
    /// More tokens of clients. With no token at all only loopback is listened on.
    pub token_file: Option<PathBuf>,
    /// Public keys of signed tokens.
    pub token_key_file: Option<PathBuf>,
    /// The audiences that a signed token may be meant for.
    pub token_audiences: Vec<String>,
    /// What nodes show each other.
    pub cluster_secret: Option<Secret>,
    /// The same, in a file.
    pub cluster_secret_file: Option<PathBuf>,
    /// What is logged. `None`: `RUST_LOG`, then `info`.
    pub log: Option<String>,
    /// How it is logged.
    pub log_format: LogFormat,
    /// Base URL of a collector that gets spans over OTLP. `None`: there are none.
    pub otlp_endpoint: Option<String>,
    /// Share of the traces begun here that are kept, 0 to 1. What came in a trace is kept if that is.
    pub otlp_ratio: f64,
    /// Time for which the node goes on serving after a signal to stop, while `/ready` says no. Longer than a balancer
    /// takes to send clients elsewhere, or they meet closed doors.
    pub stop_delay: Duration,
    /// Longest wait for requests in flight after that. What is not done then is broken off: a client
    /// whose write it was learns that its outcome is unknown.
    pub stop_deadline: Duration,
    /// Time that statements may take whose request names none. Until then they keep a reader or the writer.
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
    /// Time without use after which a small database closes its files.
    pub idle_wait: Duration,
    /// How often a replica audits each copy.
    pub audit_every: Duration,
    /// Bytes a second that it reads for that, about.
    pub audit_bytes_per_second: u64,
    /// Databases of a primary that stay open though they are idle.
    pub open_databases: usize,
    /// How long a voter keeps past states of databases. Zero: not at all.
    pub history: Duration,
    /// Folder for them, or the URL of the place that they are copied to. `None`: `archive` in the data directory.
    pub archive: Option<PathBuf>,
    /// Where the copy of databases of these jurisdictions goes instead.
    pub archive_jurisdictions: Vec<JurisdictionPlace>,
    /// File of the keys that encrypt the copy. `None`: it is not encrypted.
    pub archive_key: Option<PathBuf>,
    /// Bytes a day that a voter downloads to test the copy. Zero: the copy is not tested.
    pub archive_test_bytes: u64,
    /// Of replicas.
    pub stream_compression: StreamCompression,
    /// Bounds of SQL statements: parameters, columns, lengths and so on.
    pub sql_limits: SqlLimits,
    /// Rows of one answer at most. A larger one fails.
    pub answer_rows: u64,
    /// Bytes of one answer at most. A larger one fails.
    pub answer_bytes: u64,
    /// Bytes of one file to import at most, which is in memory meanwhile. A larger one is refused with 413.
    pub import_bytes: u64,
    /// Bytes of all files in transit at most. What comes beyond is refused with 429.
    pub spool_bytes: u64,
    /// How long a file in transit stays.
    pub spool_age: Duration,
    /// The program that converts files for imports and exports. No setting changes it. `None`: the node converts nothing.
    pub converter: Option<PathBuf>,
    /// Replaces the defaults of a voter's log. No setting changes it.
    pub log_bounds: Option<LogBounds>,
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
        let spool = SpoolConfig::new(PathBuf::new());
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
            replace: None,
            lead_in: None,
            via: Vec::new(),
            upstreams: Vec::new(),
            region: REGION_DEFAULT.parse().expect("a region name"),
            regions: Regions::default(),
            cluster: CLUSTER_DEFAULT.to_owned(),
            token: None,
            token_file: None,
            token_key_file: None,
            token_audiences: Vec::new(),
            cluster_secret: None,
            cluster_secret_file: None,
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
            archive_test_bytes: tidemark_primary::OFFSITE_TEST_BYTES,
            stream_compression: StreamCompression::default(),
            sql_limits: SqlLimits::default(),
            answer_rows: answer.rows_max,
            answer_bytes: answer.bytes_max as u64,
            import_bytes: spool.import_bytes_max,
            spool_bytes: spool.bytes_max,
            spool_age: spool.age_max,
            converter: None,
            log_bounds: None,
        }
    }
}

/// A configuration cannot be had.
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
    /// Defaults, with the file over them, with flags and environment over that; validated.
    pub fn load(file: Option<&Path>, settings: Settings, role: Role) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        if let Some(path) = file {
            let mut file = read_file(path)?;
            // The file lies in that folder, mostly, and both are copied to where the node runs.
            if let (Some(folder), Some(home)) = (&mut file.credentials, path.parent()) {
                *folder = home.join(&*folder).components().collect();
            }
            file.lay_over(&mut config);
        }
        settings.lay_over(&mut config);
        if let Some(folder) = config.credentials.clone() {
            credentials::fill_in(&mut config, &folder);
        }
        config.validate(role)?;
        Ok(config)
    }

    /// [`Config::via`], by node.
    pub(crate) fn ways(&self) -> HashMap<NodeId, String> {
        let ways = self.via.iter();
        ways.map(|way| (way.node, way.url.clone())).collect()
    }

    /// The base URL of a node with this configuration that listens here, unless it is told another.
    pub(crate) fn url_of(&self, address: SocketAddr) -> String {
        let scheme = if self.tls_cert.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{address}")
    }

    /// Bounds on requests.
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
        }
    }

    /// How databases are opened.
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

    /// Bounds on files in transit, in a folder of the node's directory.
    pub(crate) fn spool(&self) -> SpoolConfig {
        SpoolConfig {
            bytes_max: self.spool_bytes,
            import_bytes_max: self.import_bytes,
            age_max: self.spool_age,
            converter: self.converter.clone(),
            ..SpoolConfig::new(self.data.join(SPOOL))
        }
    }

    /// Bounds of one answer.
    pub(crate) fn answer(&self) -> AnswerBounds {
        let bytes_max = usize::try_from(self.answer_bytes).expect("validated: at most 1 GiB");
        AnswerBounds {
            rows_max: self.answer_rows,
            bytes_max,
        }
    }
}

fn read_file(path: &Path) -> Result<Settings, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })?;
    parse(path, &text)
}

/// The settings of a file that has this text.
pub fn parse(path: &Path, text: &str) -> Result<Settings, ConfigError> {
    toml::from_str(text).map_err(|source| ConfigError::Parse {
        path: path.to_owned(),
        source: Box::new(source),
    })
}

#[cfg(test)]
mod tests;
