//! The endpoints beside the API: the stream that replicas follow, and the messages of the cell's voters.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::ws::{WebSocketUpgrade, rejection::WebSocketUpgradeRejection};
use axum::extract::{Request, State};
use axum::http::header::{HeaderName, HeaderValue};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use tidemark_host::eager::eager;
use tidemark_net::unauthorized;
use tidemark_protocol::headers::{ADVERTISED, HOLDS, LEADER, LEADER_NODE, SOURCE, STREAM};
use tidemark_protocol::stream::{
    ASKS, DESCENT_BYTES_MAX, DESCENT_SUFFIX, ENVELOPE_BYTES, Holds, Introduction, Lineage, PACKED,
    PAYLOAD_BYTES_MAX, TOLD_VOTERS, says,
};
use tidemark_protocol::{DatabaseId, with_causes};
use tokio::time::timeout;

use crate::append_socket::{self, APPEND_PATH};
use crate::cell::Primary;
use crate::consensus::AnswerError;
use crate::ship::{descent, session};
use crate::transport::{INCARNATION, MESSAGE_BYTES_MAX, RAFT_PATH, VOTER};
use crate::{archive, certified, install, members, node};

/// Where replicas connect.
pub const STREAM_PATH: &str = "/tidemark/v1/stream";
/// Largest message of a follower: page hashes.
const FOLLOWER_MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Time for a voter's message to come in whole.
const MESSAGE_WAIT: Duration = Duration::from_secs(20);
/// Time for looking up a replica's catalogue in the history: a part of what the replica waits for the handshake.
const LINEAGE_WAIT: Duration = Duration::from_secs(2);
const _: () = assert!(FOLLOWER_MESSAGE_BYTES_MAX < ENVELOPE_BYTES + PAYLOAD_BYTES_MAX);

impl Primary {
    /// The routes of a primary beside the API: the replica stream, and the voters' messages.
    pub fn routes(self: &Arc<Self>) -> Router {
        let of_nodes = Router::new()
            .route(STREAM_PATH, get(stream))
            .route(&format!("{STREAM_PATH}{DESCENT_SUFFIX}"), get(descents))
            .route(RAFT_PATH, post(raft))
            .route(APPEND_PATH, get(appends))
            .merge(members::routes_of_nodes())
            .merge(archive::routes())
            .merge(install::routes())
            .merge(node::routes());
        let of_nodes = if self.config.node_certificates {
            certified::only(of_nodes)
        } else {
            of_nodes
        };
        of_nodes
            .merge(members::routes_of_operators())
            .with_state(Arc::clone(self))
    }
}

async fn stream(
    State(primary): State<Arc<Primary>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(admitted) = primary.config.cluster_secret.admit(&headers) else {
        return unauthorized();
    };
    let holds = headers.get(HOLDS);
    let holds = holds.and_then(|holds| Holds::parse(holds.as_bytes()));
    let Some(introduction) = introduce(&primary, holds).await else {
        return not_leading(&primary);
    };
    match upgrade {
        Ok(upgrade) => {
            let ship = Arc::clone(&primary.ship);
            let url = headers.get(ADVERTISED).and_then(|url| url.to_str().ok());
            let knows = headers.get(STREAM).and_then(|words| words.to_str().ok());
            let knows = knows.unwrap_or_default();
            let request = session::Request {
                admitted,
                url: url.map(str::to_owned),
                told_voters: says(knows, TOLD_VOTERS),
                packed: says(knows, PACKED),
            };
            let mut response = upgrade
                .max_message_size(FOLLOWER_MESSAGE_BYTES_MAX)
                .max_frame_size(FOLLOWER_MESSAGE_BYTES_MAX)
                .on_upgrade(move |socket| session::serve(ship, request, socket));
            let understood = HeaderValue::from_static(ASKS);
            let name = HeaderName::from_static(STREAM);
            response.headers_mut().insert(name, understood);
            let introduction = HeaderValue::try_from(introduction.text()).expect("plain ASCII");
            let name = HeaderName::from_static(SOURCE);
            response.headers_mut().insert(name, introduction);
            response
        }
        Err(rejection) => rejection.into_response(),
    }
}

