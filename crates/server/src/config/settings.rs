//! The table of all settings. A macro generates [`Settings`] and [`Config`] from it.
//!
//! Each row defines a flag (`--stop-deadline`), an environment variable (`TIDEMARK_STOP_DEADLINE`) and a configuration file key
//! (`stop-deadline`). Its doc comment is the help text. The syntax is `setting: parsed type => Config field: type =
//! default`, optionally followed by the allowed range as a `number`, in `seconds` or in `milliseconds`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use tidemark_engine::Options;
use tidemark_gateway::{Limits, Origin, SpoolConfig};
use tidemark_history::backup::BackupStore;
use tidemark_host::DiskPath;
use tidemark_host::budget::Sizes;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::render::AnswerBounds;
use tidemark_protocol::{NodeId, Reads, Region, Regions};
use tidemark_replication::DatabaseConfig;
use tidemark_watch::{ChangesConfig, QueriesConfig};

use super::jurisdiction_store::JurisdictionStore;
use super::quantity::{Period, Size};
use super::range::{self, OutOfRange};
use super::secret::Secret;
use super::voter::{HexNodeId, Voter};
use super::{
    Copies, LISTEN_DEFAULT, LogBounds, LogFormat, NodeCertificates, PlainHttp, REGION_DEFAULT,
    SqlLimits, StreamCompression,
};

/// Parses one item of a list in a flag or a variable. Spaces around the commas do not count.
pub fn list_item<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

