//! The receiving end of the voters' messages over HTTP.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use tidemark_host::eager::eager;
use tidemark_net::{ClusterSecret, unauthorized};
use tidemark_protocol::headers::{INCARNATION, VOTER};
use tidemark_protocol::{NodeId, with_causes};
use tokio::time::timeout;

use super::append_socket::{self, APPEND_PATH, DELTAS_HEADER};
use super::http_transport::RAFT_PATH;
use crate::Consensus;
use crate::error::RpcError;

/// Largest message: one entry of the log, several small ones or a manifest, with their headers.
const MESSAGE_BYTES_MAX: usize = (64 << 20) + (8 << 20);
/// The most bytes of appends in one read. tungstenite zeroes this many before each read.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// The timeout for reading a voter's message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Receives the messages of the other voters.
#[derive(Debug)]
pub struct RpcServer {
    consensus: Consensus,
    node: NodeId,
    secret: ClusterSecret,
}

impl RpcServer {
    /// Creates the server. `node` is this voter's id.
    pub fn new(consensus: Consensus, node: NodeId, secret: ClusterSecret) -> Arc<Self> {
        Arc::new(Self {
            consensus,
            node,
            secret,
        })
    }

    /// Returns the routes to which the other voters send.
    pub fn routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(RAFT_PATH, post(raft))
            .route(APPEND_PATH, get(appends))
            .with_state(Arc::clone(self))
    }

    /// Refuses a request between voters unless it has the cluster secret and names this voter.
    pub fn refuse(&self, headers: &HeaderMap) -> Option<Response> {
        match self.secret.admit(headers) {
            Some(_) => self.refuse_misdirected(headers),
            None => Some(unauthorized()),
        }
    }

    /// Rejects a request that is addressed to another node id or incarnation (the id of a data directory). After an address is reused
    /// or a disk is lost, this node lacks the votes and log of the intended voter, and must not respond in its place.
    fn refuse_misdirected(&self, headers: &HeaderMap) -> Option<Response> {
        let (node, incarnation) = (self.node, self.consensus.incarnation());
        let names = |header, this: &str| headers.get(header).is_some_and(|meant| meant == this);
        if names(VOTER, &node.to_string()) && names(INCARNATION, &incarnation.to_string()) {
            return None;
        }
        let text = format!("this is voter {node}, incarnation {incarnation}");
        Some((StatusCode::MISDIRECTED_REQUEST, text).into_response())
    }
}

/// Answers another voter's message.
async fn raft(State(server): State<Arc<RpcServer>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    if let Some(refusal) = server.refuse(&head.headers) {
        return refusal;
    }
    let message = match timeout(MESSAGE_TIMEOUT, to_bytes(body, MESSAGE_BYTES_MAX)).await {
        Ok(Ok(message)) => message,
        Ok(Err(error)) => {
            return (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response();
        }
        Err(_) => return StatusCode::REQUEST_TIMEOUT.into_response(),
    };
    match server.consensus.handle_message(&message).await {
        Ok(answer) => Body::from(answer).into_response(),
        Err(error @ RpcError::Message(_)) => {
            let causes = with_causes(&error);
            tracing::warn!(
                error = causes,
                "a voter sent a message that is not understood"
            );
            (StatusCode::BAD_REQUEST, error.to_string()).into_response()
        }
        Err(error @ (RpcError::Stopped | RpcError::Full)) => {
            (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response()
        }
    }
}

/// Accepts the socket on which the leader sends its appends.
async fn appends(
    State(server): State<Arc<RpcServer>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(mut admitted) = server.secret.admit(&headers) else {
        return unauthorized();
    };
    if let Some(refusal) = server.refuse_misdirected(&headers) {
        return refusal;
    }
    match upgrade {
        Ok(upgrade) => {
            let consensus = server.consensus.clone();
            let accepted = upgrade
                .read_buffer_size(READ_BUFFER_BYTES)
                .max_message_size(MESSAGE_BYTES_MAX)
                .max_frame_size(MESSAGE_BYTES_MAX)
                .on_upgrade(move |socket| async move {
                    let runtime = consensus.inner.runtime.clone();
                    let served = async move {
                        tokio::select! {
                            () = append_socket::serve(consensus, socket) => {}
                            // The connection's secret is no longer accepted. The leader reconnects with the current one.
                            () = admitted.revoked() => {}
                        }
                    };
                    // An eager task belongs to the runtime in which it is created.
                    runtime.spawn(async { eager(served).await });
                });
            ([DELTAS_HEADER], accepted).into_response()
        }
        Err(rejection) => rejection.into_response(),
    }
}
