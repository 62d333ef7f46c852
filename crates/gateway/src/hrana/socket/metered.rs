//! Makes a WebSocket wait for memory before it reads a large message.
//!
//! A request can only be refused once its id is known, and the library shows nothing of a message before it has all of it. So this
//! reads the headers of the frames below the library. It stops reading until the budget has room for the message, which then must
//! come in time. The library's buffer keeps the size of the largest frame. So nothing is read beyond a large message, and the socket
//! can be made anew from its connection.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_host::budget::{Holder, Permit, WaitingPool};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

/// A message up to this size needs no permit.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// A large message must begin within this time, and then come at [`BYTES_PER_MS_MIN`]. Others wait for its memory.
const GRACE: Duration = Duration::from_secs(10);
const BYTES_PER_MS_MIN: u64 = 32;

/// Why a large message is not read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refused {
    #[error("a large message came before a hello was accepted")]
    Stranger,
    #[error("a large message came too slowly")]
    Slow,
}

/// A client's connection, below its WebSocket.
pub(super) struct Metered<T> {
    io: T,
    pool: WaitingPool,
    message_bytes_max: usize,
    /// Strangers must not take the memory for which others wait.
    pub(super) takes_large_messages: bool,
    frames: Frames,
    state: State,
}

enum State {
    Small,
    Waiting(BoxFuture<'static, Permit>),
    /// The message must have made progress by this time.
    Large(Permit, Pin<Box<Sleep>>),
}

/// Where the bytes that were read have ended.
#[derive(Default, Debug)]
struct Frames {
    /// The part of the next header that has come.
    header: Vec<u8>,
    /// What is missing of the present frame.
    left: u64,
    /// The announced bytes of the incomplete message.
    message: u64,
    /// The present frame is the last of its message.
    is_last: bool,
}

impl Frames {
    /// The library reports a header that is not valid, and then reads no more.
    fn pass(&mut self, mut bytes: &[u8]) {
        while let Some((first, rest)) = bytes.split_first() {
            if self.left > 0 {
                let passed =
                    usize::try_from(self.left).map_or(bytes.len(), |it| it.min(bytes.len()));
                self.left -= passed as u64;
                bytes = &bytes[passed..];
            } else {
                self.header.push(*first);
                bytes = rest;
                let Some(parsed) = FrameHeader::parse(&mut Cursor::new(&self.header)).transpose()
                else {
                    continue;
                };
                self.header.clear();
                let Ok((header, length)) = parsed else { return };
                let is_data = matches!(header.opcode, OpCode::Data(_));
                (self.left, self.is_last) = (length, is_data && header.is_final);
                self.message = self.message.saturating_add(length * u64::from(is_data));
            }
            if self.left == 0 && self.is_last {
                (self.message, self.is_last) = (0, false);
            }
        }
    }
}

impl<T> Metered<T> {
    pub(super) fn new(io: T, pool: WaitingPool, message_bytes_max: usize) -> Self {
        Self {
            io,
            pool,
            message_bytes_max,
            takes_large_messages: true,
            frames: Frames::default(),
            state: State::Small,
        }
    }

    /// Whether the next read waits for a large message, or for the memory for it.
    pub(super) fn has_large_message(&self) -> bool {
        !matches!(self.state, State::Small)
    }

