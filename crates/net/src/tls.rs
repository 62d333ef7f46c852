//! TLS: the certificate that a node shows, whose certificates it believes, and connections of both kinds.
//!
//! [`Certificate`] and [`Trust`] are read from files and follow them: whoever holds one need not know that it changes.
//! What is read counts from the next connection on; those that there are go on. [`TlsListener`] takes connections,
//! [`TlsConnector`] opens them.
//!
//! Nodes may be asked for certificates as well. A handshake takes any, or none: only what nodes alone may ask for depends on
//! it, and whoever is refused that hears the cause over HTTP, which an alert of TLS could not tell.
//!
//! The cryptography is ring's, chosen here and not by the process.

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

pub use accepted::{Accepted, Transport, Uncertified, Way};
pub use certificate::{Certificate, CertificateError};
pub use connector::TlsConnector;
pub use listener::{PlainHttp, TlsListener};
pub use refusal::refused_certificate;
pub use trust::{Trust, TrustError};

/// What HTTP/1.1 is called in a handshake (RFC 7301).
const HTTP_1_1: &[u8] = b"http/1.1";

/// Chooses ring for all libraries in this process that leave the choice to it: reqwest panics where nobody has chosen.
/// Respects a choice that was made.
pub fn choose_cryptography() {
    if CryptoProvider::get_default().is_none() {
        // Losing a race to another thread leaves a choice as well.
        let _ = ring::default_provider().install_default();
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
