//! The certificate authorities that a node trusts.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tidemark_host::{credential_text, redact};
use tracing::{info, warn};

use super::client_auth::KeyOnlyVerifier;
use super::{HTTP_1_1, provider, refusal};
use crate::file_watch::{self, Content};

/// The trusted certificate authorities: the system's, or those currently in a file. Clones share them.
#[derive(Clone, Debug)]
pub struct Trust(Arc<Verifier>);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    #[error("cannot read {}", redact::path(path))]
    Read { path: PathBuf, source: io::Error },
    #[error("'{path}' has no certificate in PEM (-----BEGIN CERTIFICATE-----)")]
    Missing { path: PathBuf },
    #[error("a certificate in '{path}' cannot be used: {reason}")]
    Unusable { path: PathBuf, reason: String },
}

impl Trust {
    /// Trusts the system's authorities. They are loaded on first use, because plain HTTP needs none and a minimal container
    /// image has none.
    pub fn system() -> Self {
        Self(Arc::new(Verifier {
            provider: provider(),
            file: None,
            roots: ArcSwapOption::empty(),
        }))
    }

    /// Trusts only the authorities in this file.
    #[allow(
        clippy::disallowed_methods,
        reason = "certificates are not on the node's disk"
    )]
    pub fn file(path: PathBuf) -> Result<Self, TrustError> {
        let content = std::fs::read(&path).map_err(|source| TrustError::Read {
            path: path.clone(),
            source,
        })?;
        let provider = provider();
        let roots = parse(&path, &content, &provider)?;
        Ok(Self(Arc::new(Verifier {
            provider,
            file: Some((path, content)),
            roots: ArcSwapOption::new(Some(roots)),
        })))
    }

    /// Returns the CA file's path and its content when first read. `None` for the system's CAs.
    pub fn first_read(&self) -> Option<&(PathBuf, Vec<u8>)> {
        self.0.file.as_ref()
    }

    /// Reloads the file whenever it changes. If the new content is unusable, it logs a warning and keeps the old authorities.
    pub async fn follow(&self) -> ! {
        let Some((path, first)) = &self.0.file else {
            std::future::pending::<!>().await
        };
        file_watch::follow(&[path], vec![first.clone()], |content: &Content| {
            match parse(path, &content[0], &self.0.provider) {
                Ok(roots) => {
                    self.0.roots.store(Some(roots));
                    info!(path = %path.display(), "the new authorities count for new connections");
                }
                Err(error) => {
                    warn!(%error, "the authorities were changed and cannot be used; the former ones go on");
                }
            }
        })
        .await
    }

    /// Returns the configuration of an HTTP/1.1 client that trusts these authorities.
    pub fn client_config(&self) -> ClientConfig {
        let Self(verifier) = self;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&verifier.provider));
        let builder = builder.with_safe_default_protocol_versions();
        let builder = builder.expect("ring can do all versions");
        let verifier = Arc::clone(verifier) as Arc<dyn ServerCertVerifier>;
        let builder = builder.dangerous();
        let mut config = builder
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![HTTP_1_1.to_vec()];
        // Resuming a TLS session skips certificate checks, so an expired or no longer trusted certificate would still be accepted.
        config.resumption = Resumption::disabled();
        config
    }

    /// Returns the verifier with which a server requests client certificates from these CAs.
    pub(super) fn client_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        let roots = self.0.roots();
        let names = roots.map(|roots| roots.clients.root_hint_subjects().to_vec());
        Arc::new(KeyOnlyVerifier {
            provider: Arc::clone(&self.0.provider),
            names: names.unwrap_or_default(),
        })
    }

    /// Verifies a client's chain, which begins with its own certificate. The error completes the sentence "the certificate …".
    pub(super) fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let Some((own, between)) = chain.split_first() else {
            return Err("is none".to_owned());
        };
        let roots = self.0.roots().map_err(|error| error.to_string())?;
        let judged = roots
            .clients
            .verify_client_cert(own, between, UnixTime::now());
        match judged {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(error)) => {
                // Leave out the CA file's path: this message goes to an untrusted peer.
                Err(refusal::describe_cert_error(
                    &error,
                    "the authorities of this node",
                ))
            }
            Err(error) => Err(format!("cannot be understood: {error}")),
        }
    }

    /// Describes the trusted CAs, for error messages.
    pub(super) fn name(&self) -> String {
        match &self.0.file {
            Some((path, _)) => format!("the authorities in '{}'", path.display()),
            None => "the system's authorities".to_owned(),
        }
    }
}

fn parse(
    path: &Path,
    content: &[u8],
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<Roots>, TrustError> {
    let unusable = |reason: String| TrustError::Unusable {
        path: path.to_owned(),
        reason,
    };
    let mut roots = RootCertStore::empty();
    let text = credential_text(content);
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(|_| unusable(redact::pem_error(&text).to_owned()))?;
        let added = roots.add(certificate);
        added.map_err(|error| unusable(error.to_string()))?;
    }
    if roots.is_empty() {
        return Err(TrustError::Missing {
            path: path.to_owned(),
        });
    }
    Roots::new(roots, provider).map_err(|error| unusable(error.to_string()))
}

/// The verifiers for one set of authorities.
#[derive(Debug)]
struct Roots {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Roots {
    fn new(
        roots: RootCertStore,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<Self>, VerifierBuilderError> {
        let roots = Arc::new(roots);
        let (for_servers, for_clients) = (Arc::clone(&roots), roots);
        let provider = || Arc::clone(provider);
        let servers = WebPkiServerVerifier::builder_with_provider(for_servers, provider());
        let clients = WebPkiClientVerifier::builder_with_provider(for_clients, provider());
        Ok(Arc::new(Self {
            servers: servers.build()?,
            clients: clients.build()?,
        }))
    }
}

#[derive(Debug)]
struct Verifier {
    provider: Arc<CryptoProvider>,
    /// The file and its first content, or `None` for the system's authorities.
    file: Option<(PathBuf, Vec<u8>)>,
    /// The current verifiers. With the system's CAs, empty until first use.
    roots: ArcSwapOption<Roots>,
}

impl Verifier {
    fn roots(&self) -> Result<Arc<Roots>, Error> {
        if let Some(roots) = self.roots.load_full() {
            return Ok(roots);
        }
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            warn!(%error, "cannot read some of the system's authorities");
        }
        let mut roots = RootCertStore::empty();
        let (_, ignored) = roots.add_parsable_certificates(found.certs);
        if ignored > 0 {
            warn!(ignored, "some of the system's authorities cannot be used");
        }
        let roots = Roots::new(roots, &self.provider).map_err(|_| {
            let text =
                "no certificate can be checked: the system has no authorities, name a file of them";
            Error::General(text.to_owned())
        })?;
        self.roots.store(Some(Arc::clone(&roots)));
        Ok(roots)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = &self.roots()?.servers;
        servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
