//! The node's own TLS certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use rustls::client::{
    ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore, SignatureScheme};
use tidemark_host::{credential_text, redact};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{provider, refusal};
use crate::file_watch::{self, Content};

/// How long before a certificate expires the warnings start, and how often they repeat.
const WARN_BEFORE: Duration = Duration::from_secs(14 * 86_400);
const WARN_EVERY: Duration = Duration::from_secs(86_400);

/// The longest time that a starting node waits for its certificate to become valid. The issuer's clock may be ahead of this machine's.
const VALIDITY_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval for a certificate that is not valid yet. Polling copes with changes of the clock.
const VALIDITY_POLL: Duration = Duration::from_secs(1);

/// A certificate and its private key, reloaded when their files change.
#[derive(derive_more::Debug)]
#[debug("Certificate {{ files: {files:?}, .. }}")] // Without the key.
pub struct Certificate {
    files: Files,
    /// The files' content when they were first read.
    first: Content,
    resolver: Arc<CertResolver>,
}

#[derive(Clone, Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

/// The reason why the certificate file and key file cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateError {
    #[error("cannot read {}", redact::path(path))]
    Read { path: PathBuf, source: io::Error },
    /// The file has no PEM section of the expected type.
    #[error("'{path}' has no {wanted} in PEM (-----BEGIN …-----)")]
    Missing { path: PathBuf, wanted: &'static str },
    /// The certificate or key is malformed or unsupported.
    #[error("the {what} in '{path}' cannot be used: {reason}")]
    Unusable {
        path: PathBuf,
        what: &'static str,
        reason: String,
    },
    #[error("the key in '{key}' is not that of the certificate in '{certificate}'")]
    Mismatch { certificate: PathBuf, key: PathBuf },
    #[error("the certificate in '{path}' {when}")]
    Time {
        path: PathBuf,
        /// A text with the certificate's expiry or start of validity, and the current time.
        when: String,
        /// The time until the certificate becomes valid. `None`: it has expired.
        valid_in: Option<Duration>,
    },
}

impl CertificateError {
    fn valid_in(&self) -> Option<Duration> {
        let Self::Time { valid_in, .. } = self else {
            return None;
        };
        *valid_in
    }
}

impl Certificate {
    /// Like [`Certificate::open`], but waits for a certificate that becomes valid within a minute.
    pub async fn open_when_valid(
        certificate: PathBuf,
        key: PathBuf,
    ) -> Result<Self, CertificateError> {
        let deadline = Instant::now() + VALIDITY_TIMEOUT;
        loop {
            let error = match Self::open(certificate.clone(), key.clone()) {
                Ok(opened) => return Ok(opened),
                Err(error) => error,
            };
            let left = deadline.saturating_duration_since(Instant::now());
            let Some(wait) = error.valid_in().filter(|wait| *wait <= left) else {
                return Err(error);
            };
            warn!(%error, "the node waits until its certificate is valid");
            sleep(wait).await;
        }
    }

    /// Reads a PEM certificate chain (the leaf first, then intermediates) and its private key.
    #[allow(
        clippy::disallowed_methods,
        reason = "certificates are not on the node's disk"
    )]
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<Self, CertificateError> {
        let files = Files { certificate, key };
        let read = |path: &Path| {
            std::fs::read(path).map_err(|source| CertificateError::Read {
                path: path.to_owned(),
                source,
            })
        };
        let first = vec![read(&files.certificate)?, read(&files.key)?];
        let provider = provider();
        let key = files.parse(&first, &provider)?;
        let resolver = Arc::new(CertResolver {
            provider,
            current: ArcSwap::from_pointee(key),
        });
        Ok(Self {
            files,
            first,
            resolver,
        })
    }

    /// Reloads the certificate whenever its files change. The old certificate stays in use while the new one is unusable or not valid yet.
    pub async fn follow(&self) -> ! {
        let files = &self.files;
        let paths = [files.certificate.as_path(), files.key.as_path()];
        let (newest, changed) = watch::channel(Content::new());
        let changes = file_watch::follow(&paths, self.first.clone(), |content| {
            newest.send_replace(content.clone());
        });
        tokio::select! {
            never = changes => never,
            never = self.reload_on_change(changed) => never,
            never = self.warn_of_expiry() => never,
        }
    }

    async fn reload_on_change(&self, mut newest: watch::Receiver<Content>) -> ! {
        let path = self.files.certificate.display();
        let mut is_early = false;
        loop {
            let is_new = timeout(VALIDITY_POLL, newest.changed()).await.is_ok();
            if !is_new && !is_early {
                continue;
            }
            let loaded = self.files.parse(&newest.borrow(), &self.resolver.provider);
            is_early = loaded
                .as_ref()
                .is_err_and(|error| error.valid_in().is_some());
            match loaded {
                Ok(key) => {
                    self.resolver.current.store(Arc::new(key));
                    info!(%path, "new connections are shown the new certificate");
                }
                Err(error) if !is_early => {
                    warn!(%error, "the certificate was changed and cannot be used; the former one goes on");
                }
                Err(error) if is_new => {
                    warn!(%error, "the new certificate is taken once it is valid; the former one stays until then");
                }
                Err(_) => {}
            }
        }
    }

    /// Warns the operator before the certificate expires and other nodes refuse this one.
    async fn warn_of_expiry(&self) -> ! {
        loop {
            if let Some(end) = self.expires_within(WARN_BEFORE) {
                let path = self.files.certificate.display();
                warn!(%path, %end, "the certificate ends soon: put a new one in its place");
            }
            sleep(WARN_EVERY).await;
        }
    }

    /// Returns the expiry date if the certificate or an intermediate expires within `time`.
    fn expires_within(&self, time: Duration) -> Option<String> {
        let current = self.resolver.current.load();
        let then = UnixTime::since_unix_epoch(
            Duration::from_secs(UnixTime::now().as_secs()).saturating_add(time),
        );
        let error = verify_error_at(&current.cert, then, &self.resolver.provider)?;
        refusal::expiry_date(&error)
    }

    /// Returns why the certificate is not valid for the name `host`, or `None` if it is.
    pub fn name_mismatch(&self, host: &str) -> Option<String> {
        let name = ServerName::try_from(host).ok()?;
        let current = self.resolver.current.load();
        let parsed = ParsedCertificate::try_from(current.end_entity_cert().ok()?).ok()?;
        let refused = verify_server_name(&parsed, &name).err()?;
        let path = self.files.certificate.display();
        let error = io::Error::other(refused);
        let cause = refusal::describe_handshake(&error, "");
        Some(format!("'{path}': {cause}"))
    }

    pub(super) fn resolver(&self) -> Arc<dyn ResolvesServerCert> {
        Arc::clone(&self.resolver) as Arc<dyn ResolvesServerCert>
    }

    pub(super) fn client_resolver(&self) -> Arc<dyn ResolvesClientCert> {
        Arc::clone(&self.resolver) as Arc<dyn ResolvesClientCert>
    }
}

