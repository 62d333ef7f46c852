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
use super::{Config, LogFormat, NodeCertificates, PlainHttp, SqlLimits, StreamCompression};

/// Settings that one source gives. What it does not give is left to the next.
#[derive(Clone, Default, Debug, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Settings {
    /// Directory of this node's files [default: data]
    #[arg(long, env = "TIDEMARK_DATA", value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,

    /// Address to listen on; port 0 takes any free port [default: 127.0.0.1:8787]
    #[arg(long, env = "TIDEMARK_LISTEN", value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,

    /// Base URL under which other nodes reach this one [default: http://, or https:// with --tls-cert, and the listen
    /// address]
    #[arg(long, env = "TIDEMARK_ADVERTISE", value_name = "URL")]
    pub advertise: Option<String>,

    /// Folder of this node that `tidemark cluster` made: its files stand for --tls-cert, --tls-key, --tls-ca,
    /// --token-key-file and --cluster-secret-file, where these are not given. In the configuration file relative to that
    #[arg(long, env = "TIDEMARK_CREDENTIALS", value_name = "DIR")]
    pub(crate) credentials: Option<PathBuf>,

    /// File with this node's certificate in PEM, and those between it and its authority: https:// is spoken from then on.
    /// Read again when it changes [default: none, plain HTTP]
    #[arg(long, env = "TIDEMARK_TLS_CERT", value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// File with the key of that certificate in PEM. Read again when it changes
    #[arg(long, env = "TIDEMARK_TLS_KEY", value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,

    /// File with the authorities in PEM whose certificates this node believes when it asks others over https://, and no
    /// others. The store of --archive may also have one of the system's. Read again when it changes [default: those of the
    /// system]
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,

    /// Who may speak plain HTTP to a node that has a certificate [default: local]
    #[arg(long, env = "TIDEMARK_PLAIN_HTTP", value_enum, value_name = "WHO")]
    pub(crate) plain_http: Option<PlainHttp>,

    /// Whether other nodes must show a certificate of --tls-ca's authorities beside the cluster secret; clients need none
    /// [default: optional]
    #[arg(
        long,
        env = "TIDEMARK_NODE_CERTIFICATES",
        value_enum,
        value_name = "WHETHER"
    )]
    pub(crate) node_certificates: Option<NodeCertificates>,

    /// Id of this node, hexadecimal: at its first start, for a voter of a cell of several
    /// [default: one of its own making]
    #[arg(long, env = "TIDEMARK_NODE_ID", value_name = "ID")]
    pub(crate) node_id: Option<HexNodeId>,

    /// First voters of the cell with their base URLs, all of them, the same on each (primary only;
    /// repeat it, or separate by commas) [default: this node alone]
    #[arg(
        long,
        env = "TIDEMARK_VOTER",
        value_name = "ID=URL",
        value_delimiter = ','
    )]
    pub(crate) voter: Option<Vec<Voter>>,

    /// Base URL of any member of a cell that goes on: this node becomes one of its voters, under an id that was
    /// never used in it. Counts until it votes (primary only)
    #[arg(long, env = "TIDEMARK_JOIN", value_name = "URL")]
    pub(crate) join: Option<String>,

    /// Voter whose place this node takes when it joins, hexadecimal: one that is lost, say
    #[arg(long, env = "TIDEMARK_REPLACE", value_name = "ID")]
    pub(crate) replace: Option<HexNodeId>,

    /// Region in which the cell's leader should be: a leader elsewhere hands over to a voter there that has kept up for 30 s.
    /// Give all voters the same
    #[arg(long, env = "TIDEMARK_LEAD_IN", value_name = "REGION")]
    pub(crate) lead_in: Option<Region>,

    /// Another way to a voter of the cell than the address that the cell knows: a tunnel, say (repeat it, or separate
    /// by commas)
    #[arg(
        long,
        env = "TIDEMARK_VIA",
        value_name = "ID=URL",
        value_delimiter = ','
    )]
    pub(crate) via: Option<Vec<Voter>>,

    /// Base URLs of the voters, one of which a replica follows; one is enough as long as it lives
    /// (replica only, required; repeat it, or separate by commas)
    #[arg(
        long,
        env = "TIDEMARK_UPSTREAM",
        value_name = "URL",
        value_delimiter = ','
    )]
    #[serde(deserialize_with = "one_or_several")]
    pub upstream: Option<Vec<String>>,

    /// Region of this node, such as ENAM, WEUR or APAC [default: ENAM]
    #[arg(long, env = "TIDEMARK_REGION", value_name = "REGION")]
    pub region: Option<Region>,

    /// What is said of each region: see the sample. In the file alone, the same on all nodes.
    #[arg(skip)]
    pub(crate) regions: Option<Regions>,

    /// Name of the cluster; a data directory of another cluster is refused [default: tidemark]
    #[arg(long, env = "TIDEMARK_CLUSTER", value_name = "NAME")]
    pub(crate) cluster: Option<String>,

    /// Token that clients must present; other users of this machine can see it on the command line,
    /// prefer --token-file
    #[arg(
        long,
        env = "TIDEMARK_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN"
    )]
    pub(crate) token: Option<Secret>,

    /// File of tokens that clients may present, one a line
    #[arg(long, env = "TIDEMARK_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// File with the public keys in PEM of signed tokens, which say themselves what they allow: see `tidemark token`
    #[arg(long, env = "TIDEMARK_TOKEN_KEY_FILE", value_name = "FILE")]
    pub(crate) token_key_file: Option<PathBuf>,

    /// Audiences that mean this cluster. A signed token that has the claim `aud` must name one of them [default: none]
    #[arg(
        long,
        env = "TIDEMARK_TOKEN_AUDIENCE",
        value_name = "AUDIENCE",
        value_delimiter = ','
    )]
    #[serde(deserialize_with = "one_or_several")]
    pub(crate) token_audience: Option<Vec<String>>,

    /// Secret that the nodes of the cluster share; prefer --cluster-secret-file
    #[arg(
        long,
        env = "TIDEMARK_CLUSTER_SECRET",
        hide_env_values = true,
        value_name = "SECRET"
    )]
    pub(crate) cluster_secret: Option<Secret>,

    /// File with the secret that the nodes of the cluster share
    #[arg(long, env = "TIDEMARK_CLUSTER_SECRET_FILE", value_name = "FILE")]
    pub(crate) cluster_secret_file: Option<PathBuf>,

    /// What to log: a level, or levels by module as in RUST_LOG [default: RUST_LOG, then
    /// info of Tidemark itself]
    #[arg(long, env = "TIDEMARK_LOG", value_name = "FILTER")]
    pub(crate) log: Option<String>,

    /// How to log [default: human]
    #[arg(long, env = "TIDEMARK_LOG_FORMAT", value_enum)]
    pub(crate) log_format: Option<LogFormat>,

    /// Base URL of a collector that gets the spans of requests over OTLP, such as http://127.0.0.1:4318
    /// [default: none gets them]
    #[arg(long, env = "TIDEMARK_OTLP_ENDPOINT", value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,

    /// Share of the traces begun at this node that are kept, 0 to 1; a request that comes in a trace is kept if
    /// that is [default: 1]
    #[arg(long, env = "TIDEMARK_OTLP_RATIO", value_name = "SHARE")]
    pub(crate) otlp_ratio: Option<f64>,

    /// How long to go on serving after a signal to stop, while /ready says no: time for balancers to send clients
    /// elsewhere [default: 200ms]
    #[arg(long, env = "TIDEMARK_STOP_DELAY", value_name = "TIME")]
    pub(crate) stop_delay: Option<Period>,

    /// How long requests in flight may take to end after that [default: 10s]
    #[arg(long, env = "TIDEMARK_STOP_DEADLINE", value_name = "TIME")]
    pub(crate) stop_deadline: Option<Period>,

    /// Time that statements may take whose request has no header `tidemark-deadline`; 2m at most [default: 30s]
    #[arg(long, env = "TIDEMARK_STATEMENTS_DEADLINE", value_name = "TIME")]
    pub(crate) statements_deadline: Option<Period>,

    /// Bytes of one request's body at most [default: 32MiB]
    #[arg(long, env = "TIDEMARK_BODY_SIZE", value_name = "SIZE")]
    pub(crate) body_size: Option<Size>,

    /// Requests served at a time [default: 4096]
    #[arg(long, env = "TIDEMARK_REQUESTS", value_name = "COUNT")]
    pub(crate) requests: Option<usize>,

    /// Sites whose pages may use this node (CORS), such as `https://app.example`; `*` for all [default: none]
    #[arg(
        long,
        env = "TIDEMARK_ALLOW_ORIGIN",
        value_name = "ORIGIN",
        value_delimiter = ','
    )]
    pub(crate) allow_origin: Option<Vec<Origin>>,

    /// Requests of one token served at a time, so that one client does not take the node from the others
    /// [default: as many as of all]
    #[arg(long, env = "TIDEMARK_TOKEN_REQUESTS", value_name = "COUNT")]
    pub(crate) token_requests: Option<usize>,

    /// Rows a second that this node reads for one token; a client that exceeds it waits [default: no bound]
    #[arg(long, env = "TIDEMARK_TOKEN_ROWS", value_name = "COUNT")]
    pub(crate) token_rows: Option<u64>,

    /// Rows a second that this node reads of one database, for all clients together [default: no bound]
    #[arg(long, env = "TIDEMARK_DATABASE_ROWS", value_name = "COUNT")]
    pub(crate) database_rows: Option<u64>,

    /// Time that SQLite may work on the statements of one request, whatever its deadline; 2m at most
    /// [default: until the deadline]
    #[arg(long, env = "TIDEMARK_SQL_TIME", value_name = "TIME")]
    pub(crate) sql_time: Option<Period>,

    /// Growth of a primary's log after which databases are checkpointed and it is cut [default: 256MiB]
    #[arg(long, env = "TIDEMARK_CHECKPOINT_EVERY", value_name = "SIZE")]
    pub(crate) checkpoint_every: Option<Size>,

    /// Page cache of each SQLite connection at most [default: 4MiB]
    #[arg(long, env = "TIDEMARK_PAGE_CACHE", value_name = "SIZE")]
    pub(crate) page_cache: Option<Size>,

    /// Reader connections of each database at most [default: 8]
    #[arg(long, env = "TIDEMARK_READERS", value_name = "COUNT")]
    pub(crate) readers: Option<usize>,

    /// Time without use after which a small database closes its files [default: 30s]
    #[arg(long, env = "TIDEMARK_IDLE_WAIT", value_name = "TIME")]
    pub(crate) idle_wait: Option<Period>,

    /// Databases that stay open though they are idle [default: 1024]
    #[arg(long, env = "TIDEMARK_OPEN_DATABASES", value_name = "COUNT")]
    pub(crate) open_databases: Option<usize>,

    /// How long a voter keeps past states of databases, to restore them; 0s: not at all [default: 30days]
    #[arg(long, env = "TIDEMARK_HISTORY", value_name = "TIME")]
    pub(crate) history: Option<Period>,

    /// Folder for them, of this voter alone, such as one on another disk; or where they are copied to besides:
    /// s3://BUCKET/PREFIX, with endpoint and keys by the variables AWS_…, or file:///FOLDER [default: archive in the data
    /// directory, without a copy]
    #[arg(long, env = "TIDEMARK_ARCHIVE", value_name = "DIR")]
    pub(crate) archive: Option<PathBuf>,

    /// Where the copy of a jurisdiction's databases goes instead, such as eu=s3://BUCKET/PREFIX; endpoint and keys by AWS_…_EU,
    /// where these differ (repeat it, or separate by commas)
    #[arg(
        long,
        env = "TIDEMARK_ARCHIVE_JURISDICTION",
        value_name = "NAME=URL",
        value_delimiter = ','
    )]
    pub(crate) archive_jurisdiction: Option<Vec<JurisdictionStore>>,

    /// File of keys that encrypt that copy, 64 hexadecimal digits a line: the first one encrypts what is copied from now on,
    /// the others are for what was copied before [default: none, not encrypted]
    #[arg(long, env = "TIDEMARK_ARCHIVE_KEY", value_name = "FILE")]
    pub(crate) archive_key: Option<PathBuf>,

    /// Bytes a day that a voter downloads to test that copy, on average; 0: it is not tested [default: 512MiB]
    #[arg(long, env = "TIDEMARK_ARCHIVE_TEST_SIZE", value_name = "SIZE")]
    pub(crate) archive_test_size: Option<Size>,

    /// How often a replica reads every page of each copy again and compares [default: 1h]
    #[arg(long, env = "TIDEMARK_AUDIT_EVERY", value_name = "TIME")]
    pub(crate) audit_every: Option<Period>,

    /// Bytes a second that it reads for that, about [default: 16MiB]
    #[arg(long, env = "TIDEMARK_AUDIT_RATE", value_name = "SIZE")]
    pub(crate) audit_rate: Option<Size>,

    /// How what a replica is sent is compressed on its way [default: zstd]
    #[arg(long, env = "TIDEMARK_STREAM_COMPRESSION", value_name = "METHOD")]
    pub(crate) stream_compression: Option<StreamCompression>,

    /// Bounds of SQL statements: parameters, columns, lengths and so on [default: sqlite]
    #[arg(long, env = "TIDEMARK_SQL_LIMITS", value_name = "PROFILE")]
    pub(crate) sql_limits: Option<SqlLimits>,

    /// Rows of one answer at most [default: 1000000]
    #[arg(long, env = "TIDEMARK_ANSWER_ROWS", value_name = "COUNT")]
    pub(crate) answer_rows: Option<u64>,

    /// Bytes of one answer at most [default: 64MiB]
    #[arg(long, env = "TIDEMARK_ANSWER_SIZE", value_name = "SIZE")]
    pub(crate) answer_size: Option<Size>,

    /// Bytes of one file of SQL to import at most [default: 5GiB]
    #[arg(long, env = "TIDEMARK_IMPORT_SIZE", value_name = "SIZE")]
    pub(crate) import_size: Option<Size>,

    /// Bytes of all imported and exported files on this node's disk at most [default: 16GiB]
    #[arg(long, env = "TIDEMARK_SPOOL_SIZE", value_name = "SIZE")]
    pub(crate) spool_size: Option<Size>,

    /// How long such a file stays, and its link leads to it [default: 1h]
    #[arg(long, env = "TIDEMARK_SPOOL_AGE", value_name = "TIME")]
    pub(crate) spool_age: Option<Period>,
}

impl Settings {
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
            node_certificates, node_id, join, replace, lead_in, via, region, regions, cluster,
            token, token_file, token_key_file, cluster_secret, cluster_secret_file, log, log_format,
            otlp_endpoint, otlp_ratio, stop_delay, stop_deadline, statements_deadline, requests,
            token_requests, token_rows, database_rows, readers, idle_wait, audit_every,
            stream_compression, open_databases, history, archive, archive_key, sql_limits,
            answer_rows, spool_age;
            voter: voters, upstream: upstreams, token_audience: token_audiences,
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
