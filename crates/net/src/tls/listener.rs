//! Taking connections that are encrypted, or plain for some.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::accepted::{Accepted, Way};
use super::{Certificate, HTTP_1_1, Trust, provider};
use crate::listen::Listen;

/// Who may speak plain HTTP where TLS is spoken, on the same port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PlainHttp {
    /// Clients on this machine: health checks, a proxy.
    #[default]
    Local,
    /// Everybody: while clients and nodes change over to TLS.
    All,
    /// Nobody.
    Nobody,
}

/// Takes connections of both kinds on one port. It is each connection's own affair to find out which it is, and to
/// shake hands: nobody who says nothing keeps others from being taken.
pub struct TlsListener {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    plain: PlainHttp,
    judge: Option<Trust>,
}

impl TlsListener {
    /// On this listener, showing this certificate. `judge`: clients are asked for certificates, and those are looked at by
    /// these authorities. Who has none, or another one, is served all the same: [`Way::certified`] tells.
    pub fn new(
        listener: TcpListener,
        certificate: &Certificate,
        plain: PlainHttp,
        judge: Option<Trust>,
    ) -> Self {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions();
        let builder = builder.expect("ring can do all versions");
        let builder = match &judge {
            Some(trust) => builder.with_client_cert_verifier(trust.asking()),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(certificate.shown());
        config.alpn_protocols = vec![HTTP_1_1.to_vec()];
        Self {
            listener,
            acceptor: Arc::new(config).into(),
            plain,
            judge,
        }
    }
}

impl Listen for TlsListener {
    type Io = Accepted;

    async fn accept(&self) -> io::Result<Accepted> {
        let (stream, peer) = self.listener.accept().await?;
        stream.set_nodelay(true)?;
        let plain = match self.plain {
            PlainHttp::Local => peer.ip().to_canonical().is_loopback(),
            PlainHttp::All => true,
            PlainHttp::Nobody => false,
        };
        let (acceptor, judge) = (self.acceptor.clone(), self.judge.clone());
        Ok(Accepted::new(stream, peer, acceptor, plain, judge))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn way(io: &Accepted) -> Option<Way> {
        Some(io.way())
    }
}

impl fmt::Debug for TlsListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsListener")
            .field("listener", &self.listener)
            .field("plain", &self.plain)
            .finish_non_exhaustive()
    }
}
