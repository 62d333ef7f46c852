//! Checks a configuration, and reports all of its problems at once.

use std::fmt;
use std::net::SocketAddr;

use tidemark_gateway::Origin;
use tidemark_history::backup::BackupStore;
use tidemark_protocol::NodeId;
use tidemark_protocol::node::Role;

use super::range::OutOfRange;
use super::{Config, JurisdictionStore, NodeCertificates, Voter};

/// Longest name of a cluster, in bytes.
const CLUSTER_LENGTH_MAX: usize = 64;

/// One thing that is wrong with a configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum Problem {
    #[error(
        "listen: {listen} can be reached from other machines and no token is set: set token-file, \
         or listen on a loopback address"
    )]
    PublicWithoutToken { listen: SocketAddr },
    #[error(
        "allow-origin: * without a token lets every web page use this node: name the origins, or set token-file"
    )]
    AnyOriginWithoutToken,
    #[error("apps-file: is set and no token is, so users could also run any SQL: set token-file")]
    AppsWithoutTokens,
    #[error(
        "listen: {listen} can be reached from other machines and no cluster secret is set: anybody \
         could follow the databases; set cluster-secret-file, or listen on a loopback address"
    )]
    PublicWithoutSecret { listen: SocketAddr },
    #[error(
        "replica-secret: is set, and no cluster secret is: a voter needs both; set cluster-secret-file"
    )]
    ReplicaSecretAlone,
    #[error(
        "advertise: is not set, and other nodes cannot reach {listen}: set it to this node's URL"
    )]
    AdvertiseMissing { listen: SocketAddr },
    #[error("{setting}: '{url}' is not of the form http://HOST:PORT or https://HOST:PORT")]
    Url { setting: &'static str, url: String },
    #[error("{given}: is set, and {missing} is not: a certificate and its key belong together")]
    HalfCertificate {
        given: &'static str,
        missing: &'static str,
    },
    #[error(
        "node-certificates: is set to 'required', and {missing} is not set: nodes show each other certificates over TLS \
         alone, and those of a public authority say nothing of who is a node"
    )]
    NodeCertificates { missing: &'static str },
    #[error("voter: {got} voters are listed: a cell has 1, 3 or 5")]
    VoterCount { got: usize },
    #[error("voter: {node} is listed twice")]
    VoterTwice { node: NodeId },
    #[error("voter: {node} is not listed, which is this node's id")]
    VoterMissing { node: NodeId },
    #[error("voter: is set, but a replica has no vote")]
    VoterOfReplica,
    #[error("{setting}: is set, but a replica is in no cell")]
    CellOfReplica { setting: &'static str },
    #[error(
        "join: is set to '{url}', and first voters are listed: a node begins a cell or joins one"
    )]
    JoinAndVoters { url: String },
    #[error(
        "replace: is set to {node}, but join is not: only a node that joins takes another's place"
    )]
    ReplaceAlone { node: NodeId },
    #[error("upstream: is not set: a replica needs the URL of its primary")]
    UpstreamMissing,
    #[error("upstream: is set to '{url}', but a primary has no upstream")]
    UpstreamOfPrimary { url: String },
    #[error("parent: is set to '{url}', but only a replica has parents")]
    ParentOfPrimary { url: String },
    #[error("pin: '{pin}' is not a name, a UUID, or the beginning of names followed by '*'")]
    Pin { pin: String },
    #[error(
        "cluster: '{name}' is not a cluster name: want 1 to {max} ASCII letters, digits, '-' or '_'",
        max = CLUSTER_LENGTH_MAX
    )]
    ClusterName { name: String },
    #[error("otlp-ratio: is {got}, expected 0 to 1")]
    Ratio { got: f64 },
    #[error("{setting} and {setting}-file are both set: keep one")]
    TwoSecrets { setting: &'static str },
    #[error("data-key-file and data-key-command are both set: keep one")]
    TwoDataKeys,
    #[error(
        "history-dir: is set, but a node with a data key keeps its history in its data directory, beside the wrapped key: \
         move the folder to `archive` there, or link or mount it there"
    )]
    HistoryDirWithDataKey,
    #[error(
        "backup-key: is not set, so the backup would have in plain text what the data key protects: name a file \
         from `openssl rand -hex 32`, the same for all voters. What is in the backup stays readable"
    )]
    PlainBackupWithDataKey,
    #[error("{setting}: is set, and backup is not")]
    NoStore { setting: &'static str },
    #[error("history: is 0, so backup would have nothing to copy: set a history, or remove backup")]
    BackupWithoutHistory,
    #[error("backup: '{got}' is no URL: write s3://BUCKET/PREFIX, or file:///FOLDER for a folder")]
    BackupUrl { got: String },
    #[error("history-dir: '{got}' is a URL, and no folder: give it as backup")]
    HistoryUrl { got: String },
    #[error("backup-jurisdiction: '{name}' is none of {known}")]
    Jurisdiction { name: String, known: String },
    #[error("backup-jurisdiction: '{name}' is listed twice")]
    JurisdictionTwice { name: String },
    #[error(transparent)]
    OutOfRange(OutOfRange),
}

