//! Opens the WebSocket of a subscriber, and sends large messages in fragments.
//!
//! The library's buffers keep the size of the largest frame, at both ends. axum's own socket cannot send fragments.

use axum::BoxError;
use axum::extract::FromRequestParts;
use axum::extract::ws::WebSocketUpgrade;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::SinkExt;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use crate::hrana::socket::REASON_BYTES_MAX;
use crate::watch::backlog::{Backlog, PIECE_BYTES};

/// Bytes read at a time. Each socket keeps a buffer of this size.
const READ_BYTES: usize = 1024;

pub(super) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// A valid request for a WebSocket.
pub(super) struct Upgrade {
    connection: OnUpgrade,
    accept_key: String,
}

impl Upgrade {
    pub(super) async fn of(head: &mut Parts) -> Option<Self> {
        let connection = head.extensions.get::<OnUpgrade>()?.clone();
        // axum checks the method and the headers.
        let _ = WebSocketUpgrade::from_request_parts(head, &()).await.ok()?;
        let accept_key = derive_accept_key(head.headers.get(SEC_WEBSOCKET_KEY)?.as_bytes());
        Some(Self {
            connection,
            accept_key,
        })
    }

    /// Returns the response, and the socket that follows it. That takes messages up to `bytes_max`.
    pub(super) fn accept(
        self,
        bytes_max: usize,
    ) -> (Response, impl Future<Output = Option<Box<Socket>>>) {
        let Self {
            connection,
            accept_key,
        } = self;
        let headers = [
            (CONNECTION, "upgrade"),
            (UPGRADE, "websocket"),
            (SEC_WEBSOCKET_ACCEPT, &accept_key),
        ];
        let config = WebSocketConfig::default()
            .max_message_size(Some(bytes_max))
            .max_frame_size(Some(bytes_max))
            .read_buffer_size(READ_BYTES)
            .write_buffer_size(PIECE_BYTES)
            // This bounds the pongs for a client that reads nothing.
            .max_write_buffer_size(4 * PIECE_BYTES);
        let socket = Box::pin(async move {
            let io = TokioIo::new(connection.await.ok()?);
            Some(Box::new(
                Socket::from_raw_socket(io, Role::Server, Some(config)).await,
            ))
        });
        (
            (StatusCode::SWITCHING_PROTOCOLS, headers).into_response(),
            socket,
        )
    }
}

/// Sends one message. After a failure the socket must be dropped.
pub(super) async fn send(
    socket: &mut Socket,
    backlog: &Backlog,
    mut kind: Data,
    message: Bytes,
) -> Result<(), BoxError> {
    let frame =
        |bytes, kind, is_last| Message::Frame(Frame::message(bytes, OpCode::Data(kind), is_last));
    if message.len() <= PIECE_BYTES {
        return Ok(socket.send(frame(message, kind, true)).await?);
    }
    let mut pieces = backlog.keep(message);
    while !pieces.is_empty() {
        let piece = pieces.take()?;
        socket.send(frame(piece, kind, pieces.is_empty())).await?;
        kind = Data::Continue;
    }
    Ok(())
}

pub(super) fn close(code: CloseCode, reason: &str) -> Message {
    let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
    Message::Close(Some(CloseFrame { code, reason }))
}