impl Files {
    fn parse(
        &self,
        content: &Content,
        provider: &CryptoProvider,
    ) -> Result<CertifiedKey, CertificateError> {
        let [certificate, key] = &content[..] else {
            unreachable!("two files are read");
        };
        let missing = |path: &Path, wanted| CertificateError::Missing {
            path: path.to_owned(),
            wanted,
        };
        let unusable = |path: &Path, what, reason: &dyn fmt::Display| CertificateError::Unusable {
            path: path.to_owned(),
            what,
            reason: reason.to_string(),
        };
        let (certificate, key) = (credential_text(certificate), credential_text(key));
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(certificate.as_bytes()).collect();
        let chain = chain.map_err(|_| {
            unusable(
                &self.certificate,
                "certificate",
                &redact::pem_error(&certificate),
            )
        })?;
        if chain.is_empty() {
            return Err(missing(&self.certificate, "certificate"));
        }
        let key = match PrivateKeyDer::from_pem_slice(key.as_bytes()) {
            Ok(key) => key,
            Err(pem::Error::NoItemsFound) => return Err(missing(&self.key, "private key")),
            Err(_) => return Err(unusable(&self.key, "private key", &redact::pem_error(&key))),
        };
        self.check_time(&chain, provider)?;
        let key = provider.key_provider.load_private_key(key);
        let key = key.map_err(|error| unusable(&self.key, "private key", &error))?;
        let key = CertifiedKey::new(chain, key);
        match key.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(key),
            Err(rustls::Error::InconsistentKeys(_)) => Err(CertificateError::Mismatch {
                certificate: self.certificate.clone(),
                key: self.key.clone(),
            }),
            Err(error) => Err(unusable(&self.certificate, "certificate", &error)),
        }
    }

    /// Fails if the certificate or an intermediate has expired or is not valid yet. Checking the issuer is left to peers.
    fn check_time(
        &self,
        chain: &[CertificateDer<'static>],
        provider: &CryptoProvider,
    ) -> Result<(), CertificateError> {
        let refused = verify_error_at(chain, UnixTime::now(), provider);
        let when = refused.as_ref().and_then(refusal::describe_validity);
        let path = self.certificate.clone();
        let valid_in = refused.as_ref().and_then(refusal::until_valid);
        when.map_or(Ok(()), |when| {
            Err(CertificateError::Time {
                path,
                when,
                valid_in,
            })
        })
    }
}

/// Returns the error from verifying a chain at `time` without any trusted CA. An unparsable certificate gives `None`, and is refused
/// when it is matched with its key.
fn verify_error_at(
    chain: &[CertificateDer<'static>],
    time: UnixTime,
    provider: &CryptoProvider,
) -> Option<rustls::CertificateError> {
    let (own, intermediates) = chain.split_first()?;
    let checked = verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(own).ok()?,
        &RootCertStore::empty(),
        intermediates,
        time,
        provider.signature_verification_algorithms.all,
    );
    match checked {
        Err(rustls::Error::InvalidCertificate(error)) => Some(error),
        _ => None,
    }
}

/// Supplies the current certificate to TLS handshakes.
#[derive(derive_more::Debug)]
#[debug("CertResolver {{ .. }}")]
struct CertResolver {
    provider: Arc<CryptoProvider>,
    current: ArcSwap<CertifiedKey>,
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

/// Always sends the certificate, even if the server does not list its CA. The server can then report what is wrong with it.
impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
