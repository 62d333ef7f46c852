//! Opens connections, behind a trait so that a simulation can replace the network.

use std::future::Future;
use std::pin::Pin;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::address::Address;
use crate::budget::Reservation;

/// The byte stream of a connection.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Io>>> + Send + 'a>>;

pub trait Connector: Send + Sync + 'static {
    /// Opens a connection. The caller must apply a timeout.
    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a>;

    /// Like [`Self::connect`], but the connection survives two minutes without packets.
    fn connect_patient<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        self.connect(to)
    }

    /// Reserves the file handle of an HTTP client's connection. A connector that no node owns counts nothing.
    fn reserve_handle(&self) -> io::Result<Option<Reservation>> {
        Ok(None)
    }
}

impl fmt::Debug for dyn Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        Box::pin(async move {
            if to.tls {
                return Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    "https needs a connector that speaks TLS, this one speaks plain TCP",
                ));
            }
            let stream = TcpStream::connect((to.host.as_str(), to.port)).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }
}
