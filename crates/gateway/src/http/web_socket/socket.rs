//! A client's WebSocket, whose buffers are small while it is idle.
//!
//! tungstenite's buffers grow to the largest frame and never shrink. To free them, its stream is recreated on the same connection
//! between two messages. No input is lost, because [`Metered`] never lets it read past the current message.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use futures_util::SinkExt;
use tidemark_host::budget::WaitingPool;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::{Io, Metered};

/// The send timeout while other sockets may be waiting for this socket's memory.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// A WebSocket that can shrink its buffers. The stream is `None` only while it is being recreated.
pub struct Socket<T = Io>(Option<WebSocketStream<Metered<T>>>);

impl<T: AsyncRead + AsyncWrite + Unpin> Socket<T> {
    /// Large messages wait for room in `pool`, if there is one.
    pub async fn new(io: T, config: WebSocketConfig, pool: Option<WaitingPool>) -> Self {
        let bytes_max = config.max_message_size.unwrap_or(usize::MAX);
        Self::open(Metered::new(io, pool, bytes_max), config).await
    }

    async fn open(io: Metered<T>, config: WebSocketConfig) -> Self {
        let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config));
        Self(Some(socket.await))
    }

    /// Frees the buffers of large frames, and releases the permit of a large message. Call it after each message, in either
    /// direction. After `None` the socket must be dropped.
    pub async fn shrink(&mut self) -> Option<()> {
        if !self.get_ref().has_idle_buffers() {
            return Some(());
        }
        Box::pin(async {
            // Flush first, since the old socket may have a pong queued.
            timeout(SEND_TIMEOUT, self.flush()).await.ok()?.ok()?;
            let config = *self.get_config();
            let mut io = self.0.take()?.into_inner();
            io.on_buffers_freed();
            *self = Self::open(io, config).await;
            Some(())
        })
        .await
    }
}

impl<T> Deref for Socket<T> {
    type Target = WebSocketStream<Metered<T>>;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("it is not being made anew")
    }
}

