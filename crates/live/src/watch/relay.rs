//! A relay: the connection on which a node that cannot serve a subscriber locally gets its messages from the leader.
//!
//! It uses the same routes as clients. Between nodes, each message also ends with a CRC in eight hex digits, and the leader sends an
//! empty one every [`KEEPALIVE_INTERVAL`]. After a bad CRC or a timeout, the node reconnects and resumes after the last good message.
//!
//! It also reconnects when the leader reports its data as `stale`, since there may be a new leader. If the relay was stale from the
//! start, it first waits for one heartbeat. Otherwise all subscribers would reconnect in a loop while the cell has no quorum.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use axum::body::BodyDataStream;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tidemark_gateway::http::header;
use tidemark_gateway::http::peer_failure::{broken, refusal};
use tidemark_gateway::http::sockets::{GaugeGuard, SUBSCRIBER_BYTES, SocketPermit};
use tidemark_protocol::changes::{Cursor, StreamError};
use tidemark_protocol::crc::body_crc;
use tidemark_protocol::live::{ClientMessage, ETag};
use tidemark_protocol::{DatabaseId, Failure, headers};
use tokio::time::{Instant, timeout_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message as Frame;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::message::Message;
use crate::api::LiveGateway;

pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a message from the leader. It must fit all results of a socket, or the largest row.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// The size limit of a message to the leader, and of the send buffer. It must fit all watches of a socket.
pub(super) const REQUEST_BYTES_MAX: usize = 2 << 20;
const READ_BYTES: usize = 4096;
const CRC_DIGITS: usize = 8;

/// The connection on which this node receives one subscriber's messages from the leader.
pub(super) struct Relay {
    link: Link,
    received_at: Instant,
    /// The next `stale` message ends the relay, because the source was fresh before or has already sent one.
    ends_if_stale: bool,
    _counted: (SocketPermit, GaugeGuard),
}

enum Link {
    Lines {
        body: BodyDataStream,
        /// The beginning of the next line, and the bytes after it that were not searched yet.
        line: BytesMut,
        unread: Bytes,
    },
    Socket(Box<WebSocketStream<TokioIo<Upgraded>>>),
    Broken,
}

impl Relay {
    /// Opens a relay from the leader's response. Returns it with the database's UUID, or the leader's error.
    pub(super) async fn accept(
        gateway: &LiveGateway,
        response: Response,
    ) -> Result<(DatabaseId, Self), Failure> {
        let Some(database) = header::parsed(response.headers(), headers::DATABASE) else {
            return Err(refusal(response).await);
        };
        let _counted = (
            gateway.sockets.take(SUBSCRIBER_BYTES)?,
            GaugeGuard::new(&gateway.metrics.relays),
        );
        let link = if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let io = hyper::upgrade::on(response).await.map_err(|_| broken())?;
            let config = WebSocketConfig::default()
                .read_buffer_size(READ_BYTES)
                .max_write_buffer_size(REQUEST_BYTES_MAX)
                .max_frame_size(Some(MESSAGE_BYTES_MAX))
                .max_message_size(Some(MESSAGE_BYTES_MAX));
            let socket =
                WebSocketStream::from_raw_socket(TokioIo::new(io), Role::Client, Some(config));
            Link::Socket(Box::new(socket.await))
        } else {
            Link::Lines {
                body: response.into_body().into_data_stream(),
                line: BytesMut::new(),
                unread: Bytes::new(),
            }
        };
        let received_at = Instant::now();
        Ok((
            database,
            Self {
                link,
                received_at,
                ends_if_stale: false,
                _counted,
            },
        ))
    }

    /// Queues messages that the leader applies as one batch. [`Self::next`] sends them, and reports a failure.
    pub(super) fn send(&mut self, messages: &[ClientMessage]) {
        let mut bytes = serde_json::to_vec(messages).expect("messages are plain data");
        append_crc(&mut bytes, 0);
        if let Link::Socket(socket) = &mut self.link
            && socket.start_send_unpin(Frame::binary(bytes)).is_err()
        {
            self.link = Link::Broken;
        }
    }

    /// Returns the next message, or `None` if it is not for the subscriber. It is cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Message>, Failure> {
        let silent =
            |_| Failure::unavailable(format!("the leader was silent for {IDLE_TIMEOUT:?}"));
        loop {
            let read = timeout_at(self.received_at + IDLE_TIMEOUT, self.link.read());
            let sealed = read.await.map_err(silent)??;
            self.received_at = Instant::now();
            if let Some(sealed) = sealed {
                return parse(strip_crc(sealed)?, &mut self.ends_if_stale);
            }
        }
    }
}

