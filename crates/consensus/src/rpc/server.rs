//! The receiving end of the voters' messages over HTTP.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use tidemark_host::eager::eager;
use tidemark_net::{AuthorizedPeer, BodyError, read_body, refuse_older_node};
use tidemark_protocol::with_causes;

use super::append_socket::{self, APPEND_PATH, DELTAS_HEADER};
use super::http_transport::RAFT_PATH;
use super::late_commit::LATE_COMMITS_HEADER;
use crate::Consensus;
use crate::error::RpcError;

/// Largest message: one entry of the log, several small ones or a manifest, with their headers.
const MESSAGE_BYTES_MAX: usize = (64 << 20) + (8 << 20);
/// The most bytes of appends in one read. tungstenite zeroes this many before each read.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// The timeout for reading a voter's message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the routes to which the other voters send. The caller must let only members of the cell reach them.
pub fn raft_routes(consensus: Consensus) -> Router {
    Router::new()
        .route(RAFT_PATH, post(raft))
        .route(APPEND_PATH, get(appends))
        .with_state(consensus)
}

/// Answers another voter's message.
async fn raft(State(consensus): State<Consensus>, body: Body) -> Response {
    let message = match read_body(body, MESSAGE_BYTES_MAX, MESSAGE_TIMEOUT).await {
        Ok(message) => message,
        Err(BodyError::Late(_)) => return StatusCode::REQUEST_TIMEOUT.into_response(),
        Err(error) => return (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response(),
    };
    match consensus.handle_message(&message).await {
        Ok(answer) => Body::from(answer).into_response(),
        Err(error @ RpcError::Message(_)) => {
            let causes = with_causes(&error);
            tracing::warn!(
                error = causes,
                "a voter sent a message that is not understood"
            );
            (StatusCode::BAD_REQUEST, error.to_string()).into_response()
        }
        Err(RpcError::OlderLeader) => refuse_older_node("leader"),
        Err(error @ RpcError::Stopped) => {
            (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response()
        }
    }
}

/// Accepts the socket on which the leader sends its appends.
async fn appends(
    State(consensus): State<Consensus>,
    Extension(mut admitted): Extension<AuthorizedPeer>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let (name, value) = LATE_COMMITS_HEADER;
    match upgrade {
        Ok(_) if headers.get(name).is_none_or(|it| it != value) => refuse_older_node("leader"),
        Ok(upgrade) => {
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
