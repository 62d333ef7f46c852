//! Opens a stream: TCP, the WebSocket handshake, `Hello` and `Welcome`. Then the source is [checked](mod@super::check_source).

use std::sync::Arc;
use std::time::Duration;

use futures_util::SinkExt;
use tidemark_host::Connector;
use tidemark_protocol::headers::{self, ADVERTISED};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Feature, NodeId, Region, Term};
use tidemark_replication::stream::{
    ENVELOPE_BYTES, HeldState, Introduction, PAYLOAD_BYTES_MAX, ReplicaMessage, SourceMessage,
};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, Message};

use super::byte_counter::{ByteCounter, counted};
use super::check_source::{check_cluster, check_source};
use super::decoder::Decoder;
use super::error::{ConnectionError, within};
use super::{Socket, check_term, receive};
use crate::cell_stream::CellStream;
use crate::config::CONNECT_TIMEOUT;
use crate::copy::set_aside::Restore;
use crate::sources::Source;
use crate::state::ReplicaState;

/// Shortest and longest time between heartbeats that a source may announce.
const HEARTBEAT_BOUNDS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));

/// A stream that a source has accepted.
pub(super) struct OpenStream {
    pub(super) source: Source,
    pub(super) node: NodeId,
    pub(super) region: Region,
    pub(super) term: Term,
    /// Set if the source's cell was restored, and this replica has yet to compare its copies with it.
    pub(super) restore: Option<Restore>,
    pub(super) introduction: Option<Introduction>,
    pub(super) socket: Socket,
    pub(super) decoder: Decoder,
    /// The time between the source's heartbeats.
    pub(super) heartbeat: Duration,
    /// Whether the source supports freshness probes.
    pub(super) has_probes: bool,
    /// Whether the source may send an image's pages before `ImageBegin`.
    pub(super) resumes: bool,
    /// Whether the source accepts the list of children.
    pub(super) takes_children: bool,
    /// Whether the source grants read leases.
    pub(super) grants_leases: bool,
    pub(super) read: ByteCounter,
    pub(super) written: ByteCounter,
}

/// Returns the request for a WebSocket with these features.
pub(super) fn upgrade_request(
    state: &ReplicaState,
    source: &Source,
    features: &[Feature],
) -> Result<tungstenite::http::Request<()>, ConnectionError> {
    let mut request = source.upstream.stream_url.as_str().into_client_request()?;
    let words = HeaderValue::try_from(Feature::list(features)).expect("words are ASCII");
    request.headers_mut().insert(headers::STREAM, words);
    let secret = state.config.cluster_secret.auth_header();
    request.headers_mut().extend(secret);
    Ok(request)
}