/// A replica's questions about its states from before a restore.
async fn descents(
    State(primary): State<Arc<Primary>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(mut admitted) = primary.config.cluster_secret.admit(&headers) else {
        return unauthorized();
    };
    let ship = Arc::clone(&primary.ship);
    match upgrade {
        Ok(upgrade) => upgrade
            .max_message_size(DESCENT_BYTES_MAX)
            .max_frame_size(DESCENT_BYTES_MAX)
            .on_upgrade(move |socket| async move {
                tokio::select! {
                    () = descent::serve(ship, socket) => {}
                    () = admitted.expelled() => {}
                }
            }),
        Err(rejection) => rejection.into_response(),
    }
}

/// Tells a replica who this node is. `None`: it does not lead.
async fn introduce(primary: &Primary, holds: Option<Holds>) -> Option<Introduction> {
    let term = (*primary.serving.borrow())?;
    let ship = &primary.ship;
    let catalogue = match holds {
        Some(holds) => {
            let lineage = ship.lineage(DatabaseId::CATALOGUE, holds.catalogue);
            timeout(LINEAGE_WAIT, lineage).await.ok()
        }
        None => None,
    };
    Some(Introduction {
        cluster: primary.catalogue()?.cluster(),
        term,
        epoch: ship.recent.newest(DatabaseId::CATALOGUE)?.epoch,
        catalogue: catalogue.unwrap_or(Lineage::Unknown),
    })
}

/// Tells where the leader is, if that is known.
fn not_leading(primary: &Primary) -> Response {
    let mut response = (
        StatusCode::SERVICE_UNAVAILABLE,
        "this node does not lead its cell",
    )
        .into_response();
    if let Some(leader) = primary.other_leader()
        && let Ok(address) = HeaderValue::try_from(leader.address)
    {
        let node = HeaderValue::try_from(leader.node.to_string()).expect("hexadecimal digits");
        let headers = response.headers_mut();
        headers.insert(HeaderName::from_static(LEADER), address);
        headers.insert(HeaderName::from_static(LEADER_NODE), node);
    }
    response
}

/// Another voter's message. Whoever knows the secret is one.
async fn raft(State(primary): State<Arc<Primary>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let secret = &primary.config.cluster_secret;
    if secret.admit(&head.headers).is_none() {
        return unauthorized();
    }
    if let Err(misdirected) = meant_for(&primary, &head.headers) {
        return misdirected.into_response();
    }
    let message = match timeout(MESSAGE_WAIT, to_bytes(body, MESSAGE_BYTES_MAX)).await {
        Ok(Ok(message)) => message,
        Ok(Err(error)) => {
            return (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response();
        }
        Err(_) => return StatusCode::REQUEST_TIMEOUT.into_response(),
    };
    match primary.consensus.answer(&message).await {
        Ok(answer) => Body::from(answer).into_response(),
        Err(error @ AnswerError::Message(_)) => {
            let causes = with_causes(&error);
            tracing::warn!(
                error = causes,
                "a voter sent a message that is not understood"
            );
            (StatusCode::BAD_REQUEST, error.to_string()).into_response()
        }
        Err(error @ (AnswerError::Stopped | AnswerError::Promised)) => {
            (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response()
        }
    }
}

/// Another voter's appends.
async fn appends(
    State(primary): State<Arc<Primary>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(mut admitted) = primary.config.cluster_secret.admit(&headers) else {
        return unauthorized();
    };
    if let Err(misdirected) = meant_for(&primary, &headers) {
        return misdirected.into_response();
    }
    match upgrade {
        Ok(upgrade) => {
            let consensus = primary.consensus.clone();
            upgrade
                .max_message_size(MESSAGE_BYTES_MAX)
                .max_frame_size(MESSAGE_BYTES_MAX)
                .on_upgrade(move |socket| {
                    eager(async move {
                        tokio::select! {
                            () = append_socket::serve(consensus, socket) => {}
                            // The leader opens another one, with the present secret.
                            () = admitted.expelled() => {}
                        }
                    })
                })
        }
        Err(rejection) => rejection.into_response(),
    }
}

/// An address may have gone to another voter meanwhile, and a disk may have been lost: what a voter has
/// promised must not be taken from a node that does not remember it, and a vote must not count twice.
pub(crate) fn meant_for(
    primary: &Primary,
    headers: &HeaderMap,
) -> Result<(), (StatusCode, String)> {
    let (node, incarnation) = (primary.config.node, primary.consensus.incarnation());
    let names = |header, this: &str| headers.get(header).is_some_and(|meant| meant == this);
    if names(VOTER, &node.to_string()) && names(INCARNATION, &incarnation.to_string()) {
        return Ok(());
    }
    let text = format!("this is voter {node}, incarnation {incarnation}");
    Err((StatusCode::MISDIRECTED_REQUEST, text))
}
