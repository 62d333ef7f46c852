//! Runs one HTTP/2 stream, and resets it if the client stops reading the response.
//!
//! The socket's write timeout misses a client that just stops extending its flow-control window. hyper then stops polling the
//! response body for ever. So the body records when it last yielded a chunk, and the stream's task applies a timeout from then.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::http::sockets::SocketPermit;
use crate::serve::{ConnectionState, LAST_MESSAGE_TIMEOUT, Permit};

/// The largest chunk passed to hyper, which would queue a chunk of any size at once and so hide a stall.
const PIECE_BYTES_MAX: usize = 16 << 10;

tokio::task_local! {
    static CURRENT: Arc<Stream>;
}

/// The state of one HTTP/2 stream. It lives until the last chunk of the response is written or dropped.
pub(super) struct Stream {
    slot: Mutex<ConnectionState>,
    /// The time when the last chunk was passed to hyper. `None` while the node produces the next one.
    waits_for_client_since: Mutex<Option<Instant>>,
    _alive: oneshot::Sender<()>,
}

impl Stream {
    /// Returns the stream of the calling task. Panics outside of [`run`].
    pub(super) fn current() -> Arc<Self> {
        CURRENT.get()
    }

    pub(super) fn has_permit(&self) -> bool {
        self.slot.lock().connection.is_some()
    }

    /// Releases the stream's permit, and holds a socket permit instead.
    pub(super) fn mark_long_lived(&self, permit: &SocketPermit) {
        let mut slot = self.slot.lock();
        (slot.connection, slot.socket) = (None, Some(permit.clone()));
    }
}

/// Runs hyper's `work` for a stream, until its response is sent or has stalled for `write_wait`. A long-lived stream also ends soon
/// after `closing`.
pub(super) async fn run(
    mut work: BoxFuture<'static, ()>,
    permit: Option<Permit>,
    write_wait: Duration,
    closing: CancellationToken,
) {
    let (alive, gone) = oneshot::channel();
    let stream = Arc::new(Stream {
        slot: Mutex::new(ConnectionState {
            connection: permit,
            ..ConnectionState::default()
        }),
        waits_for_client_since: Mutex::default(),
        _alive: alive,
    });
    let weak = Arc::downgrade(&stream);
    let cut = async {
        closing.cancelled().await;
        sleep(LAST_MESSAGE_TIMEOUT).await;
        if weak
            .upgrade()
            .is_none_or(|it| it.slot.lock().socket.is_none())
        {
            pending::<()>().await;
        }
    };
    let mut stalled = pin!(sleep(write_wait));
    let watched = poll_fn(move |cx| {
        if work.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        let Some(since) = CURRENT.with(|stream| *stream.waits_for_client_since.lock()) else {
            return Poll::Pending;
        };
        stalled.as_mut().reset(since + write_wait);
        stalled.as_mut().poll(cx)
    });
    let finished = async {
        // Dropping unfinished work resets the stream.
        CURRENT.scope(stream, watched).await;
        // The connection is not idle while the last pieces are in its queue.
        let _ = timeout(write_wait, gone).await;
    };
    tokio::select! {
        biased;
        () = finished => {}
        () = cut => {}
    }
}

/// Hands an answer to hyper in small pieces.
pub(super) struct StreamBody {
    body: Body,
    rest: Bytes,
    stream: Arc<Stream>,
}

/// A chunk of a response. It is copied, so that a queued chunk does not keep the whole response in memory.
struct Piece {
    bytes: Vec<u8>,
    _stream: Arc<Stream>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl StreamBody {
    pub(super) fn new(body: Body, stream: Arc<Stream>) -> Self {
        let rest = Bytes::new();
        Self { body, rest, stream }
    }
}

impl http_body::Body for StreamBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, rest, stream } = &mut *self;
        *stream.waits_for_client_since.lock() = None;
        while rest.is_empty() {
            match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                // No answer has trailers.
                Some(Ok(frame)) => *rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        *stream.waits_for_client_since.lock() = Some(Instant::now());
        let piece = Piece {
            bytes: rest.split_to(rest.len().min(PIECE_BYTES_MAX)).to_vec(),
            _stream: Arc::clone(stream),
        };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map_or_else(SizeHint::default, |bytes| {
            SizeHint::with_exact(bytes + self.rest.len() as u64)
        })
    }
}
