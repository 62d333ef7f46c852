//! A node's configuration. Flags override environment variables, which override the file, which overrides the defaults.

mod choices;
pub mod credentials;
mod jurisdiction_store;
mod quantity;
mod range;
mod secret;
mod settings;
mod validation;
mod voter;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidemark_gateway::{Limits, SpoolConfig};
use tidemark_host::budget::{Budget, Sizes};
use tidemark_host::data_directory::SPOOL;
use tidemark_host::{DiskPath, redact};
use tidemark_protocol::node::Role;
use tidemark_protocol::render::AnswerBounds;
use tidemark_protocol::{NodeId, Region};
use tidemark_replication::DatabaseConfig;
use tidemark_watch::{ChangesConfig, QueriesConfig};

pub use tidemark_history::backup::check_url as check_backup_url;

pub use self::choices::{
    Copies, LogFormat, NodeCertificates, PlainHttp, SqlLimits, StreamCompression,
};
pub use self::jurisdiction_store::JurisdictionStore;
pub use self::quantity::{Period, Size};
pub use self::secret::{Secret, SecretFileError};
pub use self::settings::{Config, Settings, list_item, variable};
pub use self::validation::{Problems, is_base_url};
pub use self::voter::{HexNodeId, Voter};

/// The default address to listen on.
pub const LISTEN_DEFAULT: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT_DEFAULT);
/// The port of a single node, and of the first node of a dev cluster.
pub const PORT_DEFAULT: u16 = 8787;
/// The default region of a voter.
pub const REGION_DEFAULT: &str = "ENAM";

/// How much of its Raft log a voter keeps. A simulation chooses small values, to reach rare paths often.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogBounds {
    /// The size of a segment, which is the unit in which the Raft log is purged.
    pub segment_bytes: u64,
    /// The number of Raft log entries kept so that a voter that was offline can catch up.
    pub entries_kept: u64,
    /// The bytes of log kept for a voter that is more than `entries_kept` behind.
    pub bytes_kept: u64,
}

