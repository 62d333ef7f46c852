//! The entrance for other nodes. Each of their routes stands behind [`admit_only`], so no handler checks a secret.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidemark_protocol::cell::{
    CELL_PATH, CellRefusal, CellRefusalCode, JOIN_PATH, REMOVE_PATH, TRANSFER_PATH,
};
use tidemark_protocol::headers::{INCARNATION, READ_ONLY, VOTER};
use tidemark_protocol::{Incarnation, NodeId, failure_texts, with_causes};
use tokio::time::timeout;

use crate::{AuthorizedPeer, ClusterSecret};

/// Who may use a route.
#[derive(Clone, Copy, Debug)]
pub enum Sender {
    /// Any node, with either secret. This is only for routes that replicas need, and that change nothing.
    AnyNode,
    /// A voter or an operator, with the cluster secret.
    Voter,
    /// A voter that also names this one. After an address is reused or a disk is lost, the node at that address lacks the votes, the
    /// log and the history of the intended voter, and must not answer in its place.
    VoterNaming(NodeId, Incarnation),
}

/// Restricts routes to a kind of sender. A handler that keeps its connection takes the extension [`AuthorizedPeer`].
pub fn admit_only(sender: Sender, secret: &ClusterSecret, routes: Router) -> Router {
    let secret = secret.clone();
    let check = move |mut request: Request, next: Next| {
        let admitted = sender.admit(&secret, &request);
        async move {
            match admitted {
                Ok(peer) => request.extensions_mut().insert(peer),
                Err(refusal) => return *refusal,
            };
            next.run(request).await
        }
    };
    routes.route_layer(middleware::from_fn(check))
}

impl Sender {
    fn admit(
        self,
        secret: &ClusterSecret,
        request: &Request,
    ) -> Result<AuthorizedPeer, Box<Response>> {
        let (path, headers) = (request.uri().path(), request.headers());
        let peer = match self {
            Self::AnyNode => secret.admit_replica(headers),
            Self::Voter | Self::VoterNaming(..) => secret.admit(headers),
        };
        let peer = peer.ok_or_else(|| unauthorized(path))?;
        if !request.method().is_safe() && headers.get(READ_ONLY).is_some_and(|it| it != "false") {
            return Err(
                (StatusCode::BAD_REQUEST, failure_texts::read_only().message)
                    .into_response()
                    .into(),
            );
        }
        let names = |header, this: String| headers.get(header).is_some_and(|it| *it == *this);
        if let Self::VoterNaming(node, incarnation) = self
            && !(names(VOTER, node.to_string()) && names(INCARNATION, incarnation.to_string()))
        {
            let text = format!("this is voter {node}, incarnation {incarnation}");
            return Err((StatusCode::MISDIRECTED_REQUEST, text)
                .into_response()
                .into());
        }
        Ok(peer)
    }
}

/// Refuses in the format that the client of this path expects.
fn unauthorized(path: &str) -> Response {
    let text = "the cluster secret is missing or wrong. A node that checks tokens needs one too, \
                or it serves no other node: see --cluster-secret-file";
    if ![CELL_PATH, JOIN_PATH, REMOVE_PATH, TRANSFER_PATH].contains(&path) {
        return (StatusCode::UNAUTHORIZED, text).into_response();
    }
    let refusal = CellRefusal::new(CellRefusalCode::Unauthenticated, text);
    (StatusCode::UNAUTHORIZED, axum::Json(refusal)).into_response()
}

/// The body of another node's request cannot be read. Each route has its own status for that, which earlier releases rely on.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("the request did not come within {0:?}")]
    Late(Duration),
    /// The body is too large, damaged, or has broken off.
    #[error("{}", with_causes(.0))]
    Broken(#[from] axum::Error),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

pub async fn read_body(body: Body, bytes_max: usize, within: Duration) -> Result<Bytes, BodyError> {
    let body = timeout(within, to_bytes(body, bytes_max)).await;
    Ok(body.map_err(|_| BodyError::Late(within))??)
}

pub async fn read_json<T: DeserializeOwned>(
    body: Body,
    bytes_max: usize,
    within: Duration,
) -> Result<T, BodyError> {
    let body = read_body(body, bytes_max, within).await?;
    Ok(serde_json::from_slice(&body)?)
}
