//! Opens the WebSocket of a subscriber, and sends large messages in fragments.

use axum::BoxError;
use axum::response::Response;
use bytes::Bytes;
use futures_util::SinkExt;
use tidemark_gateway::http::web_socket::{Socket, Upgrade, fragment};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;

use crate::watch::backlog::{Backlog, PIECE_BYTES};

/// Bytes read at a time. Each socket keeps a buffer of this size.
const READ_BYTES: usize = 1024;

/// Returns the upgrade response, and a future of the socket, which accepts messages up to `bytes_max`.
pub(super) fn accept(
    upgrade: Upgrade,
    bytes_max: usize,
) -> (Response, impl Future<Output = Option<Box<Socket>>>) {
    let config = WebSocketConfig::default()
        .max_message_size(Some(bytes_max))
        .max_frame_size(Some(bytes_max))
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(PIECE_BYTES)
        // This bounds the pongs for a client that reads nothing.
        .max_write_buffer_size(4 * PIECE_BYTES);
    let (response, io) = upgrade.accept();
    let socket = Box::pin(async move {
        let socket = Socket::new(io.await?, config, None);
        Some(Box::new(socket.await))
    });
    (response, socket)
}

/// Sends one message. After a failure the socket must be dropped.
pub(super) async fn send(
    socket: &mut Socket,
    backlog: &Backlog,
    mut kind: Data,
    message: Bytes,
) -> Result<(), BoxError> {
    if message.len() <= PIECE_BYTES {
        return Ok(socket.send(fragment(message, kind, true)).await?);
    }
    let mut pieces = backlog.keep(message);
    while !pieces.is_empty() {
        let piece = pieces.take()?;
        socket
            .send(fragment(piece, kind, pieces.is_empty()))
            .await?;
        kind = Data::Continue;
    }
    Ok(())
}
