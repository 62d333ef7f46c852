//! The simulated network: a connector and a listener on it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tidemark_host::{Address, Connecting, Connector, Io};
use tidemark_net::Listen;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf, Take};
use turmoil::net::tcp::OwnedReadHalf;
use turmoil::net::{TcpListener, TcpStream};

/// Where every node listens.
pub(crate) const PORT: u16 = 8787;

/// Opens simulated connections, by the names of hosts.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimConnector(Arc<Mutex<Option<fastrand::Rng>>>);

impl SimConnector {
    /// With `random`, each new connection ends after it has received some bytes: inside an answer, or at any page of an image.
    pub(crate) fn break_connections(&self, random: Option<fastrand::Rng>) {
        *self.lock() = random;
    }

    fn lock(&self) -> MutexGuard<'_, Option<fastrand::Rng>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bytes_max(&self) -> Option<u64> {
        let mut random = self.lock();
        let random = random.as_mut()?;
        Some(random.u64(..400_000) >> random.u32(..10))
    }
}

impl Connector for SimConnector {
    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        Box::pin(async move {
            let stream = TcpStream::connect((to.host.as_str(), to.port)).await?;
            let Some(bytes_max) = self.bytes_max() else {
                return Ok(Box::new(stream) as Box<dyn Io>);
            };
            let (read, write) = stream.into_split();
            let read = Breaking(read.take(bytes_max), self.clone());
            Ok(Box::new(tokio::io::join(read, write)))
        })
    }
}

/// A reader that returns EOF at its byte limit, unless the fault is undone first.
struct Breaking(Take<OwnedReadHalf>, SimConnector);

impl AsyncRead for Breaking {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.1.lock().is_none() {
            self.0.set_limit(u64::MAX);
        }
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

/// Accepts simulated connections.
pub(crate) struct SimListener(TcpListener);

impl SimListener {
    /// Listens on the current simulated host.
    pub(crate) async fn bind() -> io::Result<Self> {
        let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT));
        TcpListener::bind(any).await.map(Self)
    }
}

impl Listen for SimListener {
    type Io = TcpStream;

    async fn accept(&self) -> io::Result<TcpStream> {
        self.0.accept().await.map(|(stream, _)| stream)
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
