//! Applies the node's memory budget to large incoming WebSocket messages.
//!
//! The WebSocket library (tungstenite) allocates a frame's whole buffer as soon as it reads the frame's header. So this wrapper sits
//! below the library, parses the headers first, and passes on one frame at a time. It withholds a large message's header until the
//! budget grants the memory. The message must then arrive within a timeout.
//!
//! The message has to wait because it cannot be refused: an error response needs the request id, which is inside the message.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use tidemark_host::budget::{Permit, WaitingPool};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

/// A message up to this size needs no permit.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// The library may keep the buffers that it has grown for a frame up to this size.
const IDLE_BUFFER_BYTES_MAX: u64 = 4096;
/// A large message holds memory that others wait for. It must start within this time, then arrive at [`BYTES_PER_MS_MIN`].
const GRACE: Duration = Duration::from_secs(10);
const BYTES_PER_MS_MIN: u64 = 32;

/// The reason why a large message is not read.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("a large message came before a hello was accepted")]
    Unauthenticated,
    #[error("a large message came too slowly")]
    Slow,
}

/// Wraps the connection under a WebSocket, and makes large incoming messages wait for memory.
pub struct Metered<T> {
    io: T,
    /// The memory pool for large messages. If `None`, no message waits.
    pool: Option<WaitingPool>,
    message_bytes_max: usize,
    /// False for unauthenticated clients, which must not take memory that others wait for.
    pub takes_large_messages: bool,
    /// What was read from the connection, and not yet given to the library.
    ahead: Bytes,
    frames: Frames,
    state: State,
}

enum State {
    Small,
    Waiting(BoxFuture<'static, Permit>),
    /// A large message is being read. Holds its permit, and the timer by which it must make progress.
    Large(Box<(Permit, Pin<Box<Sleep>>)>),
}

/// Tracks frame boundaries in the bytes passed to the WebSocket library.
#[derive(Default, Debug)]
struct Frames {
    /// The bytes of the next frame header received so far.
    header: Vec<u8>,
    /// The remaining payload bytes of the current frame.
    left: u64,
    /// The length so far of a fragmented message whose final frame has not begun.
    unfinished: Option<u64>,
    /// The library has had a frame above [`IDLE_BUFFER_BYTES_MAX`], in either direction.
    has_grown: bool,
}

impl Frames {
    /// Returns how many of `bytes` to pass to the library: at most to the end of one frame. `lacks_permit` gets each frame's length,
    /// the message length so far, and whether the frame is final. If it returns true, the header's last byte is withheld.
    fn pass(
        &mut self,
        bytes: &[u8],
        mut lacks_permit: impl FnMut(u64, u64, bool) -> bool,
    ) -> usize {
        let mut passed = 0;
        while self.left == 0 {
            let Some(byte) = bytes.get(passed) else {
                return passed;
            };
            self.header.push(*byte);
            passed += 1;
            let (header, length) = match FrameHeader::parse(&mut Cursor::new(&self.header)) {
                Ok(Some(parsed)) => parsed,
                Ok(None) => continue,
                // Pass a malformed header on: the library reports it and stops reading.
                Err(_) => return passed,
            };
            let is_data = matches!(header.opcode, OpCode::Data(_));
            let before = self.unfinished.filter(|_| is_data).unwrap_or(0);
            let message = before.saturating_add(length);
            if lacks_permit(length, message, header.is_final) {
                self.header.pop();
                return passed - 1;
            }
            if is_data {
                self.unfinished = (!header.is_final).then_some(message);
            }
            self.header.clear();
            self.has_grown |= length > IDLE_BUFFER_BYTES_MAX;
            self.left = length;
            if length == 0 {
                return passed;
            }
        }
        let rest = bytes.len() - passed;
        let payload = usize::try_from(self.left).map_or(rest, |left| left.min(rest));
        self.left -= payload as u64;
        passed + payload
    }
}

impl<T> Metered<T> {
    pub(super) fn new(io: T, pool: Option<WaitingPool>, message_bytes_max: usize) -> Self {
        Self {
            io,
            pool,
            message_bytes_max,
            takes_large_messages: true,
            ahead: Bytes::new(),
            frames: Frames::default(),
            state: State::Small,
        }
    }

