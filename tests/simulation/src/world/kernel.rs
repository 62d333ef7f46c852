//! What a kernel does with a node's connections over half-broken [`Links`].
//!
//! A task on the host that opened a connection carries its bytes in both directions, and holds back those that the route
//! drops. It also models the socket options of `crates/net/src/monitored_stream.rs`, and must change with them:
//!
//! - Keepalive ends a connection that has nothing to send, if no probe passes for [`SILENCE_MAX`].
//! - `TCP_USER_TIMEOUT` ends one whose data does not pass for that long, unless it is sending a large message.
//!
//! The accepting end has no such options. It learns of a timeout only when its next message passes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tidemark_host::{Address, Connecting, Connector, Io};
use tidemark_net::{BUFFERED_BYTES, SILENCE_MAX};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::time::timeout;

use super::links::{Links, Route};
use super::net::SimConnector;

/// The size of a socket's buffer in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// Opens the connections of one node.
pub(crate) struct Kernel {
    pub(crate) host: String,
    pub(crate) links: Arc<Links>,
    pub(crate) connector: SimConnector,
}

impl Connector for Kernel {
    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        Box::pin(async move {
            let route = self.links.route(&self.host, &to.host);
            route.pass(0).await;
            let peer = self.connector.connect(to).await?;
            let (pipe, node) = tokio::io::duplex(BUFFER_BYTES);
            let state = Arc::new(SocketState::default());
            // The task outlives the socket, to send what is left.
            tokio::spawn(carry(node, peer, route, Arc::clone(&state)));
            Ok(Box::new(Socket { pipe, state }) as Box<dyn Io>)
        })
    }
}

/// Carries the bytes of a connection until either end closes it, or it times out.
async fn carry(node: DuplexStream, peer: Box<dyn Io>, route: Route, state: Arc<SocketState>) {
    let (from_node, mut to_node) = tokio::io::split(node);
    let (mut from_peer, to_peer) = tokio::io::split(peer);
    let (mut buffer, mut held_bytes) = (vec![0_u8; BUFFER_BYTES], 0);
    let receive = async {
        loop {
            held_bytes = from_peer.read(&mut buffer).await.unwrap_or(0);
            route.pass(held_bytes).await;
            if held_bytes == 0 || to_node.write_all(&buffer[..held_bytes]).await.is_err() {
                return;
            }
            held_bytes = 0;
        }
    };
    let has_timed_out = tokio::select! {
        biased;
        sent = send(from_node, to_peer, &route, &state) => sent.is_err(),
        () = receive => false,
    };
    if has_timed_out {
        state.has_timed_out.store(true, Ordering::Relaxed);
        // Closing the pipe wakes the node's reader and writer.
        drop(to_node);
        if held_bytes == 0 {
            held_bytes = from_peer.read(&mut buffer).await.unwrap_or(0);
        }
        route.pass(held_bytes).await;
    }
}

/// Sends what the node writes until it closes the socket. The only error is a timeout.
async fn send(
    mut from_node: impl AsyncRead + Unpin,
    mut to_peer: impl AsyncWrite + Unpin,
    route: &Route,
    state: &SocketState,
) -> io::Result<()> {
    let mut buffer = vec![0_u8; BUFFER_BYTES];
    loop {
        let bytes = tokio::select! {
            biased;
            read = from_node.read(&mut buffer) => read.unwrap_or(0),
            error = keep_alive(route) => return Err(error),
        };
        while timeout(SILENCE_MAX, route.pass(bytes)).await.is_err() {
            if state.bytes_since_read.load(Ordering::Relaxed) <= BUFFERED_BYTES {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        if bytes == 0 {
            return Ok(());
        }
        // If the peer is gone, the receiving direction finds that out.
        let _ = to_peer.write_all(&buffer[..bytes]).await;
    }
}

/// Returns when probes have failed for too long.
async fn keep_alive(route: &Route) -> io::Error {
    loop {
        route.until_dead().await;
        if timeout(SILENCE_MAX, route.pass(0)).await.is_err() {
            return io::ErrorKind::TimedOut.into();
        }
    }
}

/// The node's end of a connection.
struct Socket {
    pipe: DuplexStream,
    state: Arc<SocketState>,
}

#[derive(Default)]
struct SocketState {
    has_timed_out: AtomicBool,
    /// How much the node has written since it last read.
    bytes_since_read: AtomicUsize,
}

impl Socket {
    fn open_pipe(&mut self) -> io::Result<Pin<&mut DuplexStream>> {
        match self.state.has_timed_out.load(Ordering::Relaxed) {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(Pin::new(&mut self.pipe)),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.open_pipe()?.poll_read(context, buffer))?;
        self.state.bytes_since_read.store(0, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(self.open_pipe()?.poll_write(context, bytes))?;
        let since_read = &self.state.bytes_since_read;
        since_read.fetch_add(written, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}
