//! Carries appends over a WebSocket: `GET /tidemark/v1/raft/append`, with the headers of any message between voters.
//!
//! Both sides send binary messages, encoded like the bodies of single requests. The n-th response belongs to the n-th
//! request. So any other kind of frame ends the connection: it may be a message whose kind was damaged.
//!
//! The leader opens a connection to a follower when it has something to send, keeps it, and opens another when it ends.
//! The follower closes it after a minute without a message, which costs the leader one handshake.
//!
//! If the handshake's response has [`DELTAS_HEADER`], transactions go as [deltas](crate::delta) against what this connection
//! has carried. The handshake's request has [`LATE_COMMITS_HEADER`].

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{self, WebSocket};
use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, stream};
use tidemark_host::eager::eager;
use tidemark_host::{Address, Connector, Io};
use tidemark_protocol::with_causes;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, Message};

use super::late_commit::LATE_COMMITS_HEADER;
use crate::delta::Encoder;
use crate::error::RpcError;
use crate::transport::IN_FLIGHT_COUNT_MAX;
use crate::{Channel, Consensus};

/// Largest response. All are a few dozen bytes.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 10;
/// The most bytes of responses in one read. tungstenite zeroes this many before each read.
const READ_BUFFER_BYTES: usize = 1 << 10;
/// The path of the WebSocket for appends.
pub(crate) const APPEND_PATH: &str = "/tidemark/v1/raft/append";
/// The header and value with which a follower advertises support for deltas.
pub(crate) const DELTAS_HEADER: (&str, &str) = ("tidemark-deltas", "1");
/// Time without a message after which a connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for sending a response.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Messages buffered in front of openraft, which itself queues up to 64. The leader limits their bytes.
const READ_AHEAD: usize = 4;

/// Opens a connection to the voter at this base URL. The caller applies the timeout.
pub(crate) async fn open(
    connector: &dyn Connector,
    base: &str,
    headers: HeaderMap,
    encoder: Encoder,
) -> Result<Channel, String> {
    let described = |error: &dyn std::error::Error| with_causes(error);
    // http becomes ws, https becomes wss.
    let rest = base
        .strip_prefix("http")
        .ok_or_else(|| format!("'{base}' is not an http URL"))?;
    let url = format!("ws{rest}{APPEND_PATH}");
    let mut request = url.into_client_request().map_err(|e| described(&e))?;
    let address = Address::of(request.uri()).map_err(|e| described(&e))?;
    request.headers_mut().extend(headers);
    let (name, value) = LATE_COMMITS_HEADER;
    request
        .headers_mut()
        .insert(name, HeaderValue::from_static(value));
    let stream = connector.connect(&address).await;
    let stream = stream.map_err(|e| described(&e))?;
    let limits = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(Some(ANSWER_BYTES_MAX))
        .max_frame_size(Some(ANSWER_BYTES_MAX));
    let shaken = tokio_tungstenite::client_async_with_config(request, stream, Some(limits)).await;
    let (socket, response) = shaken.map_err(|error| {
        if let tungstenite::Error::Http(refusal) = &error {
            let text = refusal.body().as_deref().unwrap_or_default();
            let text = String::from_utf8_lossy(text);
            return format!("it answered {}: {text}", refusal.status());
        }
        described(&error)
    })?;

    let (requests, outgoing) = mpsc::channel(IN_FLIGHT_COUNT_MAX);
    let (incoming, answers) = mpsc::channel(IN_FLIGHT_COUNT_MAX);
    let reads_deltas = response
        .headers()
        .get(DELTAS_HEADER.0)
        .is_some_and(|it| it == DELTAS_HEADER.1);
    let owned = reads_deltas.then(|| Arc::new(encoder.into()));
    let encoder = owned.as_ref().map(Arc::downgrade).unwrap_or_default();
    tokio::spawn(eager(async move {
        forward_messages(socket, outgoing, incoming).await;
        drop(owned);
    }));
    Ok(Channel {
        requests,
        answers,
        encoder,
    })
}

/// Forwards messages between the channels and the WebSocket, until the channel is dropped or the connection ends.
async fn forward_messages(
    socket: WebSocketStream<Box<dyn Io>>,
    mut outgoing: mpsc::Receiver<Bytes>,
    incoming: mpsc::Sender<Bytes>,
) {
    let (mut sink, mut source) = socket.split();
    let write = async {
        while let Some(message) = outgoing.recv().await {
            sink.send(Message::Binary(message)).await?;
        }
        sink.close().await
    };
    let read = async {
        while let Some(message) = source.next().await {
            match message? {
                Message::Binary(answer) => {
                    if incoming.send(answer).await.is_err() {
                        break;
                    }
                }
                Message::Close(_) => break,
                Message::Text(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {
                    tracing::warn!("a voter answered appends with a frame that is no answer");
                    break;
                }
            }
        }
        Ok::<_, tungstenite::Error>(())
    };
    let ended = tokio::select! {
        ended = write => ended,
        ended = read => ended,
        // The pipeline has dropped the channel, so the message being written need not arrive.
        () = incoming.closed() => Ok(()),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection for appends ended");
    }
}

/// Answers a leader's appends until it disconnects or an append fails.
pub(crate) async fn serve(consensus: Consensus, socket: WebSocket) {
    let (mut sink, mut source) = socket.split();
    let (requests, incoming) = mpsc::channel(READ_AHEAD);
    let incoming = stream::unfold(incoming, |mut incoming| async move {
        let message: Bytes = incoming.recv().await?;
        Some((message, incoming))
    });
    let mut answers = pin!(consensus.handle_appends(incoming));
    let read = async {
        loop {
            let message = match timeout(IDLE_TIMEOUT, source.next()).await {
                Ok(Some(Ok(message))) => message,
                Ok(Some(Err(_)) | None) | Err(_) => break,
            };
            match message {
                ws::Message::Binary(request) => {
                    if requests.send(request).await.is_err() {
                        break;
                    }
                }
                ws::Message::Close(_) => break,
                ws::Message::Text(_) | ws::Message::Ping(_) | ws::Message::Pong(_) => {
                    tracing::warn!("a voter sent a frame among its appends that is none");
                    break;
                }
            }
        }
    };
    let write = async {
        while let Some(answer) = answers.next().await {
            let answer = match answer {
                Ok(answer) => answer,
                Err(error @ RpcError::Message(_)) => {
                    let error = with_causes(&error);
                    tracing::warn!(error, "a voter sent a message that is not understood");
                    break;
                }
                Err(RpcError::Stopped | RpcError::OlderLeader) => break,
            };
            let sent = timeout(SEND_TIMEOUT, sink.send(ws::Message::Binary(answer)));
            if !matches!(sent.await, Ok(Ok(()))) {
                break;
            }
        }
        // The leader may be gone already.
        let _ = timeout(SEND_TIMEOUT, sink.close()).await;
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
}
