//! Wraps a client's connection to limit the memory of its buffered input, and to time out stalled writes.
//!
//! hyper doubles an HTTP/1.1 read buffer whenever a read fills it, up to 400 KiB, and keeps it while idle. Lowering hyper's limit
//! would also limit the size of request headers. Instead, this wrapper caps each read just below 16 KiB, so the buffer stops
//! doubling.
//!
//! Headers, small bodies and partial messages are not charged to the memory budget. So when memory is nearly exhausted, reads fail
//! for clients that keep sending, which closes their connections. Connections from other nodes are exempt.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_host::budget::Budget;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::ConnectionState;
use super::write_timeout::WriteTimeout;
use crate::http::admission::SMALL_INPUT_BYTES_MAX;

const READ_BYTES_MAX: usize = (16 << 10) - 1;

/// Wraps the stream of an accepted connection.
pub(super) struct BoundedStream<S> {
    stream: S,
    budget: Arc<Budget>,
    slot: Arc<Mutex<ConnectionState>>,
    /// The bytes that were read since the last write.
    read_since_write: usize,
    /// Input was dropped for lack of memory, so all later reads must fail.
    is_cut_off: bool,
    write_timeout: WriteTimeout,
}

impl<S> BoundedStream<S> {
    pub(super) fn new(
        stream: S,
        budget: Arc<Budget>,
        slot: Arc<Mutex<ConnectionState>>,
        write_wait: Duration,
    ) -> Self {
        Self {
            stream,
            budget,
            slot,
            read_since_write: 0,
            is_cut_off: false,
            write_timeout: WriteTimeout::new(write_wait),
        }
    }

    fn is_from_peer(&self) -> bool {
        let slot = self.slot.lock();
        slot.has_served_node || (slot.protocol == Protocol::WebSocket && slot.socket.is_none())
    }
}

/// The protocol of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Protocol {
    #[default]
    Http1,
    Http2,
    WebSocket,
}

impl<S: AsyncRead + Unpin> AsyncRead for BoundedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if buffer.remaining() > READ_BYTES_MAX && self.slot.lock().protocol == Protocol::Http1 {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(READ_BYTES_MAX));
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
            let read = part.filled().len();
            buffer.advance(read);
        } else {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        }
        let read = buffer.filled().len() - before;
        self.read_since_write = self.read_since_write.saturating_add(read);
        if self.read_since_write > SMALL_INPUT_BYTES_MAX && !self.is_from_peer() {
            self.is_cut_off |= !self.budget.admits_input(read);
        }
        if !self.is_cut_off {
            return Poll::Ready(Ok(()));
        }
        buffer.set_filled(before);
        Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BoundedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.read_since_write = 0;
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.write_timeout.check_stall(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.read_since_write = 0;
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.write_timeout.check_stall(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.write_timeout.check_stall(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.write_timeout.check_stall(cx, shut)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::budget::{Holder, Sizes};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, join, repeat, sink};

    use super::*;

    fn endless(budget: &Arc<Budget>, protocol: Protocol) -> impl AsyncRead + AsyncWrite {
        let slot = ConnectionState {
            protocol,
            ..ConnectionState::default()
        };
        BoundedStream::new(
            join(repeat(7), sink()),
            Arc::clone(budget),
            Arc::new(slot.into()),
            Duration::ZERO,
        )
    }

    #[tokio::test]
    async fn only_the_reads_of_http_1_are_short() {
        let (budget, mut buffer) = (Arc::default(), vec![0; 100_000]);
        let read = endless(&budget, Protocol::Http1).read(&mut buffer).await;
        assert_eq!(read.unwrap(), READ_BYTES_MAX);
        assert_eq!(buffer[READ_BYTES_MAX - 1..][..2], [7, 0]);
        for protocol in [Protocol::Http2, Protocol::WebSocket] {
            let read = endless(&budget, protocol).read(&mut buffer).await;
            assert_eq!(read.unwrap(), 100_000);
        }
    }

    #[tokio::test]
    async fn a_full_memory_ends_long_input_but_neither_short_requests_nor_a_node_s_socket() {
        let budget = Budget::new(Sizes::default());
        budget.limit_memory(100, || Some(100));
        let _crowd = budget.sockets.reserve_anyway(Holder::NODE, 1000);
        let (mut client, mut buffer) = (endless(&budget, Protocol::Http1), [0; 4096]);
        for _ in 0..10 {
            client.write_all(b"an answer").await.unwrap();
            client.read_exact(&mut buffer).await.unwrap();
        }
        let refused = client.read_u8().await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::OutOfMemory);
        client.write_all(b"a refusal").await.unwrap();
        assert!(client.read_u8().await.is_err());

        let mut node = endless(&budget, Protocol::WebSocket);
        node.read_exact(&mut vec![0; 100_000]).await.unwrap();
    }
}
