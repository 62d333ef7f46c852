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
use tidemark_consensus::{APPEND_PATH, MESSAGE_BYTES_MAX, RAFT_PATH, RpcError, serve_appends};
use tidemark_host::eager::eager;
use tidemark_net::unauthorized;
use tidemark_protocol::headers::{INCARNATION, LEADER, LEADER_NODE, VOTER};
use tidemark_protocol::with_causes;
use tidemark_replication::stream::STREAM_PATH;
use tidemark_replication::stream::ancestry::PATH_SUFFIX;
use tokio::time::timeout;

use crate::cell::Primary;
use crate::{certified, history, install, members, node};

/// Time for a voter's message to come in whole.
const MESSAGE_WAIT: Duration = Duration::from_secs(20);

impl Primary {
    /// The routes of a primary beside the API: the replica stream, and the voters' messages.
    pub fn routes(self: &Arc<Self>) -> Router {
        let of_nodes = Router::new()
            .route(STREAM_PATH, get(stream))
            .route(&format!("{STREAM_PATH}{PATH_SUFFIX}"), get(ancestry))
            .route(RAFT_PATH, post(raft))
            .route(APPEND_PATH, get(appends))
            .merge(members::routes_of_nodes())
            .merge(history::routes(self))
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
    let Some(cluster) = primary.catalogue().map(|catalogue| catalogue.cluster()) else {
        return not_leading(&primary);
    };
    let accepted = Arc::clone(&primary.shipper).accept_stream(cluster, admitted, &headers, upgrade);
    accepted.await.unwrap_or_else(|| not_leading(&primary))
}

/// A replica's questions about its states from before a restore.
async fn ancestry(
    State(primary): State<Arc<Primary>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(admitted) = primary.config.cluster_secret.admit(&headers) else {
        return unauthorized();
    };
    match upgrade {
        Ok(upgrade) => Arc::clone(&primary.shipper).accept_ancestry(admitted, upgrade),
        Err(rejection) => rejection.into_response(),
    }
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
        Err(error @ RpcError::Message(_)) => {
            let causes = with_causes(&error);
            tracing::warn!(
                error = causes,
                "a voter sent a message that is not understood"
            );
            (StatusCode::BAD_REQUEST, error.to_string()).into_response()
        }
        Err(error @ (RpcError::Stopped | RpcError::Promised)) => {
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
                            () = serve_appends(consensus, socket) => {}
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