/// The reason why a configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    #[error("cannot read the configuration in {}", redact::path(path))]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot understand the configuration file '{path}': {reason}")]
    Parse { path: PathBuf, reason: String },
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
        if role == Role::Replica {
            config.region = Region::unknown();
        }
        config.names_region = settings.region.is_some();
        if let Some(path) = file {
            let mut file = read_file(path)?;
            // Resolve the credentials folder relative to the configuration file, because the two are usually copied together.
            if let (Some(folder), Some(home)) = (&mut file.credentials, path.parent()) {
                *folder = home.join(&*folder).components().collect();
            }
            // The legacy `archive` maps to one of two settings. Drop the file's value if a flag overrides it, or both could be set.
            file.archive.take_if(|_| settings.archive.is_some());
            config.names_region |= file.region.is_some();
            file.apply_to(&mut config);
        }
        settings.apply_to(&mut config);
        if let Some(of_systemd) = std::env::var_os("CREDENTIALS_DIRECTORY") {
            credentials::fill_in_data_key(&mut config, of_systemd.as_ref());
        }
        if let Some(folder) = config.credentials.clone() {
            credentials::apply_defaults(&mut config, &folder);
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

    /// Returns the URLs that decide whether this node may connect to others without TLS.
    pub(crate) fn given_urls(&self) -> Vec<&String> {
        let routes = self.routes();
        let direct = self
            .voters
            .iter()
            .filter(|it| !routes.contains_key(&it.node));
        let voters = direct.chain(&self.via).map(|it| &it.url);
        let own = self.advertise.iter().filter(|_| self.upstreams.is_empty());
        // While a cell moves to TLS, its voters have addresses of both kinds.
        let is_moving = self.plain_http == PlainHttp::All;
        let cell = voters
            .chain(own)
            .filter(|it| !is_moving || it.starts_with("http:"));
        let others = self.upstreams.iter().chain(&self.parents);
        others
            .chain(&self.join)
            .chain(&self.home)
            .chain(cell)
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

    /// Returns the node's resource limits: the defaults for this `machine`, adjusted by the settings.
    pub(crate) fn sizes(&self, machine: Sizes) -> Sizes {
        let spool_bytes = usize::try_from(self.spool_bytes).unwrap_or(usize::MAX);
        Sizes {
            // Always leave room for one response and one request body of the maximum size.
            answer_bytes: machine
                .answer_bytes
                .max(self.answer().bytes_max.saturating_mul(2)),
            change_spool_bytes: spool_bytes,
            spool_bytes,
            body_bytes: machine.body_bytes.max(self.limits().body_bytes_max),
            requests: self.requests,
            long_polls: self.requests.div_ceil(2),
            ..machine
        }
    }

    /// Returns the bounds on requests.
    pub(crate) fn limits(&self) -> Limits {
        let body_bytes_max = usize::try_from(self.body_bytes).expect("validated: at most 1 GiB");
        let mut query = Limits::default().query;
        // A node that takes larger bodies than the default takes more parameters in proportion.
        query.values_max = query.values_max.max(body_bytes_max / 8);
        Limits {
            body_bytes_max,
            token_requests_max: self.token_requests,
            token_rows_max: self.token_rows,
            database_rows_max: self.database_rows,
            sql_time_max: self.sql_time,
            query,
            statements_deadline: self.statements_deadline,
            ..Limits::default()
        }
    }

    /// Returns the database settings that voters and replicas share.
    pub(crate) fn databases(&self) -> DatabaseConfig {
        DatabaseConfig {
            engine: self.engine(),
            answer: self.answer(),
            idle_wait: self.idle_wait,
            open_max: self.open_databases,
            audit_every: self.audit_every,
            audit_rate: self.audit_bytes_per_second,
        }
    }

    /// Returns the options with which databases are opened.
    fn engine(&self) -> tidemark_engine::Options {
        let cache_kib =
            u32::try_from(self.page_cache_bytes >> 10).expect("validated: at most 64 GiB");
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

    /// Returns the folder and the limits for temporary files, such as those of imports and exports.
    pub(crate) fn spool(&self, data: &DiskPath, budget: &Arc<Budget>) -> SpoolConfig {
        let defaults = SpoolConfig::new(data.join(SPOOL));
        let kept = data
            .space()
            .map_or(u64::MAX, tidemark_host::Space::kept_from_temporary_files);
        SpoolConfig {
            free_bytes_min: defaults.free_bytes_min.min(kept),
            budget: Arc::clone(budget),
            import_bytes_max: self.import_bytes,
            age_max: self.spool_age,
            // Disable the converter on an encrypted node: it opens its files directly, and would write plaintext.
            converter: self.converter.clone().filter(|_| !self.has_data_key()),
            ..defaults
        }
    }

    /// Returns the bounds of change streams and watched queries.
    pub(crate) fn watch(&self, data: &DiskPath) -> (ChangesConfig, QueriesConfig) {
        self.watch_bounds.clone().unwrap_or_else(|| {
            let changes = ChangesConfig::new(data.join(SPOOL));
            let mut queries = QueriesConfig::default();
            queries.live_run_max *= timeouts_factor();
            (changes, queries)
        })
    }

    /// Returns the row and size limits of one response.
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
    toml::from_str(text).map_err(|error| ConfigError::Parse {
        path: path.to_owned(),
        reason: redact::toml_error(text, error.span().map(|it| it.start), error.message()),
    })
}

/// Returns the multiplier for a live query's time limit: 1, unless a test with large results in a debug build raises it.
fn timeouts_factor() -> u32 {
    fail::fail_point!("server::long_timeouts", |factor: Option<String>| {
        factor.and_then(|it| it.parse().ok()).unwrap_or(1)
    });
    1
}

#[cfg(test)]
mod tests;
