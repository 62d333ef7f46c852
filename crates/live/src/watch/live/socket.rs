//! Serves a subscriber's WebSocket, which carries live queries (*watches*) and change streams.
//!
//! One task alternates between reading and sending. It has no queue: while a slow client blocks a send, no updates are fetched.
//!
//! A node has many idle sockets, so the task must stay small. It boxes rarely used state, and drops the upgrade request's headers,
//! which would keep the HTTP read buffer alive.

pub(super) mod user;

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::{Map, Value};
use tidemark_apps::App;
use tidemark_gateway::access::Credential;
use tidemark_gateway::http::admission::memory_failure;
use tidemark_gateway::http::paths::parse_fields;
use tidemark_gateway::http::web_socket::{HELLO_TIMEOUT, Socket, Upgrade, close};
use tidemark_protocol::Failure;
use tidemark_protocol::d1::malformed;
use tidemark_protocol::integers;
use tidemark_protocol::live::{ClientMessage, MESSAGE_BYTES_MAX, WatchMessage};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data};
use tokio_tungstenite::tungstenite::{Error as SocketError, Message as Frame};

use super::value_form;
use super::watches::{WATCHES_MAX, Watches};
use super::wire::{accept, send};
use crate::watch::changes::Consumer;
use crate::watch::message::{Message, Messages};
use crate::watch::relay::{KEEPALIVE_INTERVAL, REQUEST_BYTES_MAX, append_crc, strip_crc};

/// The maximum number of change streams per socket.
const STREAMS_MAX: usize = 16;

struct Connection {
    watches: Box<Watches>,
    /// The change streams by id, polled round-robin: the last to send is at the back.
    streams: VecDeque<(u64, Messages)>,
    /// The default credential for messages that have no token. It may be an invalid one.
    credential: Credential,
    /// Whether the first message has arrived. No update is sent earlier, as a relaying node sends all its watches in it.
    has_begun: bool,
    /// The socket is for an end user of this app, and takes only the messages of [`user`].
    app: Option<Arc<App>>,
}

enum Outgoing {
    OfWatches(Message),
    Json(Bytes),
}

/// Upgrades the connection to a WebSocket. `credential` is the upgrade request's, and `greeting` is sent first.
pub(super) fn upgrade(
    upgrade: Upgrade,
    watches: Box<Watches>,
    credential: Credential,
    app: Option<Arc<App>>,
    greeting: Option<Bytes>,
) -> Response {
    let serves_relay = watches.search.serves_relay;
    let bytes_max = if serves_relay {
        REQUEST_BYTES_MAX
    } else {
        MESSAGE_BYTES_MAX
    };
    let mut connection = Box::new(Connection {
        watches,
        streams: VecDeque::new(),
        credential,
        has_begun: false,
        app,
    });
    let (response, socket) = accept(upgrade, bytes_max);
    tokio::spawn(async move {
        if let Some(mut socket) = socket.await
            && let Err(failure) = connection.serve(&mut socket, greeting).await
        {
            Box::pin(connection.end(&mut socket, failure)).await;
        }
    });
    response
}

