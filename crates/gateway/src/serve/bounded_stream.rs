//! A stream that bounds the memory which a client's input takes before any pool counts it, and how long a write may stall.
//!
//! hyper doubles the read buffer of an HTTP/1.1 connection whenever a read fills it, up to 400 KiB, and an idle connection keeps it.
//! Its own bound on the buffer would also bound the head of a request. So no read gets enough to make the buffer grow beyond 16 KiB.
//!
//! No pool counts headers, small bodies and partial messages. If many connections have nearly filled the memory with them, reads fail
//! for clients that keep sending, which closes their connections. The connections of other nodes are exempt.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_host::budget::Budget;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Slot;
use super::write_timeout::WriteTimeout;
use crate::http::admission::SMALL_INPUT_BYTES_MAX;

const READ_BYTES_MAX: usize = (16 << 10) - 1;

/// Wraps the stream of an accepted connection.
pub(super) struct BoundedStream<S> {
    stream: S,
    budget: Arc<Budget>,
    slot: Arc<Mutex<Slot>>,
    /// The bytes that were read since the last write.
    unanswered: usize,
    /// Input was dropped for lack of memory, so all later reads must fail.
    is_cut_off: bool,
    write_timeout: WriteTimeout,
}

impl<S> BoundedStream<S> {
    pub(super) fn new(
        stream: S,
        budget: Arc<Budget>,
        slot: Arc<Mutex<Slot>>,
        write_wait: Duration,
    ) -> Self {
        Self {
            stream,
            budget,
            slot,
            unanswered: 0,
            is_cut_off: false,
            write_timeout: WriteTimeout::new(write_wait),
        }
    }

    fn is_of_node(&self) -> bool {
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
        self.unanswered = self.unanswered.saturating_add(read);
        if self.unanswered > SMALL_INPUT_BYTES_MAX && !self.is_of_node() {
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
        self.unanswered = 0;
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.write_timeout.timed(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unanswered = 0;
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.write_timeout.timed(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.write_timeout.timed(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.write_timeout.timed(cx, shut)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::budget::{Holder, Sizes};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, join, repeat, sink};

    use super::*;

    fn endless(budget: &Arc<Budget>, protocol: Protocol) -> impl AsyncRead + AsyncWrite {
        let slot = Slot {
            protocol,
            ..Slot::default()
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
        budget.keep_within(100, || Some(100));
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
