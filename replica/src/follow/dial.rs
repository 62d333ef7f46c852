//! Being let in by a source: TCP, WebSocket handshake, `Hello`, `Welcome`. Then the source is [vetted](mod@super::vet).

use std::sync::Arc;
use std::time::Duration;

use futures_util::SinkExt;
use tidemark_host::Connector;
use tidemark_protocol::headers::{self, ADVERTISED};
use tidemark_protocol::{NodeId, Region, Term};
use tidemark_replication::stream::{
    ASKS, ENVELOPE_BYTES, Holds, Introduction, PACKED, PAYLOAD_BYTES_MAX, ReplicaMessage,
    SourceMessage, TOLD_VOTERS, says,
};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, Message};

use super::vet::{check_cluster, vet};
use super::{Socket, check_term, receive};
use crate::core::Core;
use crate::inlet::Inlet;
use crate::lost::Lost;
use crate::progress::{Counted, Progress};
use crate::set_aside::Restore;
use crate::sources::Source;

/// Shortest and longest time between heartbeats that a source may announce.
const HEARTBEAT_BOUNDS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));

/// A source that let this node in.
pub(super) struct Welcomed {
    pub(super) source: Source,
    pub(super) node: NodeId,
    pub(super) region: Region,
    pub(super) term: Term,
    /// What its cell began with, if this replica has yet to compare its copies with that.
    pub(super) restore: Option<Restore>,
    pub(super) socket: Socket,
    pub(super) inlet: Inlet,
    /// Time between its heartbeats.
    pub(super) heartbeat: Duration,
    /// Whether it understands questions.
    pub(super) asks: bool,
    pub(super) read: Progress,
    pub(super) written: Progress,
}

/// Connects to `source`. Changes nothing here.
pub(super) async fn dial(
    core: &Arc<Core>,
    connector: &dyn Connector,
    source: Source,
) -> Result<Welcomed, Lost> {
    let wait = core.config.connect_wait;
    let slow = |doing| move |_| Lost::Slow { doing, wait };

    let connecting = connector.connect(&source.upstream.address);
    let io = timeout(wait, connecting)
        .await
        .map_err(slow("connecting"))?;
    let io = Counted::new(io.map_err(Lost::Connect)?);
    let (read, written) = (io.read(), io.written());

    let mut request = source.upstream.stream_url.as_str().into_client_request()?;
    let secret = core.config.cluster_secret.shown();
    request.headers_mut().extend(secret);
    if let Some(url) = &core.config.advertise {
        let url = HeaderValue::from_str(url).map_err(tungstenite::http::Error::from);
        let url = url.map_err(tungstenite::Error::from)?;
        request.headers_mut().insert(ADVERTISED, url);
    }
    let words: &[&str] = if core.config.compress {
        &[TOLD_VOTERS, PACKED]
    } else {
        &[TOLD_VOTERS]
    };
    let words = HeaderValue::try_from(words.join(", ")).expect("words are ASCII");
    request.headers_mut().insert(headers::STREAM, words);
    if let Some(catalogue) = core.catalogue_position() {
        let holds = HeaderValue::try_from(Holds { catalogue }.text()).expect("plain ASCII");
        request.headers_mut().insert(headers::HOLDS, holds);
    }
    let message_bytes_max = Some(ENVELOPE_BYTES + PAYLOAD_BYTES_MAX);
    let limits = WebSocketConfig::default()
        .max_message_size(message_bytes_max)
        .max_frame_size(message_bytes_max);
    let handshake = tokio_tungstenite::client_async_with_config(request, io, Some(limits));
    let (mut socket, answer) = timeout(wait, handshake)
        .await
        .map_err(slow("the handshake"))??;

    let asks = answer.headers().get(headers::STREAM);
    let asks = asks.and_then(|understood| understood.to_str().ok());
    let asks = asks.is_some_and(|understood| says(understood, ASKS));

    let introduction = answer.headers().get(headers::SOURCE);
    let introduction = introduction.and_then(|text| Introduction::parse(text.as_bytes()));
    if let Some(introduction) = introduction {
        check_cluster(core, introduction.cluster)?;
    }

    let hello = ReplicaMessage::Hello {
        node: core.config.node,
        // A source hangs up on a newer term, and one that has not introduced itself would never show who it is.
        term: introduction.map_or(Term(0), |_| core.terms.newest()),
        region: core.config.region.clone(),
    };
    socket.send(Message::Binary(hello.encode())).await?;
    if let Some(introduction) = introduction {
        check_term(core, introduction.term)?;
    }
    let first = timeout(wait, receive(&mut socket))
        .await
        .map_err(slow("the welcome"))??;
    let SourceMessage::Welcome {
        node,
        term,
        region,
        heartbeat_ms,
    } = first
    else {
        return Err(Lost::Protocol {
            complaint: "no welcome came first".to_owned(),
        });
    };
    let mut inlet = Inlet::default();
    let restore = vet(core, (&mut socket, &mut inlet), introduction, term).await?;

    let heartbeat = Duration::from_millis(u64::from(heartbeat_ms));
    let heartbeat = heartbeat.clamp(HEARTBEAT_BOUNDS.0, HEARTBEAT_BOUNDS.1);
    tracing::info!(source = %node, %term, %region, ?heartbeat, "the stream is up");
    Ok(Welcomed {
        source,
        node,
        region,
        term,
        restore,
        socket,
        inlet,
        heartbeat,
        asks,
        read,
        written,
    })
}
