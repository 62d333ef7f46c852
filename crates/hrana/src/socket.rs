//! Hrana over a WebSocket: versions 1 to 3, as JSON.
//!
//! Each request is a [`Job`](super::job::Job), as over HTTP: its token is checked, it counts against the limits, and it may be
//! forwarded. One socket carries several *streams* (logical SQL connections), which the client identifies by number. They share the
//! stored SQL texts.
//!
//! The requests of one stream run in order, and those of different streams concurrently. A client whose `hello` was accepted is never
//! cut off for being idle, since some clients do not reconnect; the node pings it. Any other socket is closed after [`HELLO_TIMEOUT`],
//! so that unauthenticated clients cannot occupy the node's connections.

mod connection;
mod exchange;

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tidemark_gateway::http::admission::memory_failure;
use tidemark_gateway::http::sockets::LIBSQL_BYTES;
use tidemark_gateway::http::web_socket::{
    HELLO_TIMEOUT, Refused, SEND_TIMEOUT, Socket, Upgrade, close, fragment,
};
use tidemark_gateway::http::{envelope, header};
use tidemark_host::eager::eager;
use tidemark_protocol::headers;
use tokio::time::{Instant, interval, sleep_until, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::error::{CapacityError, Error as SocketError};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data};

use self::connection::{Connection, Violation};
use self::exchange::Client;
use crate::api::HranaGateway;

/// The subprotocols, in order of preference.
const PROTOCOLS: [&str; 3] = ["hrana3", "hrana2", "hrana1"];
/// Pings keep the connection open through firewalls.
const PING_EVERY: Duration = Duration::from_secs(20);
/// The size of the read buffer, which the WebSocket library zeroes before each read.
const READ_BYTES: usize = 4096;
/// Responses larger than this are sent in fragments.
const FRAGMENT_BYTES: usize = 64 << 10;