    /// Whether the next read waits for a large message, or for the memory for it.
    pub fn has_large_message(&self) -> bool {
        !matches!(self.state, State::Small)
    }

    /// Whether the WebSocket library holds large buffers while between messages.
    pub(super) fn has_idle_buffers(&self) -> bool {
        let frames = &self.frames;
        let is_between_messages =
            frames.left == 0 && frames.header.is_empty() && frames.unfinished.is_none();
        is_between_messages && (frames.has_grown || self.has_large_message())
    }

    /// Records that the library has freed its buffers, and releases the permit of a large message.
    pub(super) fn on_buffers_freed(&mut self) {
        (self.frames.has_grown, self.state) = (false, State::Small);
    }

    /// Returns how many of `bytes` to pass to the library. Starts waiting for memory if a message turns out to be large.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        let (state, max) = (&mut self.state, self.message_bytes_max);
        self.frames.pass(bytes, |frame, message, is_all| {
            // The library refuses a frame above the limit without allocating for it.
            let is_large = message > SMALL_BYTES_MAX && frame <= max as u64;
            let (State::Small, Some(pool), true) = (&state, &self.pool, is_large) else {
                return false;
            };
            // A message in several frames does not announce its size.
            let announced = usize::try_from(message).ok().filter(|_| is_all);
            let (pool, bytes) = (pool.clone(), announced.unwrap_or(max));
            *state = State::Waiting(Box::pin(async move { pool.reserve(bytes).await }));
            true
        })
    }
}

impl<T: AsyncRead + Unpin> Metered<T> {
    /// Reads from the connection. Fails if a large message arrives too slowly.
    fn poll_connection(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let polled = Pin::new(&mut self.io).poll_read(context, into)?;
        let State::Large(large) = &mut self.state else {
            return polled.map(Ok);
        };
        let (_, due) = &mut **large;
        if polled.is_pending() {
            ready!(due.as_mut().poll(context));
            return Poll::Ready(Err(io::Error::other(Refused::Slow)));
        }
        let read = into.filled().len() - before;
        let earned = Duration::from_micros(read as u64 * 1000 / BYTES_PER_MS_MIN);
        // Extend a passed deadline from now, since the node itself may have been too busy to read.
        let now = Instant::now();
        let later = (due.deadline().max(now) + earned).min(now + GRACE);
        due.as_mut().reset(later);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Metered<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), into.filled().len());
        loop {
            if let State::Waiting(permit) = &mut this.state {
                if !this.takes_large_messages {
                    return Poll::Ready(Err(io::Error::other(Refused::Unauthenticated)));
                }
                let permit = ready!(permit.as_mut().poll(context));
                this.state = State::Large(Box::new((permit, Box::pin(sleep(GRACE)))));
            }
            let mut ahead = std::mem::take(&mut this.ahead);
            let passed;
            if ahead.is_empty() {
                ready!(this.poll_connection(context, into))?;
                let read = &into.filled()[before..];
                passed = this.pass(read);
                ahead = Bytes::copy_from_slice(&read[passed..]);
                into.set_filled(before + passed);
            } else {
                passed = this.pass(&ahead[..ahead.len().min(into.remaining())]);
                into.put_slice(&ahead[..passed]);
                ahead.advance(passed);
            }
            if !ahead.is_empty() {
                this.ahead = ahead;
            }
            // A read of no bytes would mean that the connection has ended.
            if passed > 0 || !matches!(this.state, State::Waiting(_)) {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Metered<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.frames.has_grown |= bytes.len() as u64 > IDLE_BUFFER_BYTES_MAX;
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