macro_rules! settings {
    ($(
        $(#[$attribute:meta])*
        $setting:ident: $written:ty => $field:ident: $type:ty = $default:expr $(, $unit:ident in $range:expr)?;
    )*) => {
        /// Settings that one source gives. What it does not give is left to the next.
        #[derive(Clone, Default, Debug, clap::Args, Deserialize)]
        #[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
        #[allow(rustdoc::bare_urls, reason = "the comments are the help")]
        pub struct Settings {
            $($(#[$attribute])* pub $setting: Option<$written>,)*
            /// The former name of both --backup and --history-dir
            #[arg(long, env = "TIDEMARK_ARCHIVE", value_name = "PLACE", hide = true)]
            pub archive: Option<PathBuf>,
        }

        /// The complete configuration of a node. `tidemark primary --help-all` explains each setting.
        #[derive(Clone, PartialEq, Debug)]
        pub struct Config {
            $(pub $field: $type,)*
            /// Whether `region` was given. A voter without one gets no database of a jurisdiction.
            pub names_region: bool,
            /// The program that converts files for imports and exports. No setting changes it. `None`: the node converts nothing.
            pub converter: Option<PathBuf>,
            /// If set, apps also accept test users, whose key is derived from this secret. No setting changes it.
            pub test_users: Option<Secret>,
            /// How many nodes share the file handles of this process. No setting changes it.
            pub nodes_in_process: usize,
            /// Replaces the defaults of a voter's log. No setting changes it.
            pub log_bounds: Option<LogBounds>,
            /// Replaces the backup's store, its key and the stores of jurisdictions. No setting changes it.
            pub backup_store: Option<BackupStore>,
            /// Replaces the defaults of change streams and watched queries. No setting changes it.
            pub watch_bounds: Option<(ChangesConfig, QueriesConfig)>,
        }

        impl Default for Config {
            fn default() -> Self {
                Self { $($field: $default,)* names_region: true, converter: None, test_users: None, nodes_in_process: 1, log_bounds: None, backup_store: None, watch_bounds: None }
            }
        }

        impl Settings {
            /// Overwrites the values of `config` that this layer sets.
            pub(crate) fn apply_to(mut self, config: &mut Config) {
                self.split_archive();
                $(overwrite(&mut config.$field, self.$setting);)*
            }
        }

        impl Config {
            pub(super) fn out_of_range(&self) -> impl Iterator<Item = OutOfRange> {
                [$($(range::$unit(stringify!($setting), self.$field, $range),)?)*].into_iter().flatten()
            }
        }
    };
}

settings! {
    /// Directory for this node's files [default: data]
    #[arg(long, env = "TIDEMARK_DATA", value_name = "DIR")]
    data: PathBuf => data: PathBuf = PathBuf::from("data");

    /// File of this node's key, which encrypts its directory
    ///
    /// It has 64 hexadecimal digits a line. The first key is used, and the others are former ones. A directory that is not yet
    /// encrypted is encrypted at the start. The default is the systemd credential data.key, or that file in --credentials.
    #[arg(long, env = "TIDEMARK_DATA_KEY_FILE", value_name = "FILE")]
    data_key_file: PathBuf => data_key_file: Option<PathBuf> = None;

    /// Shell command that prints the content of that file
    ///
    /// It runs once, at the start, and has a minute.
    #[arg(long, env = "TIDEMARK_DATA_KEY_COMMAND", value_name = "COMMAND", hide_short_help = true)]
    data_key_command: String => data_key_command: Option<String> = None;

    /// Address to listen on [default: 127.0.0.1:8787]
    ///
    /// Port 0 takes any free port.
    #[arg(long, env = "TIDEMARK_LISTEN", value_name = "ADDRESS")]
    listen: SocketAddr => listen: SocketAddr = LISTEN_DEFAULT;

    /// URL at which others reach this node
    ///
    /// The default is the listen address, with https:// if the node has a certificate.
    #[arg(long, env = "TIDEMARK_ADVERTISE", value_name = "URL")]
    advertise: String => advertise: Option<String> = None;

    /// This node's folder from `tidemark cluster`
    ///
    /// Its files are the defaults of --tls-cert, --tls-key, --tls-ca, --token-key-file and --cluster-secret-file. In a
    /// configuration file, the path is relative to that file. The folder's backup.key, if it has one, encrypts the backup.
    #[arg(long, env = "TIDEMARK_CREDENTIALS", value_name = "DIR")]
    credentials: PathBuf => credentials: Option<PathBuf> = None;

    /// Certificate chain in PEM; turns on HTTPS
    ///
    /// The node reads the file again when it changes.
    #[arg(long, env = "TIDEMARK_TLS_CERT", value_name = "FILE")]
    tls_cert: PathBuf => tls_cert: Option<PathBuf> = None;

    /// Private key of that certificate, in PEM
    ///
    /// The node reads the file again when it changes.
    #[arg(long, env = "TIDEMARK_TLS_KEY", value_name = "FILE")]
    tls_key: PathBuf => tls_key: Option<PathBuf> = None;

    /// Authorities to trust, in PEM [default: the system's]
    ///
    /// The node trusts no others, except that the store of --backup may also use one of the system's. It reads the file
    /// again when it changes.
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    tls_ca: PathBuf => tls_ca: Option<PathBuf> = None;

    /// Who may skip TLS [default: local]
    #[arg(long, env = "TIDEMARK_PLAIN_HTTP", value_enum, value_name = "WHO")]
    plain_http: PlainHttp => plain_http: PlainHttp = PlainHttp::default();

    /// Mutual TLS between nodes [default: optional]
    #[arg(long, env = "TIDEMARK_NODE_CERTIFICATES", value_enum, value_name = "WHETHER")]
    node_certificates: NodeCertificates => node_certificates: NodeCertificates = NodeCertificates::default();

    /// Hexadecimal id of this voter [default: random]
    ///
    /// Give it at the first start, if the cell has several voters.
    #[arg(long, env = "TIDEMARK_NODE_ID", value_name = "ID")]
    node_id: HexNodeId => node_id: Option<NodeId> = None;

    /// All voters of a new cell [default: this node alone]
    ///
    /// Give every voter the same list. Repeat the flag, or separate by commas.
    #[arg(long, env = "TIDEMARK_VOTER", value_name = "ID=URL", value_delimiter = ',', value_parser = list_item::<Voter>)]
    voter: Vec<Voter> => voters: Vec<Voter> = Vec::new();

    /// Join the running cell of this member
    ///
    /// The node needs an id that the cell has never used. The flag has no effect once the node votes.
    #[arg(long, env = "TIDEMARK_JOIN", value_name = "URL")]
    join: String => join: Option<String> = None;

    /// Voter that this node replaces when it joins
    #[arg(long, env = "TIDEMARK_REPLACE", value_name = "ID")]
    replace: HexNodeId => replace: Option<NodeId> = None;

    /// Begin another cell of the cluster whose first cell has this voter
    ///
    /// Give it to every voter of the new cell. They need empty directories, unused ids and the cluster's secret.
    #[arg(long, env = "TIDEMARK_HOME", value_name = "URL")]
    home: String => home: Option<String> = None;

    /// Preferred region of the leader
    ///
    /// A leader elsewhere hands over to a voter there that has kept up for 30 s. Give all voters the same region.
    #[arg(long, env = "TIDEMARK_LEAD_IN", value_name = "REGION")]
    lead_in: Region => lead_in: Option<Region> = None;

    /// Reach a voter at another URL, such as a tunnel
    ///
    /// Repeat the flag, or separate by commas.
    #[arg(long, env = "TIDEMARK_VIA", value_name = "ID=URL", value_delimiter = ',', value_parser = list_item::<Voter>)]
    via: Vec<Voter> => via: Vec<Voter> = Vec::new();

    /// URL of a primary to follow (required)
    ///
    /// One voter is enough while it runs. For more, repeat the flag, or separate by commas.
    #[arg(long, env = "TIDEMARK_UPSTREAM", value_name = "URL", value_delimiter = ',', value_parser = list_item::<String>)]
    #[serde(deserialize_with = "one_or_several")]
    upstream: Vec<String> => upstreams: Vec<String> = Vec::new();

    /// URL of a replica to follow instead of the leaders
    ///
    /// For more, repeat the flag, or separate by commas. The first that works is followed.
    #[arg(long, env = "TIDEMARK_PARENT", value_name = "URL", value_delimiter = ',', value_parser = list_item::<String>)]
    #[serde(deserialize_with = "one_or_several")]
    parent: Vec<String> => parents: Vec<String> = Vec::new();

    /// Region, such as ENAM or WEUR [default: ENAM; UNKNOWN for a replica]
    #[arg(long, env = "TIDEMARK_REGION", value_name = "REGION")]
    region: Region => region: Region = REGION_DEFAULT.parse().expect("a region name");

    /// What is said of each region: see the sample. In the file alone, the same on all nodes.
    #[arg(skip)]
    regions: Regions => regions: Regions = Regions::default();

    /// Name of the cluster [default: tidemark]
    ///
    /// The node refuses the data directory of another cluster.
    #[arg(long, env = "TIDEMARK_CLUSTER", value_name = "NAME")]
    cluster: String => cluster: String = "tidemark".to_owned();

    /// Token that clients must present; prefer --token-file
    ///
    /// Other users of this machine can see the command line.
    #[arg(long, env = "TIDEMARK_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Secret => token: Option<Secret> = None;

    /// File of the tokens that clients may present, one per line
    #[arg(long, env = "TIDEMARK_TOKEN_FILE", value_name = "FILE")]
    token_file: PathBuf => token_file: Option<PathBuf> = None;

    /// Public keys that verify signed tokens, in PEM
    ///
    /// A signed token names its own rights. See `tidemark token`.
    #[arg(long, env = "TIDEMARK_TOKEN_KEY_FILE", value_name = "FILE")]
    token_key_file: PathBuf => token_key_file: Option<PathBuf> = None;

    /// Private key with which Turso's Platform API mints tokens, in PEM
    ///
    /// Give it to the voters of the home cell, and add its public part to --token-key-file at all nodes.
    #[arg(long, env = "TIDEMARK_TOKEN_SIGNING_KEY", value_name = "FILE", hide_short_help = true)]
    token_signing_key: PathBuf => token_signing_key: Option<PathBuf> = None;

    /// Accepted values of a signed token's claim `aud`
    ///
    /// A token that has this claim must name one of them.
    #[arg(long, env = "TIDEMARK_TOKEN_AUDIENCE", value_name = "AUDIENCE", value_delimiter = ',', value_parser = list_item::<String>)]
    #[serde(deserialize_with = "one_or_several")]
    token_audience: Vec<String> => token_audiences: Vec<String> = Vec::new();

    /// File of the apps whose end users call named statements
    ///
    /// Give every node the same file. The node reads it again when it changes.
    #[arg(long, env = "TIDEMARK_APPS_FILE", value_name = "FILE", hide_short_help = true)]
    apps_file: PathBuf => apps_file: Option<PathBuf> = None;

    /// The secret itself; prefer --cluster-secret-file
    #[arg(long, env = "TIDEMARK_CLUSTER_SECRET", hide_env_values = true, value_name = "SECRET")]
    cluster_secret: Secret => cluster_secret: Option<Secret> = None;

    /// File of the secret that all nodes share
    #[arg(long, env = "TIDEMARK_CLUSTER_SECRET_FILE", value_name = "FILE")]
    cluster_secret_file: PathBuf => cluster_secret_file: Option<PathBuf> = None;

    /// Secret that replicas use instead; prefer the file
    #[arg(long, env = "TIDEMARK_REPLICA_SECRET", hide_env_values = true, value_name = "SECRET")]
    replica_secret: Secret => replica_secret: Option<Secret> = None;

    /// File of the secret that replicas use instead
    ///
    /// It opens all data, but no route of voters or operators. Voters need both secrets.
    #[arg(long, env = "TIDEMARK_REPLICA_SECRET_FILE", value_name = "FILE")]
    replica_secret_file: PathBuf => replica_secret_file: Option<PathBuf> = None;

    /// Log level, or levels by module [default: RUST_LOG, or info]
    #[arg(long, env = "TIDEMARK_LOG", value_name = "FILTER")]
    log: String => log: Option<String> = None;

    /// Format of the log [default: human]
    #[arg(long, env = "TIDEMARK_LOG_FORMAT", value_enum)]
    log_format: LogFormat => log_format: LogFormat = LogFormat::default();

    /// Send traces to this OpenTelemetry collector
    ///
    /// Give its base URL, such as http://127.0.0.1:4318.
    #[arg(long, env = "TIDEMARK_OTLP_ENDPOINT", value_name = "URL")]
    otlp_endpoint: String => otlp_endpoint: Option<String> = None;

    /// Share of new traces to keep, 0 to 1 [default: 1]
    ///
    /// A request that belongs to a trace is kept if that trace is.
    #[arg(long, env = "TIDEMARK_OTLP_RATIO", value_name = "SHARE", hide_short_help = true)]
    otlp_ratio: f64 => otlp_ratio: f64 = 1.0;

    /// Time to keep serving after a stop signal [default: 200ms]
    ///
    /// Meanwhile /ready fails, so that load balancers send clients elsewhere.
    #[arg(long, env = "TIDEMARK_STOP_DELAY", value_name = "TIME")]
    stop_delay: Period => stop_delay: Duration = Duration::from_millis(200);

    /// Time for running requests to end after that [default: 10s]
    #[arg(long, env = "TIDEMARK_STOP_DEADLINE", value_name = "TIME")]
    stop_deadline: Period => stop_deadline: Duration = Duration::from_secs(10);

    /// Deadline of SQL requests, up to 2m [default: 30s]
    ///
    /// A request can set its own with the header `tidemark-deadline`.
    #[arg(long, env = "TIDEMARK_STATEMENTS_DEADLINE", value_name = "TIME")]
    statements_deadline: Period => statements_deadline: Duration = Limits::default().statements_deadline,
        milliseconds in 1..=DEADLINE_MAX.as_secs() * 1000;

    /// Largest request body [default: 32MiB]
    #[arg(long, env = "TIDEMARK_BODY_SIZE", value_name = "SIZE")]
    body_size: Size => body_bytes: u64 = Limits::default().body_bytes_max as u64, number in 1 << 10..=1 << 30;

    /// Concurrent requests [default: 4096]
    #[arg(long, env = "TIDEMARK_REQUESTS", value_name = "COUNT")]
    requests: usize => requests: usize = Sizes::default().requests, number in 1..=1 << 20;

    /// Websites that may use this node (CORS); `*` for all
    ///
    /// Give origins such as `https://app.example`. By default none is allowed.
    #[arg(long, env = "TIDEMARK_ALLOW_ORIGIN", value_name = "ORIGIN", value_delimiter = ',', value_parser = list_item::<Origin>)]
    allow_origin: Vec<Origin> => origins: Vec<Origin> = Vec::new();

    /// Concurrent requests per token [default: no limit]
    #[arg(long, env = "TIDEMARK_TOKEN_REQUESTS", value_name = "COUNT")]
    token_requests: usize => token_requests: Option<usize> = Limits::default().token_requests_max,
        number in 1..=1 << 20;

    /// Rows read per second and token [default: no limit]
    ///
    /// A client that exceeds the limit gets 429.
    #[arg(long, env = "TIDEMARK_TOKEN_ROWS", value_name = "COUNT")]
    token_rows: u64 => token_rows: Option<u64> = Limits::default().token_rows_max, number in 1..=u64::MAX;

    /// Rows read per second and database [default: no limit]
    #[arg(long, env = "TIDEMARK_DATABASE_ROWS", value_name = "COUNT")]
    database_rows: u64 => database_rows: Option<u64> = Limits::default().database_rows_max, number in 1..=u64::MAX;

    /// Time in SQLite per request, up to 2m [default: its deadline]
    #[arg(long, env = "TIDEMARK_SQL_TIME", value_name = "TIME")]
    sql_time: Period => sql_time: Option<Duration> = Limits::default().sql_time_max,
        milliseconds in 1..=DEADLINE_MAX.as_secs() * 1000;

    /// Largest size of a database [default: no limit]
    ///
    /// A write that would make it larger fails with SQLITE_FULL. Give all voters the same size.
    #[arg(long, env = "TIDEMARK_DATABASE_SIZE", value_name = "SIZE")]
    database_size: Size => database_bytes: Option<u64> = None, number in 64 << 10..=u64::MAX;

    /// What reads without a bookmark see in a new database [default: fresh]
    ///
    /// With 'fresh' (at the leader) or 'global' (at replicas too) they see every acknowledged write. With 'session' they may miss some. Give all voters the same value.
    #[arg(long, env = "TIDEMARK_DATABASE_READS", value_name = "READS", hide_short_help = true)]
    database_reads: Reads => database_reads: Reads = Reads::Fresh;

    /// Growth of the log between checkpoints [default: 256MiB]
    #[arg(long, env = "TIDEMARK_CHECKPOINT_EVERY", value_name = "SIZE")]
    checkpoint_every: Size => checkpoint_every_bytes: u64 = tidemark_primary::PERSIST_EVERY_BYTES,
        number in 1 << 20..=1 << 40;

    /// Memory that this node may use [default: all that it has]
    ///
    /// The default is the memory of the machine, the container or the systemd unit. Caches, open databases and requests get shares of it.
    #[arg(long, env = "TIDEMARK_MEMORY", value_name = "SIZE")]
    memory: Size => memory_bytes: Option<u64> = None, number in 128 << 20..=u64::MAX;

    /// Page cache with which a SQLite connection begins [default: 4MiB]
    #[arg(long, env = "TIDEMARK_PAGE_CACHE", value_name = "SIZE")]
    page_cache: Size => page_cache_bytes: u64 = u64::from(Options::default().cache_kib) << 10,
        number in 64 << 10..=64 << 30;

    /// Reading connections per database [default: 8]
    #[arg(long, env = "TIDEMARK_READERS", value_name = "COUNT")]
    readers: usize => readers: usize = Options::default().readers_max, number in 1..=1024;

    /// Idle time before a database closes [default: 30s]
    ///
    /// A voter with more than 100 databases only closes the connections of a small one, and keeps it open while there is room.
    #[arg(long, env = "TIDEMARK_IDLE_WAIT", value_name = "TIME")]
    idle_wait: Period => idle_wait: Duration = DatabaseConfig::default().idle_wait, seconds in 1..=86_400;

    /// Idle databases that may stay open [default: 100000]
    #[arg(long, env = "TIDEMARK_OPEN_DATABASES", value_name = "COUNT")]
    open_databases: usize => open_databases: usize = DatabaseConfig::default().open_max, number in 1..=1 << 20;

    /// How long to keep past states [default: 30days]
    ///
    /// With 0s, the voter keeps none.
    #[arg(long, env = "TIDEMARK_HISTORY", value_name = "TIME")]
    history: Period => history: Duration = tidemark_primary::HISTORY;

    /// Folder of the history [default: `archive` in --data]
    ///
    /// It must belong to this voter alone.
    #[arg(long, env = "TIDEMARK_HISTORY_DIR", value_name = "DIR", hide_short_help = true)]
    history_dir: PathBuf => history_dir: Option<PathBuf> = None;

    /// Where to back up: s3://BUCKET/PREFIX or file:///FOLDER
    ///
    /// The voter copies its history there. The variables AWS_… give the endpoint and the keys.
    #[arg(long, env = "TIDEMARK_BACKUP", value_name = "URL")]
    backup: PathBuf => backup: Option<PathBuf> = None;

    /// Separate backup for a jurisdiction
    ///
    /// An example is eu=s3://BUCKET/PREFIX. The variables AWS_…_EU give its endpoint and keys, if these differ. Repeat the
    /// flag, or separate by commas.
    #[serde(alias = "archive-jurisdiction")]
    #[arg(long, alias = "archive-jurisdiction", env = variable("TIDEMARK_BACKUP_JURISDICTION", "TIDEMARK_ARCHIVE_JURISDICTION"))]
    #[arg(value_name = "NAME=URL", value_delimiter = ',', value_parser = list_item::<JurisdictionStore>)]
    backup_jurisdiction: Vec<JurisdictionStore> => backup_jurisdictions: Vec<JurisdictionStore> = Vec::new();

    /// File of keys that encrypt the backup
    ///
    /// Each line has 64 hexadecimal digits. The first key encrypts, and the others read older objects. By default the
    /// backup is not encrypted. A voter with a data key needs it.
    #[serde(alias = "archive-key")]
    #[arg(long, alias = "archive-key", env = variable("TIDEMARK_BACKUP_KEY", "TIDEMARK_ARCHIVE_KEY"))]
    #[arg(value_name = "FILE")]
    backup_key: PathBuf => backup_key: Option<PathBuf> = None;

    /// Daily download to test the backup [default: 512MiB]
    ///
    /// This is an average. With 0, the backup is not tested.
    #[serde(alias = "archive-test-size")]
    #[arg(long, alias = "archive-test-size", env = variable("TIDEMARK_BACKUP_TEST_SIZE", "TIDEMARK_ARCHIVE_TEST_SIZE"))]
    #[arg(value_name = "SIZE")]
    backup_test_size: Size => backup_test_bytes: u64 = tidemark_primary::BACKUP_TEST_BYTES;

    /// How often to check all copies for damage [default: 1h]
    #[serde(alias = "audit-every")]
    #[arg(long, alias = "audit-every", env = variable("TIDEMARK_SCRUB_EVERY", "TIDEMARK_AUDIT_EVERY"))]
    #[arg(value_name = "TIME")]
    scrub_every: Period => audit_every: Duration = DatabaseConfig::default().audit_every, seconds in 1..=31 * 86_400;

    /// Bytes per second that this check reads [default: 16MiB]
    #[serde(alias = "audit-rate")]
    #[arg(long, alias = "audit-rate", env = variable("TIDEMARK_SCRUB_RATE", "TIDEMARK_AUDIT_RATE"))]
    #[arg(value_name = "SIZE")]
    scrub_rate: Size => audit_bytes_per_second: u64 = DatabaseConfig::default().audit_rate,
        number in 1 << 16..=1 << 34;

    /// Which databases to hold [default: all]
    #[arg(long, env = "TIDEMARK_COPIES", value_name = "WHICH")]
    copies: Copies => copies: Copies = Copies::default();

    /// Disk space for copies on demand [default: no limit]
    ///
    /// Above it, the least recently read copies are removed. Pinned ones stay.
    #[arg(long, env = "TIDEMARK_COPIES_DISK", value_name = "SIZE")]
    copies_disk: Size => copies_disk: Option<u64> = None;

    /// How long an unread copy is followed [default: 1h]
    #[arg(long, env = "TIDEMARK_COPIES_IDLE", value_name = "TIME")]
    copies_idle: Period => copies_idle: Duration = tidemark_replica::COPIES_IDLE, seconds in 1..=366 * 86_400;

    /// Databases to hold even if nobody reads them
    ///
    /// Each is a name, a UUID, or the beginning of names and `*`. Repeat the flag, or separate by commas.
    #[arg(long, env = "TIDEMARK_PIN", value_name = "NAME", value_delimiter = ',', value_parser = list_item::<String>)]
    #[serde(deserialize_with = "one_or_several")]
    pin: Vec<String> => pins: Vec<String> = Vec::new();

    /// Compression of replication [default: zstd]
    #[serde(alias = "stream-compression")]
    #[arg(long, alias = "stream-compression", env = variable("TIDEMARK_REPLICATION_COMPRESSION", "TIDEMARK_STREAM_COMPRESSION"))]
    #[arg(value_name = "METHOD")]
    replication_compression: StreamCompression => stream_compression: StreamCompression = StreamCompression::default();

    /// Limits of SQL [default: sqlite]
    ///
    /// They bound the parameters, columns and length of a statement.
    #[arg(long, env = "TIDEMARK_SQL_LIMITS", value_name = "PROFILE")]
    sql_limits: SqlLimits => sql_limits: SqlLimits = SqlLimits::default();

    /// Most rows in an answer [default: 1000000]
    #[arg(long, env = "TIDEMARK_ANSWER_ROWS", value_name = "COUNT")]
    answer_rows: u64 => answer_rows: u64 = AnswerBounds::default().rows_max, number in 1..=u64::MAX;

    /// Largest answer [default: 64MiB]
    #[arg(long, env = "TIDEMARK_ANSWER_SIZE", value_name = "SIZE")]
    answer_size: Size => answer_bytes: u64 = AnswerBounds::default().bytes_max as u64, number in 1 << 10..=1 << 30;

    /// Largest SQL file to import [default: 5GiB]
    #[arg(long, env = "TIDEMARK_IMPORT_SIZE", value_name = "SIZE")]
    import_size: Size => import_bytes: u64 = default_spool().import_bytes_max,
        number in 1 << 10..=1 << 40;

    /// Disk space for imported and exported files [default: 16GiB]
    #[arg(long, env = "TIDEMARK_SPOOL_SIZE", value_name = "SIZE")]
    spool_size: Size => spool_bytes: u64 = Sizes::default().spool_bytes as u64, number in 1 << 20..=1 << 50;

    /// How long these files and their links last [default: 1h]
    #[arg(long, env = "TIDEMARK_SPOOL_AGE", value_name = "TIME")]
    spool_age: Period => spool_age: Duration = default_spool().age_max;
}

/// Returns the environment variable of a renamed setting: `former` if only that one is set, otherwise `name`.
pub fn variable(name: &'static str, former: &'static str) -> &'static str {
    let is_set = |name| std::env::var_os(name).is_some();
    if is_set(former) && !is_set(name) {
        former
    } else {
        name
    }
}

impl Settings {
    /// Maps the old setting `archive` to `backup` (a URL) or `history_dir` (a folder), unless that setting is given too.
    fn split_archive(&mut self) {
        match self.archive.take() {
            Some(url) if BackupStore::is_url(&url) => _ = self.backup.get_or_insert(url),
            Some(folder) => _ = self.history_dir.get_or_insert(folder),
            None => {}
        }
    }

    /// Ignores `TIDEMARK_HOME` if it is a path. Deployments from before `--home` may use that name for a folder of theirs.
    pub(super) fn ignore_home_folder(&mut self, variable: Option<&str>) {
        let folder = variable.filter(|it| it.starts_with('/') || !it.contains(':'));
        self.home.take_if(|home| Some(home.as_str()) == folder);
    }
}

/// Returns a spool configuration with a dummy path, for reading its default limits.
fn default_spool() -> SpoolConfig {
    SpoolConfig::new(DiskPath::system(""))
}

/// Deserializes either a string or a list of strings.
fn one_or_several<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum OneOrSeveral {
        One(String),
        Several(Vec<String>),
    }

    Ok(Some(match OneOrSeveral::deserialize(from)? {
        OneOrSeveral::One(one) => vec![one],
        OneOrSeveral::Several(several) => several,
    }))
}

fn overwrite<T>(old: &mut T, new: Option<impl Into<T>>) {
    if let Some(new) = new {
        *old = new.into();
    }
}
