//! The answers that [`Directory::send`](crate::Directory::send) understands.

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use tidemark_protocol::{Failure, NodeId, headers};

/// Answers with JSON, or with a [`refusal`].
pub fn reply<T: Serialize>(result: Result<T, Failure>) -> Response {
    match result.and_then(|value| to_json(&value)) {
        Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
        Err(failure) => refusal(failure),
    }
}

/// Answers with a failure: its kind in a header, and its text as the body.
pub fn refusal(failure: Failure) -> Response {
    let status = StatusCode::from_u16(failure.kind.status()).expect("a valid status");
    let kind = [(headers::FAILURE, failure.kind.name())];
    (status, kind, failure.message).into_response()
}

/// Builds the 503 response of a voter that is not the serving leader. Headers name the leader, if known.
pub fn not_leader(leader: Option<(NodeId, String)>) -> Response {
    let text = "this node does not lead its cell";
    let mut response = (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
    if let Some((node, url)) = leader
        && let Ok(url) = HeaderValue::try_from(url)
    {
        let node = HeaderValue::try_from(node.to_string()).expect("hexadecimal digits");
        response.headers_mut().insert(headers::LEADER, url);
        response.headers_mut().insert(headers::LEADER_NODE, node);
    }
    response
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, Failure> {
    let json = serde_json::to_vec(value);
    json.map_err(|error| Failure::internal(error.to_string()))
}
