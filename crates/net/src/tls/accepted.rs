//! An accepted connection. Its first byte shows whether it is encrypted.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tidemark_host::Io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use super::{HTTP_2, Trust};
use crate::MovableStream;

/// The TLS handshake timeout. It allows for a distant client on a bad link.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection: the handshake record type (RFC 8446, 5.1). No HTTP method starts with it.
const HANDSHAKE: u8 = 22;

/// Whether a connection is encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Transport {
    /// Plain HTTP, from a client that may use it.
    Plain,
    /// Plain HTTP, from a client that must use TLS.
    PlainForbidden,
    /// TLS.
    Encrypted,
}

/// The [`Transport`] and the peer of a connection, for its request handlers. They are known after the first read.
#[derive(Clone, Debug)]
pub struct ConnectionInfo(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    peer: SocketAddr,
    transport: AtomicU8,
    is_http2: AtomicBool,
    /// The result of verifying the peer's certificate, if it sent one.
    certificate: OnceLock<Result<(), String>>,
}

/// The reason why a peer is not authenticated by a node certificate.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerCertError {
    /// The connection is not encrypted, so there are no certificates.
    #[error("the connection is plain HTTP, on which no certificate can be shown")]
    Plain,
    #[error("no certificate was shown")]
    Missing,
    #[error("the certificate that was shown {0}")]
    Refused(String),
}

impl ConnectionInfo {
    fn new(peer: SocketAddr) -> Self {
        Self(Arc::new(Inner {
            peer,
            transport: AtomicU8::new(Transport::Plain as u8),
            is_http2: AtomicBool::new(false),
            certificate: OnceLock::new(),
        }))
    }

    pub fn transport(&self) -> Transport {
        match self.0.transport.load(Ordering::Relaxed) {
            byte if byte == Transport::Encrypted as u8 => Transport::Encrypted,
            byte if byte == Transport::PlainForbidden as u8 => Transport::PlainForbidden,
            _ => Transport::Plain,
        }
    }

    /// Returns whether the handshake has chosen HTTP/2.
    pub fn is_http2(&self) -> bool {
        self.0.is_http2.load(Ordering::Relaxed)
    }

    pub fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    /// Succeeds if the peer presented a certificate from a trusted CA. Always fails unless the listener requests certificates.
    pub fn check_certificate(&self) -> Result<(), PeerCertError> {
        match (self.transport(), self.0.certificate.get()) {
            (Transport::Plain | Transport::PlainForbidden, _) => Err(PeerCertError::Plain),
            (Transport::Encrypted, None) => Err(PeerCertError::Missing),
            (Transport::Encrypted, Some(Err(cause))) => Err(PeerCertError::Refused(cause.clone())),
            (Transport::Encrypted, Some(Ok(()))) => Ok(()),
        }
    }

    fn set_transport(&self, transport: Transport) {
        self.0.transport.store(transport as u8, Ordering::Relaxed);
    }
}

/// An accepted TLS or plain connection. The first read detects which, and performs the handshake.
#[derive(derive_more::Debug)]
#[debug("AcceptedStream {{ way: {way:?}, .. }}")]
pub struct AcceptedStream {
    state: State,
    way: ConnectionInfo,
}

type Opening = Pin<Box<dyn Future<Output = io::Result<Box<dyn Io>>> + Send>>;

enum State {
    Opening(Opening),
    Open(Box<dyn Io>),
    /// The handshake failed.
    Failed,
}

impl AcceptedStream {
    /// Wraps a stream. `plain` allows the peer to skip TLS. `client_trust` verifies its certificate, if one is requested.
    pub(super) fn new(
        stream: TcpStream,
        peer: SocketAddr,
        acceptor: TlsAcceptor,
        plain: bool,
        client_trust: Option<Trust>,
    ) -> Self {
        let way = ConnectionInfo::new(peer);
        let opening = open(stream, acceptor, plain, client_trust, way.clone());
        Self {
            state: State::Opening(Box::pin(opening)),
            way,
        }
    }

    pub(super) fn connection_info(&self) -> ConnectionInfo {
        self.way.clone()
    }

    pub(super) fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Io>>> {
        if let State::Opening(opening) = &mut self.state {
            self.state = match ready!(opening.as_mut().poll(cx)) {
                Ok(stream) => State::Open(stream),
                Err(error) => {
                    self.state = State::Failed;
                    return Poll::Ready(Err(error));
                }
            };
        }
        Poll::Ready(match &mut self.state {
            State::Open(stream) => Ok(Pin::new(&mut **stream)),
            State::Opening(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

async fn open(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    plain: bool,
    client_trust: Option<Trust>,
    way: ConnectionInfo,
) -> io::Result<Box<dyn Io>> {
    let opening = async {
        let mut first = [0];
        let is_tls = stream.peek(&mut first).await? == 1 && first[0] == HANDSHAKE;
        let stream = MovableStream::new(stream);
        if !is_tls {
            // Accept even forbidden plain HTTP, so that the HTTP server can refuse the client with a reason.
            way.set_transport(if plain {
                Transport::Plain
            } else {
                Transport::PlainForbidden
            });
            return Ok(Box::new(stream) as Box<dyn Io>);
        }
        let stream = acceptor.accept(stream).await?;
        let (_, session) = stream.get_ref();
        if let (Some(trust), Some(chain)) = (client_trust, session.peer_certificates()) {
            // `set` cannot fail: this is its only call.
            let _ = way.0.certificate.set(trust.verify_client(chain));
        }
        let is_http2 = session.alpn_protocol() == Some(HTTP_2);
        way.0.is_http2.store(is_http2, Ordering::Relaxed);
        way.set_transport(Transport::Encrypted);
        Ok(Box::new(stream) as Box<dyn Io>)
    };
    let opened = timeout(HANDSHAKE_TIMEOUT, opening).await;
    let opened = opened.unwrap_or_else(|late| Err(late.into()));
    opened.inspect_err(|error| debug!(%error, "no TLS came about"))
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        // Both TLS and plain streams support vectored writes, so it does not matter which this turns out to be.
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(stream) => Pin::new(stream).poll_flush(cx),
            // Nothing was written.
            State::Opening(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(stream) => Pin::new(stream).poll_shutdown(cx),
            // The socket closes on drop.
            State::Opening(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}