/// Upgrades the connection to a WebSocket for the database `name`. `head` is the head of the upgrade request.
pub(super) fn upgrade(
    gateway: Arc<HranaGateway>,
    name: String,
    head: Parts,
    upgrade: Upgrade,
) -> Response {
    let offered = || header::list(&head.headers, SEC_WEBSOCKET_PROTOCOL);
    let mut known = PROTOCOLS.into_iter();
    let protocol = known.find(|known| offered().any(|it| it == *known));
    if protocol.is_none() && header::text(&head.headers, SEC_WEBSOCKET_PROTOCOL).is_some() {
        let text = format!(
            "none of the subprotocols is spoken here: {}",
            PROTOCOLS.join(", ")
        );
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    let permit = match gateway.sockets.take(LIBSQL_BYTES) {
        Ok(permit) => permit,
        Err(failure) => {
            return ([(CONNECTION, "close")], envelope::failure(&failure)).into_response();
        }
    };
    let (mut response, io) = upgrade.accept();
    let headers = protocol.map(|it| (SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(it)));
    response.headers_mut().extend(headers);
    tokio::spawn(async move {
        let Some(io) = io.await else { return };
        let (admission, head) = (&gateway.admission, request_head(head));
        let bytes_max = admission.limits().body_bytes_max;
        let config = WebSocketConfig::default()
            .max_message_size(Some(bytes_max))
            .max_frame_size(Some(bytes_max))
            .read_buffer_size(READ_BYTES);
        let socket = Box::pin(Socket::new(io, config, Some(admission.message_bytes())));
        let mut socket = Box::new(socket.await);
        eager(async move {
            let mut connection = Connection::new(Client {
                gateway,
                name,
                head,
            });
            serve(&mut socket, &mut connection).await;
            drop(socket);
            connection.end().await;
        })
        .await;
    });
    response.extensions_mut().insert(permit);
    response
}

/// Turns the head of the upgrade into the head of each request.
fn request_head(mut head: Parts) -> Parts {
    head.method = Method::POST;
    for name in [
        AUTHORIZATION,
        CONTENT_LENGTH,
        SEC_WEBSOCKET_EXTENSIONS,
        SEC_WEBSOCKET_KEY,
        SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION,
    ] {
        head.headers.remove(name);
    }
    // Drop the request id, or all writes on the socket would share it and be deduplicated as retries of the first.
    head.headers.remove(headers::REQUEST_ID);
    head.headers.remove(headers::RETRY);
    head.extensions.clear();
    head
}

/// Reads and answers messages until the client disconnects or violates the protocol.
async fn serve(socket: &mut Socket, connection: &mut Connection) {
    let mut pings = interval(PING_EVERY);
    let mut hello_due = std::pin::pin!(sleep_until(Instant::now() + HELLO_TIMEOUT));
    while socket.shrink().await.is_some() {
        let (has_room, was_admitted) = (connection.has_room(), connection.was_admitted);
        socket.get_mut().takes_large_messages = was_admitted;
        let outgoing = tokio::select! {
            biased;
            () = &mut hello_due, if !was_admitted => {
                close(CloseCode::Policy, &format!("no hello was accepted within {HELLO_TIMEOUT:?}"))
            }
            Some((answer, _counted)) = connection.next_answer() => match send_text(socket, answer).await {
                Some(()) => continue,
                None => return,
            },
            message = socket.next(), if has_room => match message {
                Some(Ok(Message::Text(text))) => match connection.receive(&text).await {
                    Ok(()) => continue,
                    Err(Violation(code, reason)) => close(code.into(), &reason),
                },
                Some(Ok(Message::Binary(_))) => {
                    close(CloseCode::Unsupported, "this protocol has text alone")
                }
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => continue,
                Some(Ok(Message::Close(_))) => {
                    // Flush the close reply that the library has queued. A failure only means that the client is gone.
                    let _ = timeout(SEND_TIMEOUT, socket.flush()).await;
                    return;
                }
                Some(Err(error)) => match close_frame_for(&error) {
                    Some(close) => close,
                    None => return,
                },
                None => return,
            },
            _ = pings.tick() => Message::Ping(Vec::new().into()),
        };
        let is_last = matches!(outgoing, Message::Close(_));
        if send(socket, outgoing).await.is_none() || is_last {
            return;
        }
    }
}

async fn send_text(socket: &mut Socket, mut text: Bytes) -> Option<()> {
    let mut kind = Data::Text;
    while text.len() > FRAGMENT_BYTES {
        send(socket, fragment(text.split_to(FRAGMENT_BYTES), kind, false)).await?;
        kind = Data::Continue;
    }
    send(socket, fragment(text, kind, true)).await
}

/// Sends a frame. Returns `None` on an error or timeout, after which the socket must be dropped.
async fn send(socket: &mut Socket, frame: Message) -> Option<()> {
    match socket.get_ref().has_large_message() {
        true => Box::pin(timeout(SEND_TIMEOUT, socket.send(frame)))
            .await
            .ok()?
            .ok(),
        false => socket.send(frame).await.ok(),
    }
}

/// Returns the frame that tells the client why its message could not be read. `None`: the connection is broken.
fn close_frame_for(error: &SocketError) -> Option<Message> {
    if let SocketError::Capacity(CapacityError::MessageTooLong { max_size, .. }) = error {
        let reason = format!(
            "the message exceeds the limit of {max_size} bytes: send less at a time, or raise --body-size"
        );
        Some(close(CloseCode::Size, &reason))
    } else if matches!(error, SocketError::Utf8(_)) {
        Some(close(CloseCode::Invalid, "the message is not UTF-8"))
    } else if matches!(error, SocketError::Protocol(_)) {
        Some(close(CloseCode::Protocol, &error.to_string()))
    } else if let Some(failure) = memory_failure(error) {
        Some(close(CloseCode::Again, &failure.message))
    } else if let SocketError::Io(error) = error {
        let ours = error.get_ref()?.downcast_ref::<Refused>()?;
        Some(close(CloseCode::Policy, &ours.to_string()))
    } else {
        None
    }
}
