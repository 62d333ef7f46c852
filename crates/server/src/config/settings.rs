//! One layer of settings, from the command line and the environment, or from a file.
//!
//! Every setting is declared once, here: the flag `--stop-deadline`, the variable
//! `TIDEMARK_STOP_DEADLINE` and the key `stop-deadline` of the file are the same field. Flags win over
//! variables, variables over the file, the file over [`Config::default`](super::Config).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use tidemark_gateway::Origin;
use tidemark_protocol::{Region, Regions};

use super::jurisdiction_store::JurisdictionStore;
use super::quantity::{Period, Size};
use super::secret::Secret;
use super::voter::{HexNodeId, Voter};
use super::{Config, Copies, LogFormat, NodeCertificates, PlainHttp, SqlLimits, StreamCompression};

/// Settings that one source gives. What it does not give is left to the next.
#[derive(Clone, Default, Debug, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Settings {
    /// Directory for this node's files [default: data]
    #[arg(long, env = "TIDEMARK_DATA", value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,

    /// Address to listen on [default: 127.0.0.1:8787]
    ///
    /// Port 0 takes any free port.
    #[arg(long, env = "TIDEMARK_LISTEN", value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,

    /// URL at which others reach this node
    ///
    /// The default is the listen address, with https:// if the node has a certificate.
    #[arg(long, env = "TIDEMARK_ADVERTISE", value_name = "URL")]
    pub advertise: Option<String>,

    /// This node's folder from `tidemark cluster`
    ///
    /// Its files are the defaults of --tls-cert, --tls-key, --tls-ca, --token-key-file and --cluster-secret-file. In a
    /// configuration file, the path is relative to that file.
    #[arg(long, env = "TIDEMARK_CREDENTIALS", value_name = "DIR")]
    pub(crate) credentials: Option<PathBuf>,

    /// Certificate chain in PEM; turns on HTTPS
    ///
    /// The node reads the file again when it changes.
    #[arg(long, env = "TIDEMARK_TLS_CERT", value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// Private key of that certificate, in PEM
    ///
    /// The node reads the file again when it changes.
    #[arg(long, env = "TIDEMARK_TLS_KEY", value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,

    /// Authorities to trust, in PEM [default: the system's]
    ///
    /// The node trusts no others, except that the store of --archive may also use one of the system's. It reads the file
    /// again when it changes.
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,

    /// Who may skip TLS [default: local]
    #[arg(long, env = "TIDEMARK_PLAIN_HTTP", value_enum, value_name = "WHO")]
    pub(crate) plain_http: Option<PlainHttp>,

    /// Mutual TLS between nodes [default: optional]
    #[arg(
        long,
        env = "TIDEMARK_NODE_CERTIFICATES",
        value_enum,
        value_name = "WHETHER"
    )]
    pub(crate) node_certificates: Option<NodeCertificates>,

    /// Hexadecimal id of this voter [default: random]
    ///
    /// Give it at the first start, if the cell has several voters.
    #[arg(long, env = "TIDEMARK_NODE_ID", value_name = "ID")]
    pub(crate) node_id: Option<HexNodeId>,

    /// All voters of a new cell [default: this node alone]
    ///
    /// Give every voter the same list. Repeat the flag, or separate by commas.
    #[arg(
        long,
        env = "TIDEMARK_VOTER",
        value_name = "ID=URL",
        value_delimiter = ','
    )]
    pub(crate) voter: Option<Vec<Voter>>,

    /// Join the running cell of this member
    ///
    /// The node needs an id that the cell has never used. The flag has no effect once the node votes.
    #[arg(long, env = "TIDEMARK_JOIN", value_name = "URL")]
    pub(crate) join: Option<String>,

    /// Voter that this node replaces when it joins
    #[arg(long, env = "TIDEMARK_REPLACE", value_name = "ID")]
    pub(crate) replace: Option<HexNodeId>,

    /// Begin another cell of the cluster whose first cell has this voter
    ///
    /// Give it to every voter of the new cell. They need empty directories, unused ids and the cluster's secret.
    #[arg(long, env = "TIDEMARK_HOME", value_name = "URL")]
    pub home: Option<String>,

    /// Preferred region of the leader
    ///
    /// A leader elsewhere hands over to a voter there that has kept up for 30 s. Give all voters the same region.
    #[arg(long, env = "TIDEMARK_LEAD_IN", value_name = "REGION")]
    pub(crate) lead_in: Option<Region>,

    /// Reach a voter at another URL, such as a tunnel
    ///
    /// Repeat the flag, or separate by commas.
    #[arg(
        long,
        env = "TIDEMARK_VIA",
        value_name = "ID=URL",
        value_delimiter = ','
    )]
    pub(crate) via: Option<Vec<Voter>>,

    /// URL of a primary to follow (required)
    ///
    /// One voter is enough while it runs. For more, repeat the flag, or separate by commas.
    #[arg(
        long,
        env = "TIDEMARK_UPSTREAM",
        value_name = "URL",
        value_delimiter = ','
    )]
    #[serde(deserialize_with = "one_or_several")]
    pub upstream: Option<Vec<String>>,

    /// URL of a replica to follow instead of the leaders
    ///
    /// For more, repeat the flag, or separate by commas. The first that works is followed.
    #[arg(
        long,
        env = "TIDEMARK_PARENT",
        value_name = "URL",
        value_delimiter = ','
    )]
    #[serde(deserialize_with = "one_or_several")]
    pub(crate) parent: Option<Vec<String>>,

    /// Region of this node, such as ENAM, WEUR or APAC [default: ENAM]
    #[arg(long, env = "TIDEMARK_REGION", value_name = "REGION")]
    pub region: Option<Region>,

    /// What is said of each region: see the sample. In the file alone, the same on all nodes.
    #[arg(skip)]
    pub(crate) regions: Option<Regions>,

    /// Name of the cluster [default: tidemark]
    ///
    /// The node refuses the data directory of another cluster.
    #[arg(long, env = "TIDEMARK_CLUSTER", value_name = "NAME")]
    pub(crate) cluster: Option<String>,

    /// Token that clients must present; prefer --token-file
    ///
    /// Other users of this machine can see the command line.
    #[arg(
        long,
        env = "TIDEMARK_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN"
    )]
    pub(crate) token: Option<Secret>,

    /// File of the tokens that clients may present, one per line
    #[arg(long, env = "TIDEMARK_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// Public keys that verify signed tokens, in PEM
    ///
    /// A signed token names its own rights. See `tidemark token`.
    #[arg(long, env = "TIDEMARK_TOKEN_KEY_FILE", value_name = "FILE")]
    pub(crate) token_key_file: Option<PathBuf>,

    /// Accepted values of a signed token's claim `aud`
    ///
    /// A token that has this claim must name one of them.
    #[arg(
        long,
        env = "TIDEMARK_TOKEN_AUDIENCE",
        value_name = "AUDIENCE",
        value_delimiter = ','
    )]
    #[serde(deserialize_with = "one_or_several")]
    pub(crate) token_audience: Option<Vec<String>>,

    /// The secret itself; prefer --cluster-secret-file
    #[arg(
        long,
        env = "TIDEMARK_CLUSTER_SECRET",
        hide_env_values = true,
        value_name = "SECRET"
    )]
    pub(crate) cluster_secret: Option<Secret>,

    /// File of the secret that all nodes share
    #[arg(long, env = "TIDEMARK_CLUSTER_SECRET_FILE", value_name = "FILE")]
    pub(crate) cluster_secret_file: Option<PathBuf>,

    /// Secret that replicas use instead; prefer the file
    #[arg(
        long,
        env = "TIDEMARK_REPLICA_SECRET",
        hide_env_values = true,
        value_name = "SECRET"
    )]
    pub(crate) replica_secret: Option<Secret>,

    /// File of the secret that replicas use instead
    ///
    /// It opens all data, but no route of voters or operators. Voters need both secrets.
    #[arg(long, env = "TIDEMARK_REPLICA_SECRET_FILE", value_name = "FILE")]
    pub(crate) replica_secret_file: Option<PathBuf>,

    /// Log level, or levels by module [default: RUST_LOG, or info]
    #[arg(long, env = "TIDEMARK_LOG", value_name = "FILTER")]
    pub(crate) log: Option<String>,

    /// Format of the log [default: human]
    #[arg(long, env = "TIDEMARK_LOG_FORMAT", value_enum)]
    pub(crate) log_format: Option<LogFormat>,

    /// Send traces to this OpenTelemetry collector
    ///
    /// Give its base URL, such as http://127.0.0.1:4318.
    #[arg(long, env = "TIDEMARK_OTLP_ENDPOINT", value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,

    /// Share of new traces to keep, 0 to 1 [default: 1]
    ///
    /// A request that belongs to a trace is kept if that trace is.
    #[arg(long, env = "TIDEMARK_OTLP_RATIO", value_name = "SHARE")]
    pub(crate) otlp_ratio: Option<f64>,

    /// Time to keep serving after a stop signal [default: 200ms]
    ///
    /// Meanwhile /ready fails, so that load balancers send clients elsewhere.
    #[arg(long, env = "TIDEMARK_STOP_DELAY", value_name = "TIME")]
    pub(crate) stop_delay: Option<Period>,

    /// Time for running requests to end after that [default: 10s]
    #[arg(long, env = "TIDEMARK_STOP_DEADLINE", value_name = "TIME")]
    pub(crate) stop_deadline: Option<Period>,

    /// Deadline of SQL requests, up to 2m [default: 30s]
    ///
    /// A request can set its own with the header `tidemark-deadline`.
    #[arg(long, env = "TIDEMARK_STATEMENTS_DEADLINE", value_name = "TIME")]
    pub(crate) statements_deadline: Option<Period>,

    /// Largest request body [default: 32MiB]
    #[arg(long, env = "TIDEMARK_BODY_SIZE", value_name = "SIZE")]
    pub(crate) body_size: Option<Size>,

    /// Concurrent requests [default: 4096]
    #[arg(long, env = "TIDEMARK_REQUESTS", value_name = "COUNT")]
    pub(crate) requests: Option<usize>,

    /// Websites that may use this node (CORS); `*` for all
    ///
    /// Give origins such as `https://app.example`. By default none is allowed.
    #[arg(
        long,
        env = "TIDEMARK_ALLOW_ORIGIN",
        value_name = "ORIGIN",
        value_delimiter = ','
    )]
    pub(crate) allow_origin: Option<Vec<Origin>>,

    /// Concurrent requests per token [default: no limit]
    #[arg(long, env = "TIDEMARK_TOKEN_REQUESTS", value_name = "COUNT")]
    pub(crate) token_requests: Option<usize>,

    /// Rows read per second and token [default: no limit]
    ///
    /// A client that exceeds the limit waits.
    #[arg(long, env = "TIDEMARK_TOKEN_ROWS", value_name = "COUNT")]
    pub(crate) token_rows: Option<u64>,

    /// Rows read per second and database [default: no limit]
    #[arg(long, env = "TIDEMARK_DATABASE_ROWS", value_name = "COUNT")]
    pub(crate) database_rows: Option<u64>,

    /// Time in SQLite per request, up to 2m [default: its deadline]
    #[arg(long, env = "TIDEMARK_SQL_TIME", value_name = "TIME")]
    pub(crate) sql_time: Option<Period>,

    /// Growth of the log between checkpoints [default: 256MiB]
    #[arg(long, env = "TIDEMARK_CHECKPOINT_EVERY", value_name = "SIZE")]
    pub(crate) checkpoint_every: Option<Size>,

    /// Page cache per SQLite connection [default: 4MiB]
    #[arg(long, env = "TIDEMARK_PAGE_CACHE", value_name = "SIZE")]
    pub(crate) page_cache: Option<Size>,

    /// Reading connections per database [default: 8]
    #[arg(long, env = "TIDEMARK_READERS", value_name = "COUNT")]
    pub(crate) readers: Option<usize>,

    /// Idle time before a database closes [default: 30s]
    #[arg(long, env = "TIDEMARK_IDLE_WAIT", value_name = "TIME")]
    pub(crate) idle_wait: Option<Period>,

    /// Idle databases that may stay open [default: 1024]
    #[arg(long, env = "TIDEMARK_OPEN_DATABASES", value_name = "COUNT")]
    pub(crate) open_databases: Option<usize>,

    /// How long to keep past states [default: 30days]
    ///
    /// With 0s, the voter keeps none.
    #[arg(long, env = "TIDEMARK_HISTORY", value_name = "TIME")]
    pub(crate) history: Option<Period>,

    /// Folder of the history, or URL of a backup
    ///
    /// A folder must belong to this voter alone; the default is `archive` in the data directory. With s3://BUCKET/PREFIX or
    /// file:///FOLDER, the voter also copies the history there. The variables AWS_… give the endpoint and the keys.
    #[arg(long, env = "TIDEMARK_ARCHIVE", value_name = "DIR")]
    pub(crate) archive: Option<PathBuf>,

    /// Separate backup for a jurisdiction
    ///
    /// An example is eu=s3://BUCKET/PREFIX. The variables AWS_…_EU give its endpoint and keys, if these differ. Repeat the
    /// flag, or separate by commas.
    #[arg(
        long,
        env = "TIDEMARK_ARCHIVE_JURISDICTION",
        value_name = "NAME=URL",
        value_delimiter = ','
    )]
    pub(crate) archive_jurisdiction: Option<Vec<JurisdictionStore>>,

    /// File of keys that encrypt the backup
    ///
    /// Each line has 64 hexadecimal digits. The first key encrypts, and the others read older objects. By default the
    /// backup is not encrypted.
    #[arg(long, env = "TIDEMARK_ARCHIVE_KEY", value_name = "FILE")]
    pub(crate) archive_key: Option<PathBuf>,

    /// Daily download to test the backup [default: 512MiB]
    ///
    /// This is an average. With 0, the backup is not tested.
    #[arg(long, env = "TIDEMARK_ARCHIVE_TEST_SIZE", value_name = "SIZE")]
    pub(crate) archive_test_size: Option<Size>,

    /// How often to check all copies for damage [default: 1h]
    #[arg(long, env = "TIDEMARK_AUDIT_EVERY", value_name = "TIME")]
    pub(crate) audit_every: Option<Period>,

    /// Bytes per second that this check reads [default: 16MiB]
    #[arg(long, env = "TIDEMARK_AUDIT_RATE", value_name = "SIZE")]
    pub(crate) audit_rate: Option<Size>,

    /// Which databases to hold [default: all]
    #[arg(long, env = "TIDEMARK_COPIES", value_name = "WHICH")]
    pub(crate) copies: Option<Copies>,

    /// Disk space for copies on demand [default: no limit]
    ///
    /// Above it, the least recently read copies are removed. Pinned ones stay.
    #[arg(long, env = "TIDEMARK_COPIES_DISK", value_name = "SIZE")]
    pub(crate) copies_disk: Option<Size>,

    /// How long an unread copy is followed [default: 1h]
    #[arg(long, env = "TIDEMARK_COPIES_IDLE", value_name = "TIME")]
    pub(crate) copies_idle: Option<Period>,

    /// Databases to hold even if nobody reads them
    ///
    /// Each is a name, a UUID, or the beginning of names and `*`. Repeat the flag, or separate by commas.
    #[arg(long, env = "TIDEMARK_PIN", value_name = "NAME", value_delimiter = ',')]
    #[serde(deserialize_with = "one_or_several")]
    pub(crate) pin: Option<Vec<String>>,

    /// Compression of replication [default: zstd]
    #[arg(long, env = "TIDEMARK_STREAM_COMPRESSION", value_name = "METHOD")]
    pub(crate) stream_compression: Option<StreamCompression>,

    /// Limits on the parameters, columns and length of a statement [default: sqlite]
    #[arg(long, env = "TIDEMARK_SQL_LIMITS", value_name = "PROFILE")]
    pub(crate) sql_limits: Option<SqlLimits>,

    /// Most rows in an answer [default: 1000000]
    #[arg(long, env = "TIDEMARK_ANSWER_ROWS", value_name = "COUNT")]
    pub(crate) answer_rows: Option<u64>,

    /// Largest answer [default: 64MiB]
    #[arg(long, env = "TIDEMARK_ANSWER_SIZE", value_name = "SIZE")]
    pub(crate) answer_size: Option<Size>,

    /// Largest SQL file to import [default: 5GiB]
    #[arg(long, env = "TIDEMARK_IMPORT_SIZE", value_name = "SIZE")]
    pub(crate) import_size: Option<Size>,

    /// Disk space for imported and exported files [default: 16GiB]
    #[arg(long, env = "TIDEMARK_SPOOL_SIZE", value_name = "SIZE")]
    pub(crate) spool_size: Option<Size>,

    /// How long these files and their links last [default: 1h]
    #[arg(long, env = "TIDEMARK_SPOOL_AGE", value_name = "TIME")]
    pub(crate) spool_age: Option<Period>,
}

