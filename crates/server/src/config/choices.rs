//! The settings whose value is one of a few words.

use serde::Deserialize;

/// How a node writes its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines for people
    #[default]
    Human,
    /// One JSON object a line
    Json,
}

/// Bounds of SQL statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SqlLimits {
    /// About those of SQLite
    #[default]
    Sqlite,
    /// Those of Cloudflare's D1, for trying what is meant to run there
    D1,
}

/// How what a replica is sent is compressed on its way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StreamCompression {
    /// A page that was sent before costs little more than what of it has changed
    #[default]
    Zstd,
    /// For a replica next to its primary
    None,
}

/// Who may speak plain HTTP to a node that has a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PlainHttp {
    /// Clients on its machine: health checks, a proxy
    #[default]
    Local,
    /// Everybody, while clients and nodes change over to https://
    All,
    /// Nobody
    Nobody,
}

/// Whether nodes know each other by certificates beside the cluster secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeCertificates {
    /// The cluster secret is enough
    #[default]
    Optional,
    /// Voters and replicas must show one that an authority of --tls-ca has signed
    Required,
}

impl From<PlainHttp> for tidemark_net::PlainHttp {
    fn from(who: PlainHttp) -> Self {
        match who {
            PlainHttp::Local => Self::Local,
            PlainHttp::All => Self::All,
            PlainHttp::Nobody => Self::Nobody,
        }
    }
}