impl Connection {
    /// Runs until the client disconnects, or returns a failure that must be sent to it.
    async fn serve(&mut self, socket: &mut Socket, greeting: Option<Bytes>) -> Result<(), Failure> {
        if let Some(json) = greeting {
            let (kind, message) = self.encode(json);
            let backlog = &self.watches.search.gateway.backlog;
            if send(socket, backlog, kind, message).await.is_err() {
                return Ok(());
            }
        }
        let serves_relay = self.watches.search.serves_relay;
        let closing = self.watches.search.gateway.sockets.closing.clone();
        let mut due = None;
        while socket.shrink().await.is_some() {
            due = self
                .timer()
                .map(|wait| due.unwrap_or_else(|| Instant::now() + wait));
            let timer = async {
                match due {
                    Some(due) => Box::pin(closing.run_until_cancelled(sleep_until(due))).await,
                    None => pending().await,
                }
            };
            let time_left = self.time_left_of_user();
            let expiry = async {
                match time_left {
                    Some(time) => Box::pin(closing.run_until_cancelled(sleep(time))).await,
                    None => pending().await,
                }
            };
            let outgoing = async {
                tokio::select! {
                    message = self.watches.next() => message.map(Outgoing::OfWatches),
                    json = poll_fn(|cx| poll_streams(&mut self.streams, cx)) => Ok(Outgoing::Json(json)),
                }
            };
            // Prefer reading to sending, so that watches sent together are all read before the first is answered.
            let replies = tokio::select! {
                biased;
                elapsed = timer => match elapsed {
                    None => return Ok(()),
                    Some(()) if serves_relay && self.has_begun => {
                        due = None;
                        vec![Outgoing::Json(Bytes::new())]
                    }
                    Some(()) => {
                        let reason = format!("the socket had no hello or no token for {HELLO_TIMEOUT:?}");
                        let _ = socket.send(close(CloseCode::Policy, &reason)).await;
                        return Ok(());
                    }
                },
                elapsed = expiry => {
                    elapsed.ok_or_else(|| Failure::unavailable("this node is stopping: resume at another"))?;
                    Vec::new()
                }
                frame = socket.next() => match frame {
                    Some(Ok(Frame::Close(_))) | None => {
                        // Flush the close reply that the library has queued.
                        let _ = socket.flush().await;
                        return Ok(());
                    }
                    Some(Ok(frame)) => {
                        let replies = match self.app.clone() {
                            Some(app) => Box::pin(self.receive_from_user(&app, frame)).await?,
                            None => self.receive(frame)?,
                        };
                        replies.into_iter().map(Outgoing::OfWatches).collect()
                    }
                    // Between nodes an unreadable frame means corruption. The other node will reconnect.
                    Some(Err(_)) if serves_relay => return Ok(()),
                    Some(Err(error)) => return Err(unreadable(&error)),
                },
                reply = outgoing, if self.has_begun => vec![reply?],
            };
            self.check_user()?;
            for reply in replies {
                let json = match reply {
                    Outgoing::OfWatches(message) => self.for_client(message).into_json(),
                    Outgoing::Json(json) => json,
                };
                let (kind, message) = self.encode(json);
                let backlog = &self.watches.search.gateway.backlog;
                if send(socket, backlog, kind, message).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Releases all sources, and tells the client why the socket ends.
    async fn end(self: Box<Self>, socket: &mut Socket, failure: Failure) {
        let failure = self.failure_for_client(failure);
        let code = if failure.kind.retryable() {
            CloseCode::Again
        } else {
            CloseCode::Policy
        };
        let close = close(code, &failure.message);
        let (kind, error) = self.encode(Message::from(failure).into_json());
        let backlog = self.watches.search.gateway.backlog.clone();
        drop(self);
        if send(socket, &backlog, kind, error).await.is_ok() {
            // Ignore a failed send: the client is gone.
            let _ = socket.send(close).await;
        }
    }

    /// Returns the keepalive interval for a node, or the `hello` timeout for an unauthenticated client. Otherwise `None`.
    fn timer(&self) -> Option<Duration> {
        match self.watches.search.serves_relay {
            true => Some(KEEPALIVE_INTERVAL),
            false => (!self.watches.is_admitted()).then_some(HELLO_TIMEOUT),
        }
    }

    fn encode(&self, json: Bytes) -> (Data, Bytes) {
        if self.watches.search.serves_relay {
            let mut bytes = Vec::from(json);
            append_crc(&mut bytes, 0);
            return (Data::Binary, bytes.into());
        }
        (Data::Text, json)
    }

    /// Handles a frame. Returns a pong for a ping, and an error message for each watch or stream that it refuses.
    fn receive(&mut self, frame: Frame) -> Result<Vec<Message>, Failure> {
        let mut replies = Vec::new();
        for message in self.decode(
            frame,
            |text| integers::from_slice(text.as_bytes()),
            &mut replies,
        )? {
            replies.extend(self.apply(message)?);
        }
        Ok(replies)
    }

    /// Returns the messages in a frame. `parse` parses a client's message; nodes use another format.
    fn decode(
        &mut self,
        frame: Frame,
        parse: fn(&str) -> serde_json::Result<ClientMessage>,
        replies: &mut Vec<Message>,
    ) -> Result<Vec<ClientMessage>, Failure> {
        let messages = match frame {
            frame if self.watches.search.serves_relay => {
                self.has_begun = true;
                serde_json::from_slice(&strip_crc(frame.into_data())?)
                    .map_err(|error| malformed(&error))?
            }
            Frame::Text(text) => match parse(&text) {
                Ok(message) => vec![message],
                Err(error) => {
                    replies.push(self.answer_other(&text, &error)?);
                    Vec::new()
                }
            },
            Frame::Binary(_) => return Err(malformed(&"this socket takes only text")),
            Frame::Ping(_) | Frame::Pong(_) | Frame::Close(_) | Frame::Frame(_) => Vec::new(),
        };
        // Limit the batch: any client can imitate a node, and each message may cost a signature check.
        if messages.len() > WATCHES_MAX + 1 {
            return Err(malformed(
                &"a node hands over the watches of one socket at most",
            ));
        }
        Ok(messages)
    }

    /// Answers a ping, or refuses a message that cannot be parsed. If that has an id, the other watches continue.
    fn answer_other(&mut self, text: &str, error: &serde_json::Error) -> Result<Message, Failure> {
        #[derive(Deserialize)]
        struct Head {
            id: u64,
            r#type: String,
        }

        let head: Head = serde_json::from_str(text).map_err(|_| malformed(error))?;
        if head.r#type == "ping" {
            return Ok(Message::Pong(head.id));
        }
        self.unwatch(head.id);
        // Parse again as a watch, since serde's error for a tagged enum does not name the invalid field.
        let watch = parse_fields::<WatchMessage>(&mut serde_json::Deserializer::from_str(text));
        let named = watch
            .err()
            .filter(|_| head.r#type == "watch" && self.app.is_none());
        Ok(Message::Error(
            Some(head.id),
            named.unwrap_or_else(|| malformed(error)),
        ))
    }

    fn apply(&mut self, message: ClientMessage) -> Result<Option<Message>, Failure> {
        if !self.has_begun && !matches!(message, ClientMessage::Hello { .. }) {
            self.hello(None, None)?;
        }
        let (id, begun) = match message {
            ClientMessage::Hello { token, values } => {
                return self
                    .hello(token.as_deref(), values.as_deref())
                    .map(|()| None);
            }
            ClientMessage::Reach { bookmark } => {
                return self.watches.reach(bookmark).map(|()| None);
            }
            ClientMessage::Token { id: None, token } => {
                self.credential = self.credential_of(Some(&token));
                return self.watches.renew_own(&self.credential).map(|()| None);
            }
            ClientMessage::Token {
                id: Some(id),
                token,
            } => (
                id,
                self.watches.renew(id, &self.credential_of(Some(&token))),
            ),
            ClientMessage::Unwatch { id } => {
                self.unwatch(id);
                return Ok(None);
            }
            ClientMessage::Watch(watch) => {
                self.unwatch(watch.id);
                let credential = self.credential_of(watch.token.as_deref());
                (watch.id, self.watches.watch(watch, credential))
            }
            ClientMessage::Changes { id, parameters } => {
                self.unwatch(id);
                (id, self.changes(id, parameters))
            }
        };
        Ok(begun.err().map(|failure| Message::Error(Some(id), failure)))
    }

    fn hello(&mut self, token: Option<&str>, values: Option<&str>) -> Result<(), Failure> {
        if std::mem::replace(&mut self.has_begun, true) {
            return Err(malformed(&"hello must be the first message"));
        }
        if let Some(values) = values {
            self.watches.form = value_form(values)?;
        }
        self.credential = self.credential_of(token);
        let has_token = token.is_some() || self.credential.token().is_some();
        // If the socket has no token and the node requires one, each watch must bring its own.
        if has_token
            || self
                .watches
                .search
                .gateway
                .recheck(&mut self.credential)
                .is_ok()
        {
            self.watches.admit(self.credential.clone())?;
        }
        Ok(())
    }

    fn credential_of(&self, token: Option<&str>) -> Credential {
        let Some(token) = token else {
            return self.credential.clone();
        };
        // Empty headers suffice, since the upgrade has already checked the page's origin.
        let (head, ()) = Request::new(()).into_parts();
        self.watches.search.gateway.credential_of(&head, token)
    }

    fn changes(&mut self, id: u64, parameters: Map<String, Value>) -> Result<(), Failure> {
        if self.streams.len() >= STREAMS_MAX {
            let text = format!("a socket may have {STREAMS_MAX} streams of changes: open another");
            return Err(Failure::too_large(text));
        }
        let request = parse_fields(parameters)?;
        let search = &self.watches.search;
        let consumer = Consumer::new(
            &search.gateway,
            search.database(),
            request,
            self.credential.clone(),
        )?;
        self.streams.push_back((id, consumer.into_messages()));
        Ok(())
    }

    fn unwatch(&mut self, id: u64) {
        self.watches.unwatch(id);
        self.streams.retain(|(stream, _)| *stream != id);
    }
}

/// Returns the next message of any stream, with the stream's id in it.
fn poll_streams(streams: &mut VecDeque<(u64, Messages)>, cx: &mut Context<'_>) -> Poll<Bytes> {
    for _ in 0..streams.len() {
        let (id, polled) = (streams[0].0, streams[0].1.poll_next_unpin(cx));
        streams.rotate_left(1);
        if let Poll::Ready(Some(message)) = polled {
            if message.is_last() {
                streams.pop_back();
            }
            let head = format!(r#"{{"id":{id},"#);
            return Poll::Ready([head.as_bytes(), &message.into_json()[1..]].concat().into());
        }
    }
    Poll::Pending
}

fn unreadable(error: &SocketError) -> Failure {
    if let SocketError::Capacity(_) = error {
        let text = format!("the message exceeds the limit of {MESSAGE_BYTES_MAX} bytes");
        return Failure::too_large(text);
    }
    memory_failure(error).unwrap_or_else(|| malformed(error))
}
