//! A wrapper that sends a connection's stream back to the server over a channel when it is dropped.
//!
//! After an upgrade, hyper hands the stream to the task of a WebSocket and reports the connection as finished. Getting the
//! stream back tells the server when the connection really ends.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tidemark_host::Io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A stream that is sent back to the server when dropped. The field is `None` only during the drop.
pub(super) struct ReturningStream(Option<(Box<dyn Io>, ReturnSender)>);

/// Returns the stream to its lender.
type ReturnSender = oneshot::Sender<Box<dyn Io>>;

impl ReturningStream {
    /// Returns the stream for the borrower, and the receiver that gets it back.
    pub(super) fn new(stream: Box<dyn Io>) -> (Self, oneshot::Receiver<Box<dyn Io>>) {
        let (back, returned) = oneshot::channel();
        (Self(Some((stream, back))), returned)
    }

    fn stream(&mut self) -> Pin<&mut Box<dyn Io>> {
        let (stream, _) = self.0.as_mut().expect("it is not dropped yet");
        Pin::new(stream)
    }
}

impl Drop for ReturningStream {
    fn drop(&mut self) {
        if let Some((stream, back)) = self.0.take() {
            // If the lender is gone, the stream closes here.
            drop(back.send(stream));
        }
    }
}

impl AsyncRead for ReturningStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl AsyncWrite for ReturningStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        let lent = self.0.as_ref();
        lent.is_some_and(|(stream, _)| stream.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}