/// All problems of a configuration.
#[derive(Debug)]
pub struct Problems(pub(crate) Vec<Problem>);

impl std::error::Error for Problems {}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the configuration cannot be used:")?;
        self.0
            .iter()
            .try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl Config {
    pub(crate) fn has_cluster_secret(&self) -> bool {
        self.cluster_secret.is_some() || self.cluster_secret_file.is_some()
    }

    pub(crate) fn has_replica_secret(&self) -> bool {
        self.replica_secret.is_some() || self.replica_secret_file.is_some()
    }

    pub(crate) fn has_data_key(&self) -> bool {
        self.data_key_file.is_some() || self.data_key_command.is_some()
    }

    /// Whether clients need no token.
    pub(crate) fn needs_no_token(&self) -> bool {
        self.token.is_none() && self.token_file.is_none() && self.token_key_file.is_none()
    }

    /// Reports every problem that the configuration has for a node of this role.
    pub(crate) fn validate(&self, role: Role) -> Result<(), Problems> {
        let mut problems = Vec::new();
        let listen = self.listen;
        let is_open = self.needs_no_token();
        if is_open && self.origins.iter().any(Origin::is_any) {
            problems.push(Problem::AnyOriginWithoutToken);
        }
        if is_open && self.apps_file.is_some() && self.test_users.is_none() {
            problems.push(Problem::AppsWithoutTokens);
        }
        if !listen.ip().is_loopback() {
            if is_open {
                problems.push(Problem::PublicWithoutToken { listen });
            }
            if role == Role::Primary && !self.has_cluster_secret() {
                problems.push(Problem::PublicWithoutSecret { listen });
            }
        }
        match &self.advertise {
            None if listen.ip().is_unspecified() && self.voters.is_empty() => {
                problems.push(Problem::AdvertiseMissing { listen });
            }
            Some(url) => problems.extend(check_url("advertise", url)),
            None => {}
        }
        let (given, missing) = ("tls-cert", "tls-key");
        match (&self.tls_cert, &self.tls_key) {
            (Some(_), None) => problems.push(Problem::HalfCertificate { given, missing }),
            (None, Some(_)) => problems.push(Problem::HalfCertificate {
                given: missing,
                missing: given,
            }),
            (Some(_), Some(_)) | (None, None) => {}
        }
        if self.node_certificates == NodeCertificates::Required {
            let needed = [("tls-cert", &self.tls_cert), ("tls-ca", &self.tls_ca)];
            let missing = needed.into_iter().filter(|(_, path)| path.is_none());
            problems.extend(missing.map(|(missing, _)| Problem::NodeCertificates { missing }));
        }
        self.validate_voters(role, &mut problems);
        self.validate_join(role, &mut problems);
        if role == Role::Replica && self.upstreams.is_empty() {
            problems.push(Problem::UpstreamMissing);
        }
        for pin in self.pins.iter().filter(|pin| *pin != "*") {
            let name = pin.strip_suffix('*').unwrap_or(pin);
            if tidemark_protocol::d1::check_name(name).is_err()
                && pin.parse::<tidemark_protocol::DatabaseId>().is_err()
            {
                problems.push(Problem::Pin { pin: pin.clone() });
            }
        }
        for url in &self.upstreams {
            match role {
                Role::Primary => problems.push(Problem::UpstreamOfPrimary { url: url.clone() }),
                Role::Replica => problems.extend(check_url("upstream", url)),
            }
        }
        for url in self.parents.iter().cloned() {
            match role {
                Role::Primary => problems.push(Problem::ParentOfPrimary { url }),
                Role::Replica => problems.extend(check_url("parent", &url)),
            }
        }
        let name_fits = (1..=CLUSTER_LENGTH_MAX).contains(&self.cluster.len())
            && self
                .cluster
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        if !name_fits {
            problems.push(Problem::ClusterName {
                name: self.cluster.clone(),
            });
        }
        if self.cluster_secret.is_some() && self.cluster_secret_file.is_some() {
            problems.push(Problem::TwoSecrets {
                setting: "cluster-secret",
            });
        }
        if self.replica_secret.is_some() && self.replica_secret_file.is_some() {
            problems.push(Problem::TwoSecrets {
                setting: "replica-secret",
            });
        }
        if role == Role::Primary && self.has_replica_secret() && !self.has_cluster_secret() {
            problems.push(Problem::ReplicaSecretAlone);
        }
        if self.data_key_file.is_some() && self.data_key_command.is_some() {
            problems.push(Problem::TwoDataKeys);
        }
        if role == Role::Primary && self.history_dir.is_some() && self.has_data_key() {
            problems.push(Problem::HistoryDirWithDataKey);
        }
        let is_plain = self.backup.is_some() && self.backup_key.is_none();
        if role == Role::Primary && is_plain && self.has_data_key() {
            problems.push(Problem::PlainBackupWithDataKey);
        }
        if role == Role::Primary && self.backup.is_some() && self.history.is_zero() {
            problems.push(Problem::BackupWithoutHistory);
        }
        self.validate_backup(&mut problems);
        if let Some(url) = &self.otlp_endpoint {
            problems.extend(check_url("otlp-endpoint", url));
        }
        if !(0.0..=1.0).contains(&self.otlp_ratio) {
            let got = self.otlp_ratio;
            problems.push(Problem::Ratio { got });
        }
        problems.extend(self.out_of_range().map(Problem::OutOfRange));
        if problems.is_empty() {
            Ok(())
        } else {
            Err(Problems(problems))
        }
    }

    fn validate_backup(&self, problems: &mut Vec<Problem>) {
        let stores = &self.backup_jurisdictions;
        if let Some(folder) = self.backup.as_ref().filter(|it| !BackupStore::is_url(it)) {
            let got = folder.display().to_string();
            problems.push(Problem::BackupUrl { got });
        }
        if let Some(url) = self
            .history_dir
            .as_ref()
            .filter(|it| BackupStore::is_url(it))
        {
            let got = url.display().to_string();
            problems.push(Problem::HistoryUrl { got });
        }
        if self.backup.is_none() {
            let given = [
                ("backup-jurisdiction", !stores.is_empty()),
                ("backup-key", self.backup_key.is_some()),
            ];
            let given = given.into_iter().filter(|(_, given)| *given);
            problems.extend(given.map(|(setting, _)| Problem::NoStore { setting }));
        }
        let known = self.regions.jurisdictions();
        for (at, JurisdictionStore { name, .. }) in stores.iter().enumerate() {
            let name = name.clone();
            if !known.contains(&*name) {
                let known: Vec<_> = known.iter().copied().collect();
                let known = known.join(", ");
                problems.push(Problem::Jurisdiction { name, known });
            } else if stores[..at].iter().any(|before| before.name == name) {
                problems.push(Problem::JurisdictionTwice { name });
            }
        }
    }

    fn validate_voters(&self, role: Role, problems: &mut Vec<Problem>) {
        if self.voters.is_empty() {
            return;
        }
        if role == Role::Replica {
            problems.push(Problem::VoterOfReplica);
        }
        if !matches!(self.voters.len(), 1 | 3 | 5) {
            let got = self.voters.len();
            problems.push(Problem::VoterCount { got });
        }
        for (at, Voter { node, url }) in self.voters.iter().enumerate() {
            if self.voters[..at].iter().any(|before| before.node == *node) {
                problems.push(Problem::VoterTwice { node: *node });
            }
            problems.extend(check_url("voter", url));
        }
        if let Some(node) = self.node_id
            && !self.voters.iter().any(|voter| voter.node == node)
        {
            problems.push(Problem::VoterMissing { node });
        }
    }

    fn validate_join(&self, role: Role, problems: &mut Vec<Problem>) {
        if role == Role::Replica {
            let given = [
                ("join", self.join.is_some()),
                ("replace", self.replace.is_some()),
                ("home", self.home.is_some()),
                ("lead-in", self.lead_in.is_some()),
            ];
            let given = given.into_iter().filter(|(_, given)| *given);
            problems.extend(given.map(|(setting, _)| Problem::CellOfReplica { setting }));
        }
        let urls = self.join.iter().map(|url| ("join", url));
        let urls = urls.chain(self.home.iter().map(|url| ("home", url)));
        let urls = urls.chain(self.via.iter().map(|voter| ("via", &voter.url)));
        problems.extend(urls.filter_map(|(setting, url)| check_url(setting, url)));
        match (&self.join, self.replace) {
            (Some(url), _) if !self.voters.is_empty() => {
                problems.push(Problem::JoinAndVoters { url: url.clone() });
            }
            (None, Some(node)) => problems.push(Problem::ReplaceAlone { node }),
            _ => {}
        }
    }
}

fn check_url(setting: &'static str, url: &str) -> Option<Problem> {
    // Without a scheme, the password in a URL is not recognized when the message is printed.
    let shown = match url.rsplit_once('@').filter(|_| !url.contains("://")) {
        Some((_, host)) => format!("{}@{host}", tidemark_host::redact::HIDDEN),
        None => url.to_owned(),
    };
    (!is_base_url(url)).then_some(Problem::Url {
        setting,
        url: shown,
    })
}

/// Whether `url` is `http://HOST` or `http://HOST:PORT`, or the same with `https`, with an optional slash at the end.
pub fn is_base_url(url: &str) -> bool {
    let plain = url.strip_prefix("http://");
    let Some(authority) = plain.or_else(|| url.strip_prefix("https://")) else {
        return false;
    };
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-_[]:".contains(&byte);
    // The parser would also take a login, a path, blanks and an empty port.
    authority.bytes().all(fits)
        && !authority.ends_with(':')
        && reqwest::Url::parse(url).is_ok_and(|it| it.port() != Some(0))
}
