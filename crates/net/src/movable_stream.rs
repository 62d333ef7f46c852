//! An accepted TCP connection that follows its task to the consensus runtime and back.
//!
//! Tokio binds a socket to the runtime that accepted it, and only that runtime's threads notice new input. Only a connection's
//! requests reveal that it comes from a voter, and by then TLS and HTTP have wrapped the socket. So the socket moves itself.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tidemark_host::ConsensusRuntime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A socket that is registered with the runtime that last used it. One task must do all its reads and writes.
#[derive(Debug)]
pub struct MovableStream {
    /// `None` after a move has failed.
    stream: Option<TcpStream>,
    is_on_consensus: bool,
}

impl MovableStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream: Some(stream),
            is_on_consensus: ConsensusRuntime::is_current(),
        }
    }

    fn registered(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if self.is_on_consensus != ConsensusRuntime::is_current()
            && let Some(stream) = self.stream.take()
        {
            *self = Self::new(TcpStream::from_std(stream.into_std()?)?);
        }
        let stream = self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(stream))
    }
}

impl AsyncRead for MovableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.registered()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for MovableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.registered()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.registered()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.registered()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.registered()?.poll_shutdown(context)
    }
}