impl<T> DerefMut for Socket<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0.as_mut().expect("it is not being made anew")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::frame::Frame;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

    use super::*;

    const MAX: usize = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    async fn pair(
        pool: Option<&WaitingPool>,
        pipe_bytes: usize,
    ) -> (WebSocketStream<DuplexStream>, Socket<DuplexStream>) {
        let (near, far) = duplex(pipe_bytes);
        let client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let config = WebSocketConfig::default().read_buffer_size(4096);
        let config = config.max_message_size(Some(MAX));
        (client, Socket::new(far, config, pool.cloned()).await)
    }

    fn header(bytes: usize) -> Vec<u8> {
        [&[0x81, 0xff][..], &(bytes as u64).to_be_bytes(), &[0; 4]].concat()
    }

    /// The small pipe buffers split the frame headers at every offset.
    #[tokio::test(start_paused = true)]
    async fn any_messages_arrive_whole_though_the_socket_is_made_anew_between_them() {
        let (pool, mut random) = (WaitingPool::new(MAX), fastrand::Rng::with_seed(1));
        for (messages, pipe_bytes) in [(200, 64 * MAX), (100, 5000), (20, 13)] {
            for pool in [Some(&pool), None] {
                let (mut client, mut socket) = pair(pool, pipe_bytes).await;
                let (mut sent, mut frames) = (Vec::new(), Vec::new());
                for _ in 0..messages {
                    let (mut text, count) = (String::new(), random.usize(1..4));
                    for at in 1..=count {
                        let size = random.choice([0, 5, 200, 30_000, 66_000, 150_000]);
                        let part = random.alphabetic().to_string().repeat(size.unwrap());
                        text += &part;
                        let kind = if at == 1 { Data::Text } else { Data::Continue };
                        let frame = Frame::message(part, OpCode::Data(kind), at == count);
                        frames.push(Message::Frame(frame));
                        frames.extend(random.bool().then(|| Message::Pong("p".into())));
                    }
                    sent.push(text);
                }
                let sender = tokio::spawn(async move {
                    for frame in frames {
                        client.feed(frame).await.unwrap();
                    }
                    client.flush().await.unwrap();
                });
                for text in sent {
                    let got = loop {
                        if let Message::Text(got) = socket.next().await.unwrap().unwrap() {
                            break got;
                        }
                        socket.shrink().await.unwrap();
                    };
                    assert!(got == text);
                    let is_large = text.len() > 64 << 10;
                    assert!(pool.is_none_or(|pool| !is_large || pool.used() >= text.len()));
                    let has_grown = socket.get_ref().has_idle_buffers();
                    assert_eq!(has_grown, text.len() > 4096);
                    socket.shrink().await.unwrap();
                    assert!(!socket.get_ref().has_idle_buffers());
                    assert!(pool.is_none_or(|pool| pool.used() == 0));
                }
                sender.abort();
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_answer_leaves_buffers_that_are_freed_once_no_message_is_half_read() {
        let (mut client, mut socket) = pair(None, MAX).await;
        let frame = [0x81, 0x82, 0, 0, 0, 0, b'o', b'k'];
        client.get_mut().write_all(&frame[..7]).await.unwrap();
        assert!(timeout(SECOND, socket.next()).await.is_err());
        socket.send("x".repeat(5000).into()).await.unwrap();
        socket.shrink().await.unwrap();

        client.get_mut().write_all(&frame[7..]).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), "ok".into());
        assert!(socket.get_ref().has_idle_buffers());
        assert_eq!(client.next().await.unwrap().unwrap().len(), 5000);
    }

    #[tokio::test(start_paused = true)]
    async fn the_library_gets_the_header_of_a_large_message_only_with_the_permit() {
        let (pool, (mut client, far)) = (WaitingPool::new(MAX), duplex(MAX));
        let taken = pool.try_reserve(MAX);
        let (mut io, header) = (Metered::new(far, Some(pool), MAX), header(MAX));
        client.write_all(&header).await.unwrap();
        let mut got = vec![0; header.len()];
        let (first, last) = got.split_at_mut(header.len() - 1);
        io.read_exact(first).await.unwrap();
        assert!(timeout(SECOND, io.read(last)).await.is_err());
        drop(taken);
        io.read_exact(last).await.unwrap();
        assert_eq!(got, header);
    }

    #[tokio::test(start_paused = true)]
    async fn a_fragment_that_makes_its_message_too_long_needs_the_permit_too() {
        let pool = WaitingPool::new(MAX);
        let _taken = pool.try_reserve(MAX);
        let (mut client, mut socket) = pair(Some(&pool), 2 * MAX).await;
        for (bytes, kind, is_last) in [(1, Data::Text, false), (MAX, Data::Continue, true)] {
            let frame = Frame::message(vec![b' '; bytes], OpCode::Data(kind), is_last);
            client.send(Message::Frame(frame)).await.unwrap();
        }
        assert!(timeout(SECOND, socket.next()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_waits_for_a_sender_that_stalls_only_until_that_is_cut_off() {
        let pool = WaitingPool::new(MAX);
        let (mut stalling, mut first) = pair(Some(&pool), MAX).await;
        stalling.get_mut().write_all(&header(MAX)).await.unwrap();
        assert!(timeout(5 * SECOND, first.next()).await.is_err());

        let (mut client, mut second) = pair(Some(&pool), MAX).await;
        for size in [10, MAX / 2] {
            client.send(Message::text("x".repeat(size))).await.unwrap();
        }
        assert_eq!(second.next().await.unwrap().unwrap().len(), 10);
        assert!(timeout(2 * SECOND, second.next()).await.is_err());
        assert!(first.next().await.unwrap().is_err());
        drop(first);
        assert_eq!(second.next().await.unwrap().unwrap().len(), MAX / 2);
    }
}
