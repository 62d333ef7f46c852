//! The routes of the membership. All need the cluster secret.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::header::{HeaderName, HeaderValue};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_protocol::cell::{
    CELL_PATH, CellRefusal, CellRefusalCode, JOIN_PATH, REMOVE_PATH, TRANSFER_PATH,
};
use tidemark_protocol::headers::LEADER;
use tokio::time::timeout;

use super::Membership;

/// The size limit of a request body, which has only ids and a URL.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

impl Membership {
    /// The routes for other nodes. See [`tidemark_protocol::cell`].
    pub(crate) fn node_routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(CELL_PATH, get(introduce))
            .route(JOIN_PATH, post(join))
            .with_state(Arc::clone(self))
    }

    /// The routes for `tidemark voters`.
    pub(crate) fn operator_routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(REMOVE_PATH, post(remove))
            .route(TRANSFER_PATH, post(transfer))
            .with_state(Arc::clone(self))
    }
}

async fn introduce(State(this): State<Arc<Membership>>, headers: HeaderMap) -> Response {
    match check_secret(&this, &headers) {
        Ok(()) => Json(this.introduction().await).into_response(),
        Err(refusal) => refusal_response(&this, &refusal),
    }
}

async fn join(State(this): State<Arc<Membership>>, request: Request) -> Response {
    answer(&this, request, |join| this.admit(join)).await
}

async fn remove(State(this): State<Arc<Membership>>, request: Request) -> Response {
    answer(&this, request, |remove| this.remove_member(remove)).await
}

async fn transfer(State(this): State<Arc<Membership>>, request: Request) -> Response {
    answer(&this, request, |to| this.hand_over(to)).await
}

async fn answer<Q: DeserializeOwned, A: Serialize, F: Future<Output = Result<A, CellRefusal>>>(
    this: &Membership,
    request: Request,
    work: impl FnOnce(Q) -> F,
) -> Response {
    let done = async {
        let (head, body) = request.into_parts();
        check_secret(this, &head.headers)?;
        let bad = |why: String| CellRefusal::new(CellRefusalCode::BadRequest, why);
        let body = timeout(BODY_TIMEOUT, to_bytes(body, REQUEST_BYTES_MAX)).await;
        let body = body
            .map_err(|_| bad(format!("the request did not come within {BODY_TIMEOUT:?}")))?
            .map_err(|error| bad(error.to_string()))?;
        let question = serde_json::from_slice(&body).map_err(|error| bad(error.to_string()))?;
        let answer = work(question).await?;
        let checked = this.tracker.check.ok_unless_replaced(Ok(answer)).await;
        checked.map_err(|unknown| CellRefusal::new(CellRefusalCode::TimedOut, unknown.message))
    };
    match done.await {
        Ok(answer) => Json(answer).into_response(),
        Err(refusal) => refusal_response(this, &refusal),
    }
}

fn check_secret(this: &Membership, headers: &HeaderMap) -> Result<(), CellRefusal> {
    if this.config.cluster_secret.admit(headers).is_some() {
        return Ok(());
    }
    Err(CellRefusal::new(
        CellRefusalCode::Unauthenticated,
        "the cluster secret is missing or wrong",
    ))
}

fn refusal_response(this: &Membership, refusal: &CellRefusal) -> Response {
    let status = StatusCode::from_u16(refusal.code.status());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (status, Json(refusal)).into_response();
    if refusal.code == CellRefusalCode::NotLeader
        && let Some(Ok(leader)) = this
            .tracker
            .other_leader()
            .map(|leader| HeaderValue::try_from(leader.address))
    {
        let name = HeaderName::from_static(LEADER);
        response.headers_mut().insert(name, leader);
    }
    response
}