impl Settings {
    /// Ignores `TIDEMARK_HOME` if it is a path. Deployments from before `--home` may use that name for a folder of theirs.
    pub(super) fn ignore_home_folder(&mut self, variable: Option<&str>) {
        let folder = variable.filter(|it| it.starts_with('/') || !it.contains(':'));
        self.home.take_if(|home| Some(home.as_str()) == folder);
    }

    /// Overwrites the values of `config` that this layer sets.
    pub(crate) fn apply_to(self, config: &mut Config) {
        // The macro destructures the settings, so a new one cannot be forgotten.
        macro_rules! apply {
            ($($same:ident),*; $($setting:ident: $field:ident),*) => {
                let Self { $($same,)* $($setting,)* sql_time: time } = self;
                $(overwrite(&mut config.$same, $same);)*
                $(overwrite(&mut config.$field, $setting);)*
                overwrite(&mut config.sql_time, time.map(Duration::from));
            };
        }
        apply! {
            data, listen, advertise, credentials, tls_cert, tls_key, tls_ca, plain_http,
            node_certificates, node_id, join, replace, home, lead_in, via, region, regions, cluster,
            token, token_file, token_key_file, cluster_secret, cluster_secret_file, log, log_format,
            replica_secret, replica_secret_file,
            otlp_endpoint, otlp_ratio, stop_delay, stop_deadline, statements_deadline, requests,
            token_requests, token_rows, database_rows, readers, idle_wait, audit_every,
            stream_compression, open_databases, history, archive, archive_key, sql_limits,
            answer_rows, copies, copies_disk, copies_idle, spool_age;
            voter: voters, pin: pins, upstream: upstreams, parent: parents, token_audience: token_audiences,
            body_size: body_bytes, allow_origin: origins, checkpoint_every: checkpoint_every_bytes,
            page_cache: page_cache_bytes, audit_rate: audit_bytes_per_second,
            archive_jurisdiction: archive_jurisdictions, archive_test_size: archive_test_bytes,
            answer_size: answer_bytes, import_size: import_bytes, spool_size: spool_bytes
        }
    }
}

/// A string, or a list of them.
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