impl Link {
    /// Reads once, and returns a message if one is now complete.
    async fn read(&mut self) -> Result<Option<Bytes>, Failure> {
        match self {
            Self::Lines { body, line, unread } => {
                if unread.is_empty() {
                    *unread = body.next().await.and_then(Result::ok).ok_or_else(broken)?;
                }
                let end = unread.iter().position(|byte| *byte == b'\n');
                line.extend_from_slice(&unread[..end.unwrap_or(unread.len())]);
                *unread = end.map_or_else(Bytes::new, |end| unread.slice(end + 1..));
                if line.len() > MESSAGE_BYTES_MAX {
                    let text = format!(
                        "a change exceeds the {MESSAGE_BYTES_MAX} bytes that a node relays: ask the leader"
                    );
                    return Err(Failure::too_large(text));
                }
                Ok(end.map(|_| std::mem::take(line).freeze()))
            }
            Self::Socket(socket) => {
                let frame = poll_fn(|cx| match socket.poll_flush_unpin(cx) {
                    Poll::Ready(Err(_)) => Poll::Ready(None),
                    Poll::Ready(Ok(())) | Poll::Pending => socket.poll_next_unpin(cx),
                });
                match frame.await {
                    Some(Ok(Frame::Binary(sealed))) => Ok(Some(sealed)),
                    Some(_) | None => Err(broken()),
                }
            }
            Self::Broken => Err(broken()),
        }
    }
}

/// Reads as much of a message as the subscriber needs to resume after it.
pub(super) fn parse(json: Bytes, ends_if_stale: &mut bool) -> Result<Option<Message>, Failure> {
    #[derive(Deserialize)]
    struct Outline {
        r#type: String,
        id: Option<u64>,
        cursor: Option<Cursor>,
        bookmark: Option<Cursor>,
        stale: Option<IgnoredAny>,
        #[serde(default)]
        message: String,
        #[serde(default)]
        answers: Vec<Answer>,
    }
    #[derive(Deserialize)]
    struct Answer {
        id: u64,
        etag: ETag,
    }

    if json.is_empty() {
        return Ok(None);
    }
    let unreadable =
        |error| Failure::unavailable(format!("a message of the leader cannot be read: {error}"));
    let outline: Outline = serde_json::from_slice(&json).map_err(unreadable)?;
    let cursor = || outline.cursor.or(outline.bookmark).ok_or_else(broken);
    let is_lost = *ends_if_stale;
    *ends_if_stale |= outline.stale.is_none();
    Ok(Some(match outline.r#type.as_str() {
        "changes" | "state" => Message::Data {
            cursor: cursor()?,
            etags: outline.answers.iter().map(|it| (it.id, it.etag)).collect(),
            json,
        },
        "end" => Message::End(cursor()?),
        "stale" if is_lost => return Err(Failure::unavailable(outline.message)),
        "stale" => Message::Stale(outline.message),
        "error" => {
            let error: StreamError = serde_json::from_slice(&json).map_err(unreadable)?;
            let Some(id) = outline.id else {
                return Err(error.into());
            };
            Message::Error(Some(id), error.into())
        }
        _ => return Ok(None),
    }))
}

/// Appends the CRC of the message that begins at `start`.
pub(super) fn append_crc(bytes: &mut Vec<u8>, start: usize) {
    let crc = crc_text(&bytes[start..]);
    bytes.extend_from_slice(crc.as_bytes());
}

/// Checks and removes the CRC.
pub(super) fn strip_crc(mut bytes: Bytes) -> Result<Bytes, Failure> {
    let crc = bytes.split_off(bytes.len().saturating_sub(CRC_DIGITS));
    if crc != crc_text(&bytes) {
        return Err(Failure::unavailable(
            "a message was damaged on its way from node to node",
        ));
    }
    Ok(bytes)
}

fn crc_text(bytes: &[u8]) -> String {
    format!("{:08x}", body_crc([bytes]))
}
