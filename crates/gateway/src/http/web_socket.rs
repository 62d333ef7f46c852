//! Upgrades a client's request to a WebSocket, using tungstenite directly.
//!
//! tungstenite's buffers grow to the largest frame and never shrink. Keeping them small requires sending fragments and accessing the
//! underlying connection, and axum's WebSocket type allows neither.

mod metered;
mod socket;

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};

pub use self::metered::{Metered, Refused};
pub use self::socket::{SEND_TIMEOUT, Socket};

/// How long a socket stays open without an accepted `hello`.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(75);
/// The maximum length of the reason in a close frame.
const REASON_BYTES_MAX: usize = 123;

pub type Io = TokioIo<Upgraded>;

/// A valid request for a WebSocket.
pub struct Upgrade {
    connection: Option<OnUpgrade>,
    accept_key: String,
}

impl Upgrade {
    pub async fn of(head: &mut Parts) -> Result<Self, WebSocketUpgradeRejection> {
        let connection = head.extensions.get::<OnUpgrade>().cloned();
        // axum checks the method, the headers and the connection.
        let _ = WebSocketUpgrade::from_request_parts(head, &()).await?;
        let key = head.headers.get(SEC_WEBSOCKET_KEY);
        Ok(Self {
            connection,
            accept_key: derive_accept_key(key.map_or(&[], |key| key.as_bytes())),
        })
    }

    /// Returns the upgrade response, and a future of the upgraded connection.
    pub fn accept(self) -> (Response, impl Future<Output = Option<Io>>) {
        let headers = [
            (CONNECTION, "upgrade"),
            (UPGRADE, "websocket"),
            (SEC_WEBSOCKET_ACCEPT, &self.accept_key),
        ];
        let response = (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
        let io = async move { self.connection?.await.ok().map(TokioIo::new) };
        (response, io)
    }
}

/// Makes one frame of a message. All but the first are of the kind [`Data::Continue`].
pub fn fragment(bytes: Bytes, kind: Data, is_last: bool) -> Message {
    Message::Frame(Frame::message(bytes, OpCode::Data(kind), is_last))
}

pub fn close(code: CloseCode, reason: &str) -> Message {
    let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
    Message::Close(Some(CloseFrame { code, reason }))
}
