//! A node's certificate, and the certificate authorities that it trusts.

use anyhow::Context as _;
use tidemark_net::{Certificate, Trust};

use crate::config::Config;

/// The current content of a node's TLS files.
#[derive(Debug)]
pub(crate) struct Tls {
    /// Without a certificate, the node serves plain HTTP.
    pub(crate) certificate: Option<Certificate>,
    pub(crate) trust: Trust,
}

impl Tls {
    /// Reads the files of a validated configuration.
    pub(crate) async fn open(config: &Config) -> anyhow::Result<Self> {
        let certificate = match (&config.tls_cert, &config.tls_key) {
            (Some(certificate), Some(key)) => {
                let opened = Certificate::open_when_valid(certificate.clone(), key.clone()).await;
                Some(opened.context("tls-cert, tls-key")?)
            }
            _ => None,
        };
        let trust = match &config.tls_ca {
            Some(path) => Trust::file(path.clone()).context("tls-ca")?,
            None => Trust::system(),
        };
        let tls = Self { certificate, trust };
        tls.warn_of_wrong_name(config);
        Ok(tls)
    }

    /// Warns if the certificate is not valid for the node's URL. It is no error, since a proxy in front may have another
    /// certificate.
    fn warn_of_wrong_name(&self, config: &Config) {
        let Some(certificate) = &self.certificate else {
            return;
        };
        let listed = config.voters.iter();
        let listed = listed.filter(|voter| Some(voter.node) == config.node_id);
        for url in listed.map(|voter| &voter.url).chain(&config.advertise) {
            let address = url.parse().ok();
            let address = address.and_then(|url| tidemark_host::Address::of(&url).ok());
            let Some(address) = address.filter(|address| address.tls) else {
                continue;
            };
            if let Some(cause) = certificate.name_mismatch(&address.host) {
                tracing::warn!(%url, cause, "others will refuse this node's certificate");
            }
        }
    }

    /// Reloads each file whenever it changes.
    pub(crate) async fn reload_on_change(&self) -> ! {
        let certificate = async {
            match &self.certificate {
                Some(certificate) => certificate.follow().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            never = certificate => never,
            never = self.trust.follow() => never,
        }
    }
}
