//! Hrana over a WebSocket: versions 1 to 3, as JSON.
//!
//! Each request is a [`Job`](super::job::Job), as over HTTP: its token is checked, it counts against the limits, and it
//! may be forwarded. On a socket, streams have numbers instead of batons, and stored texts belong to the connection.
//!
//! The requests of one stream run in order, and those of different streams concurrently. A client whose `hello` was
//! accepted is never cut off for being idle, since some clients do not reconnect; the node pings it. Any other socket
//! is closed after [`HELLO_WAIT`], so that strangers cannot occupy the node's connections.

mod connection;
mod exchange;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::SinkExt;
use tidemark_host::eager::eager;
use tidemark_protocol::headers;
use tokio::time::{Instant, interval, sleep_until};
use tokio_tungstenite::tungstenite::error::{CapacityError, Error as SocketError};

use self::connection::{Connection, Violation};
use self::exchange::Client;
use crate::gateway::Gateway;
use crate::http::{envelope, header};

/// The subprotocols, in order of preference.
const PROTOCOLS: [&str; 3] = ["hrana3", "hrana2", "hrana1"];
/// Pings keep the connection open through firewalls.
const PING_EVERY: Duration = Duration::from_secs(20);
/// How long a socket stays open without an accepted `hello`.
pub(crate) const HELLO_WAIT: Duration = Duration::from_secs(75);
/// Bytes read at a time. The library clears as many before each read.
const READ_BYTES: usize = 4096;
/// Longest reason that a frame can close a socket with.
pub(crate) const REASON_BYTES_MAX: usize = 123;

/// Takes the connection over. `name` is that of the database, `head` the head of its request.
pub(super) fn upgrade(
    gateway: Arc<Gateway>,
    name: String,
    head: Parts,
    upgrade: WebSocketUpgrade,
) -> Response {
    let offered = header::text(&head.headers, SEC_WEBSOCKET_PROTOCOL);
    let is_known = offered.is_none_or(|offered| {
        let mut offered = offered.split(',');
        offered.any(|offered| PROTOCOLS.contains(&offered.trim()))
    });
    if !is_known {
        let text = format!(
            "none of the subprotocols is spoken here: {}",
            PROTOCOLS.join(", ")
        );
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    let permit = match gateway.sockets.take() {
        Ok(permit) => permit,
        Err(failure) => {
            return ([(CONNECTION, "close")], envelope::failure(&failure)).into_response();
        }
    };
    let bytes_max = gateway.admission.limits().body_bytes_max;
    let mut response = upgrade
        .protocols(PROTOCOLS)
        .max_message_size(bytes_max)
        .max_frame_size(bytes_max)
        .read_buffer_size(READ_BYTES)
        .on_upgrade(move |socket| {
            eager(async move {
                let head = template(head);
                let mut connection = Connection::new(Client {
                    gateway,
                    name,
                    head,
                });
                serve(socket, &mut connection).await;
                connection.end().await;
            })
        });
    response.extensions_mut().insert(permit);
    response
}

/// Turns the head of the upgrade into the head of each request.
fn template(mut head: Parts) -> Parts {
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
    // All writes of the connection would share this id, and all but the first would count as retries.
    head.headers.remove(headers::REQUEST_ID);
    head.extensions.clear();
    head
}

/// Reads and answers messages until the client goes or breaks the protocol.
async fn serve(mut socket: WebSocket, connection: &mut Connection) {
    let mut pings = interval(PING_EVERY);
    let mut hello_due = std::pin::pin!(sleep_until(Instant::now() + HELLO_WAIT));
    loop {
        let (has_room, was_admitted) = (connection.has_room(), connection.was_admitted);
        let outgoing = tokio::select! {
            biased;
            () = &mut hello_due, if !was_admitted => {
                close(close_code::POLICY, &format!("no hello was accepted within {HELLO_WAIT:?}"))
            }
            Some(answer) = connection.next_answer() => Message::text(answer),
            message = socket.recv(), if has_room => match message {
                Some(Ok(Message::Text(text))) => match connection.receive(&text).await {
                    Ok(()) => continue,
                    Err(Violation(code, reason)) => close(code, &reason),
                },
                Some(Ok(Message::Binary(_))) => {
                    close(close_code::UNSUPPORTED, "this protocol has text alone")
                }
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(Message::Close(_))) => {
                    // The library has queued the answer to it. A client that is gone needs none.
                    let _ = socket.flush().await;
                    return;
                }
                Some(Err(error)) => match explain(error) {
                    Some(close) => close,
                    None => return,
                },
                None => return,
            },
            _ = pings.tick() => Message::Ping(Vec::new().into()),
        };
        let is_last = matches!(outgoing, Message::Close(_));
        if socket.send(outgoing).await.is_err() || is_last {
            return;
        }
    }
}

/// Returns the frame that tells the client why its message could not be read. `None`: the connection is broken.
fn explain(error: axum::Error) -> Option<Message> {
    let error = *error.into_inner().downcast::<SocketError>().ok()?;
    if let SocketError::Capacity(CapacityError::MessageTooLong { max_size, .. }) = error {
        let reason = format!(
            "the message exceeds the limit of {max_size} bytes: send less at a time, or raise --body-size"
        );
        Some(close(close_code::SIZE, &reason))
    } else if matches!(error, SocketError::Utf8(_)) {
        Some(close(close_code::INVALID, "the message is not UTF-8"))
    } else if matches!(error, SocketError::Protocol(_)) {
        Some(close(close_code::PROTOCOL, &error.to_string()))
    } else {
        None
    }
}

fn close(code: u16, reason: &str) -> Message {
    let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
    Message::Close(Some(CloseFrame { code, reason }))
}
