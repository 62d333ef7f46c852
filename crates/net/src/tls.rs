//! TLS: a node's certificate, the authorities that it trusts, and encrypted connections.
//!
//! [`Certificate`] and [`Trust`] reload their files when those change. A change applies to new connections only.
//! [`TlsListener`] accepts connections, and [`TlsConnector`] opens them.
//!
//! A listener may ask clients for certificates too. The handshake succeeds with any certificate or none, because only the routes
//! between nodes need one. Those routes reject a client with an HTTP error, which unlike a TLS alert can explain why.
//!
//! This module always uses the `ring` crypto provider, whatever the process's default is.

mod accepted;
mod certificate;
mod client_auth;
mod connector;
mod listener;
mod refusal;
#[cfg(test)]
mod tests;
mod trust;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

pub use accepted::{AcceptedStream, ConnectionInfo, PeerCertError, Transport};
pub use certificate::{Certificate, CertificateError};
pub use connector::TlsConnector;
pub use listener::{PlainHttp, TlsListener};
pub use refusal::refused_certificate;
pub use trust::{Trust, TrustError};

/// The ALPN name of HTTP/1.1 (RFC 7301).
const HTTP_1_1: &[u8] = b"http/1.1";
/// The ALPN name of HTTP/2. Listeners offer it, but nodes do not use it among themselves.
const HTTP_2: &[u8] = b"h2";

/// Makes ring the default provider of this process, unless it has one. reqwest panics without a default.
pub fn install_crypto_provider() {
    if CryptoProvider::get_default().is_none() {
        // This fails only if another thread has just installed a provider, which is fine.
        let _ = Arc::unwrap_or_clone(provider()).install_default();
    }
}

#[expect(
    deprecated,
    reason = "the provider with post-quantum key exchange needs a long build of C"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
