//! Accepts connections, behind a trait so that a simulation can replace the network.

use std::future::Future;
use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use crate::MovableStream;
use crate::tls::ConnectionInfo;

pub trait Listen: Send + Sync + 'static {
    type Io: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    fn accept(&self) -> impl Future<Output = io::Result<Self::Io>> + Send;

    fn local_address(&self) -> io::Result<SocketAddr>;

    /// Completes the TLS handshake, if there is one. The first read would do that too.
    fn handshake(_io: &mut Self::Io) -> impl Future<Output = io::Result<()>> + Send {
        async { Ok(()) }
    }

    /// Returns the transport and peer of a connection, or `None` if this listener has no TLS.
    fn connection_info(_io: &Self::Io) -> Option<ConnectionInfo> {
        None
    }
}

impl Listen for TcpListener {
    type Io = MovableStream;

    async fn accept(&self) -> io::Result<MovableStream> {
        let (stream, _) = Self::accept(self).await?;
        // Disable Nagle's algorithm: messages are written whole, so it would only delay them.
        stream.set_nodelay(true)?;
        Ok(MovableStream::new(stream))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }
}
