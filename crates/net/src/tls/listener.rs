//! Accepts TLS and plain connections on one port.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::accepted::{AcceptedStream, ConnectionInfo};
use super::{Certificate, HTTP_1_1, HTTP_2, Trust, provider};
use crate::listen::Listen;

/// Which clients may use plain HTTP on a TLS port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PlainHttp {
    /// Clients on this machine: health checks, a proxy.
    #[default]
    Local,
    /// All clients, while a cluster changes over to TLS.
    All,
    Nobody,
}

/// Accepts TLS and plain connections on one port. Each connection detects its kind and does the handshake on its first read, so a
/// silent client does not block the others.
#[derive(derive_more::Debug)]
#[debug("TlsListener {{ listener: {listener:?}, plain: {plain:?}, .. }}")]
pub struct TlsListener {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    plain: PlainHttp,
    client_trust: Option<Trust>,
}

impl TlsListener {
    /// Serves `certificate` on `listener`. With `client_trust`, clients are asked for a certificate of these authorities. A
    /// client without one is still served, and [`ConnectionInfo::check_certificate`] reports that.
    pub fn new(
        listener: TcpListener,
        certificate: &Certificate,
        plain: PlainHttp,
        client_trust: Option<Trust>,
    ) -> Self {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions();
        let builder = builder.expect("ring can do all versions");
        let builder = match &client_trust {
            Some(trust) => builder.with_client_cert_verifier(trust.client_verifier()),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(certificate.resolver());
        config.alpn_protocols = vec![HTTP_2.to_vec(), HTTP_1_1.to_vec()];
        Self {
            listener,
            acceptor: Arc::new(config).into(),
            plain,
            client_trust,
        }
    }
}

impl Listen for TlsListener {
    type Io = AcceptedStream;

    async fn accept(&self) -> io::Result<AcceptedStream> {
        let (stream, peer) = self.listener.accept().await?;
        stream.set_nodelay(true)?;
        let plain = match self.plain {
            PlainHttp::Local => peer.ip().to_canonical().is_loopback(),
            PlainHttp::All => true,
            PlainHttp::Nobody => false,
        };
        let (acceptor, client_trust) = (self.acceptor.clone(), self.client_trust.clone());
        Ok(AcceptedStream::new(
            stream,
            peer,
            acceptor,
            plain,
            client_trust,
        ))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    async fn handshake(io: &mut AcceptedStream) -> io::Result<()> {
        poll_fn(|cx| io.poll_open(cx).map_ok(drop)).await
    }

    fn connection_info(io: &AcceptedStream) -> Option<ConnectionInfo> {
        Some(io.connection_info())
    }
}
