//! Taking connections: a handle, so that a simulation can own the network.

use std::future::Future;
use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use crate::tls::Way;

/// Where connections come in.
pub trait Listen: Send + Sync + 'static {
    /// A connection.
    type Io: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// The next connection.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Io>> + Send;

    /// Where that is.
    fn local_address(&self) -> io::Result<SocketAddr>;

    /// How what is said on a connection travels. `None`: as it is, on all of them.
    fn way(_io: &Self::Io) -> Option<Way> {
        None
    }
}

impl Listen for TcpListener {
    type Io = TcpStream;

    async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = Self::accept(self).await?;
        // What is sent is written whole: waiting for more would only delay it.
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }
}
