//! Chooses the certificate authorities that a client trusts.

use reqwest::{Certificate, Client, ClientBuilder};
use rustls::crypto::{CryptoProvider, ring};
use tidemark_protocol::with_causes;

use crate::error::Error;

/// Whether a client without root certificates of its own needs those of the system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SystemRoots {
    /// The client is configured with `https://` URLs.
    Required,
    /// The client may discover `https://` URLs.
    Optional,
    /// The client uses only plain HTTP.
    None,
}

/// Builds an HTTP client that trusts `roots`, or else the system's root certificates. Those take milliseconds to load, so `need`
/// decides whether they are loaded, and whether their absence is an error.
pub(crate) fn build(
    http: impl Fn() -> ClientBuilder,
    roots: Option<&[u8]>,
    need: SystemRoots,
) -> Result<Client, Error> {
    install_crypto_provider();
    let without = || http().tls_certs_only([]).build();
    let built = match (roots, need) {
        (Some(pem), _) => {
            let roots = Certificate::from_pem_bundle(pem);
            let roots = roots.map_err(|error| {
                let text = format!(
                    "the root certificates cannot be read: {}",
                    with_causes(&error)
                );
                Error::config(text)
            })?;
            if roots.is_empty() {
                return Err(Error::config("the root certificates hold none in PEM"));
            }
            http().tls_certs_only(roots).build()
        }
        (None, SystemRoots::Required) => http().build(),
        (None, SystemRoots::Optional) => http().build().or_else(|_| without()),
        (None, SystemRoots::None) => without(),
    };
    built.map_err(|error| Error::config(format!("set up HTTP: {}", with_causes(&error))))
}

/// Installs the process-wide crypto provider that reqwest needs, unless one is installed already.
#[expect(
    deprecated,
    reason = "the provider with post-quantum key exchange needs a long build of C"
)]
fn install_crypto_provider() {
    if CryptoProvider::get_default().is_none() {
        // An error only means that another thread installed a provider first.
        let _ = ring::default_provider().install_default();
    }
}

#[cfg(test)]
mod tests {
    use crate::Client;

    #[test]
    fn root_certificates_that_are_none_are_refused_when_the_client_is_built() {
        let refused = |pem: &str| {
            let builder = Client::builder("https://db.example").root_certificates(pem);
            let error = builder.build().expect_err("no certificate in it");
            error.to_string()
        };
        for nonsense in ["", "no certificate", "-----BEGIN CERTIFICATE-----\nAAAA\n"] {
            let error = refused(nonsense);
            assert!(error.contains("root certificates"), "{nonsense}: {error}");
        }
    }
}