/// Connects to `source` and checks it, without changing this replica's state.
pub(super) async fn open_stream(
    state: &Arc<ReplicaState>,
    stream: &Arc<CellStream>,
    connector: &dyn Connector,
    source: Source,
) -> Result<OpenStream, ConnectionError> {
    let connecting = connector.connect(&source.upstream.address);
    let io = within(CONNECT_TIMEOUT, "connecting", connecting).await?;
    let (io, read, written) = counted(io.map_err(ConnectionError::Connect)?);

    let mut words = vec![
        Feature::VoterLists,
        Feature::ResumableImages,
        Feature::Cells,
        Feature::Restrictions,
    ];
    words.extend(state.config.compress.then_some(Feature::Compression));
    words.extend((!state.config.parents.is_empty()).then_some(Feature::Parents));
    let mut request = upgrade_request(state, &source, &words)?;
    if let Some(url) = &state.config.advertise {
        let url = HeaderValue::from_str(url).map_err(tungstenite::http::Error::from);
        let url = url.map_err(tungstenite::Error::from)?;
        request.headers_mut().insert(ADVERTISED, url);
    }
    if let Some(cell) = known_cell(state, stream) {
        request.headers_mut().insert(headers::CELL, cell.0.into());
    }
    if let Some(catalogue) = state.catalogue_position(stream) {
        let holds = HeaderValue::try_from(HeldState { catalogue }.text()).expect("plain ASCII");
        request.headers_mut().insert(headers::HOLDS, holds);
    }
    let message_bytes_max = Some(ENVELOPE_BYTES + PAYLOAD_BYTES_MAX);
    let limits = WebSocketConfig::default()
        .max_message_size(message_bytes_max)
        .max_frame_size(message_bytes_max);
    let handshake = tokio_tungstenite::client_async_with_config(request, io, Some(limits));
    let (mut socket, answer) = within(CONNECT_TIMEOUT, "the handshake", handshake).await??;

    let features = answer.headers().get(headers::STREAM);
    let features = features.and_then(|features| features.to_str().ok());
    let [has_probes, resumes, takes_children, grants_leases] = [
        Feature::Probes,
        Feature::ResumableImages,
        Feature::Children,
        Feature::ReadLeases,
    ]
    .map(|word| word.is_in(features.unwrap_or_default()));

    let introduction = answer.headers().get(headers::SOURCE);
    let introduction = introduction.and_then(|text| Introduction::parse(text.as_bytes()));
    if let Some(introduction) = introduction {
        check_cluster(state, introduction.cluster)?;
    }
    check_role(state, stream, &source, introduction)?;

    let hello = ReplicaMessage::Hello {
        node: state.config.node,
        // Send term 0 to a source without an `Introduction`: a newer term would make it disconnect before it is identified.
        term: introduction.map_or(Term(0), |_| stream.terms.newest()),
        region: state.config.region.clone(),
    };
    socket.send(Message::Binary(hello.encode())).await?;
    if let Some(introduction) = introduction {
        check_term(state, stream, introduction.term)?;
    }
    let first = within(CONNECT_TIMEOUT, "the welcome", receive(&mut socket)).await??;
    let SourceMessage::Welcome {
        node,
        term,
        region,
        heartbeat_ms,
    } = first
    else {
        return Err(ConnectionError::Protocol(
            "no welcome came first".to_owned(),
        ));
    };
    let mut decoder = Decoder::default();
    let restore = check_source(
        state,
        stream,
        (&mut socket, &mut decoder),
        introduction,
        term,
    )
    .await?;
    if source.is_parent && restore.is_some() {
        return Err(ConnectionError::Unsuitable(
            "the cell was restored, and only its leader can check the copies here",
        ));
    }

    let heartbeat = Duration::from_millis(u64::from(heartbeat_ms));
    let heartbeat = heartbeat.clamp(HEARTBEAT_BOUNDS.0, HEARTBEAT_BOUNDS.1);
    tracing::info!(source = %node, %term, %region, ?heartbeat, parent = source.is_parent, "replication is connected");
    Ok(OpenStream {
        source,
        node,
        region,
        term,
        restore,
        introduction,
        socket,
        decoder,
        heartbeat,
        has_probes,
        resumes,
        takes_children,
        grants_leases,
        read,
        written,
    })
}

/// Returns the cell of a stream. A new replica does not know its own until it has reached the upstream.
pub(super) fn known_cell(state: &ReplicaState, stream: &CellStream) -> Option<CellId> {
    if stream.cell.is_some() || state.catalogue().is_some() || state.demand.is_loaded() {
        return Some(state.cell_of(stream));
    }
    stream.upstream.get().map(|upstream| upstream.cell)
}

/// Fails unless the source has its configured role (voter or parent), and a parent has what this replica needs.
fn check_role(
    state: &ReplicaState,
    stream: &CellStream,
    source: &Source,
    introduction: Option<Introduction>,
) -> Result<(), ConnectionError> {
    let parent = introduction.and_then(|source| Some((source.cluster, source.parent?)));
    let upstream = stream.upstream.get().filter(|_| state.cluster().is_none());
    let problem = match (source.is_parent, parent) {
        (true, None) => "the node is a voter: name it as the upstream, and replicas as parents",
        (false, Some(_)) => {
            "the node is a replica: name it as a parent, and voters as the upstream"
        }
        (true, Some((cluster, _))) if upstream.is_some_and(|it| it.cluster != cluster) => {
            return Err(ConnectionError::OtherCluster { cluster });
        }
        (true, Some((_, parent))) if stream.holds_catalogue && !parent.has_catalogue => {
            "this replica holds all databases of its cell, and the parent does not: set copies to 'asked' here, or name a parent with copies 'all' and the same upstream cell"
        }
        (true, Some(_)) | (false, None) => return Ok(()),
    };
    Err(ConnectionError::Unsuitable(problem))
}
