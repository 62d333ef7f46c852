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
    /// Close to SQLite's limits
    #[default]
    Sqlite,
    /// The limits of Cloudflare's D1, to test a program that will run there
    D1,
}

/// How the stream to a replica is compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StreamCompression {
    /// Sends little more than the changed bytes of each page
    #[default]
    Zstd,
    /// For a replica next to its primary
    None,
}

/// Which databases a replica holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Copies {
    /// All of its upstream's cell, and others once they are read
    #[default]
    All,
    /// Only those that are read here or pinned
    Asked,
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
    /// Other nodes also need a certificate from --tls-ca; clients need none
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