    /// Call it after each message. If that was a large one, this returns its permit, and the library has read nothing beyond it.
    pub(super) fn take_permit(&mut self) -> Option<Permit> {
        match std::mem::replace(&mut self.state, State::Small) {
            State::Large(permit, _) => Some(permit),
            State::Small | State::Waiting(_) => None,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Metered<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.has_large_message() && this.frames.message > SMALL_BYTES_MAX {
            if !this.takes_large_messages {
                return Poll::Ready(Err(io::Error::other(Refused::Stranger)));
            }
            // A message in several frames does not announce its size.
            let announced = usize::try_from(this.frames.message).ok();
            let bytes = announced.filter(|_| this.frames.is_last);
            let (pool, bytes) = (this.pool.clone(), bytes.unwrap_or(this.message_bytes_max));
            let permit = async move { pool.reserve(Holder::REQUEST, bytes).await };
            this.state = State::Waiting(Box::pin(permit));
        }
        if let State::Waiting(permit) = &mut this.state {
            let permit = ready!(permit.as_mut().poll(context));
            this.state = State::Large(permit, Box::pin(sleep(GRACE)));
        }
        let State::Large(_, due) = &mut this.state else {
            let before = into.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(context, into))?;
            this.frames.pass(&into.filled()[before..]);
            return Poll::Ready(Ok(()));
        };
        // Headers are read byte by byte.
        let wanted = usize::try_from(this.frames.left.max(1)).unwrap_or(usize::MAX);
        let mut part = ReadBuf::new(into.initialize_unfilled_to(wanted.min(into.remaining())));
        if Pin::new(&mut this.io)
            .poll_read(context, &mut part)?
            .is_pending()
        {
            ready!(due.as_mut().poll(context));
            return Poll::Ready(Err(io::Error::other(Refused::Slow)));
        }
        let read = part.filled().len();
        this.frames.pass(part.filled());
        into.advance(read);
        let earned = Duration::from_micros(read as u64 * 1000 / BYTES_PER_MS_MIN);
        // The node itself may have been too busy to read.
        let now = Instant::now();
        let later = (due.deadline().max(now) + earned).min(now + GRACE);
        due.as_mut().reset(later);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Metered<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::{SinkExt, StreamExt};
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::timeout;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::frame::Frame;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;
    use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

    use super::*;

    const MAX: usize = 1 << 20;
    type Server = WebSocketStream<Metered<DuplexStream>>;

    async fn server(io: Metered<DuplexStream>) -> Server {
        let config = WebSocketConfig::default().read_buffer_size(4096);
        Server::from_raw_socket(io, Role::Server, Some(config)).await
    }

    async fn pair(pool: &WaitingPool) -> (WebSocketStream<DuplexStream>, Server) {
        let (near, far) = duplex(64 * MAX);
        let client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        (client, server(Metered::new(far, pool.clone(), MAX)).await)
    }

    #[tokio::test(start_paused = true)]
    async fn any_messages_arrive_whole_though_the_socket_is_made_anew_after_each_large_one() {
        let (pool, mut random) = (WaitingPool::new(MAX), fastrand::Rng::with_seed(1));
        let (mut client, mut socket) = pair(&pool).await;
        let mut sent = Vec::new();
        for _ in 0..200 {
            let (mut text, frames) = (String::new(), random.usize(1..4));
            for at in 1..=frames {
                let size = random.choice([0, 5, 200, 30_000, 66_000, 150_000]).unwrap();
                let part = random.alphabetic().to_string().repeat(size);
                text += &part;
                let kind = if at == 1 { Data::Text } else { Data::Continue };
                let frame = Frame::message(part, OpCode::Data(kind), at == frames);
                client.feed(Message::Frame(frame)).await.unwrap();
                if random.bool() {
                    client.feed(Message::Pong("p".into())).await.unwrap();
                }
            }
            sent.push(text);
        }
        client.flush().await.unwrap();
        for text in sent {
            let got = loop {
                if let Message::Text(got) = socket.next().await.unwrap().unwrap() {
                    break got;
                }
            };
            assert!(got == text);
            let permit = socket.get_mut().take_permit();
            assert!(permit.is_some() || text.len() < 70_000);
            if permit.is_some() {
                assert!(pool.used() >= text.len());
                socket = server(socket.into_inner()).await;
            }
        }
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_waits_for_a_sender_that_stalls_only_until_that_is_cut_off() {
        let pool = WaitingPool::new(MAX);
        let (mut stalling, mut first) = pair(&pool).await;
        let header = [&[0x81, 0xff][..], &(MAX as u64).to_be_bytes(), &[0; 4]].concat();
        stalling.get_mut().write_all(&header).await.unwrap();
        assert!(timeout(GRACE / 2, first.next()).await.is_err());

        let (mut client, mut second) = pair(&pool).await;
        for size in [10, MAX / 2] {
            client.send(Message::text("x".repeat(size))).await.unwrap();
        }
        assert_eq!(second.next().await.unwrap().unwrap().len(), 10);
        assert!(timeout(GRACE / 4, second.next()).await.is_err());
        assert!(first.next().await.unwrap().is_err());
        drop(first);
        assert_eq!(second.next().await.unwrap().unwrap().len(), MAX / 2);
    }
}
