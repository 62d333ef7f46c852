//! The authorities that a command trusts.

use std::path::PathBuf;

use anyhow::Context as _;
use tidemark_net::Trust;

/// Whose certificates a command believes.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct TrustArgs {
    /// File with the authorities in PEM whose certificates are believed at https:// URLs, and no others
    /// [default: those of the system]
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
}

impl TrustArgs {
    /// For HTTP without the Rust client.
    pub(crate) fn http(&self) -> anyhow::Result<reqwest::ClientBuilder> {
        let trust = match &self.tls_ca {
            Some(path) => Trust::file(path.clone()).context("--tls-ca")?,
            None => Trust::system(),
        };
        Ok(tidemark_server::http_client(&trust))
    }

    /// For the Rust client: the file, if one is named.
    pub(crate) fn read(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let Some(path) = &self.tls_ca else {
            return Ok(None);
        };
        let pem = std::fs::read(path);
        let pem = pem.with_context(|| format!("--tls-ca: cannot read '{}'", path.display()))?;
        Ok(Some(pem))
    }
}
