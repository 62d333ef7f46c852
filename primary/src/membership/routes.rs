//! The routes of the membership.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_net::read_json;
use tidemark_protocol::cell::{
    CELL_PATH, CellRefusal, CellRefusalCode, JOIN_PATH, REMOVE_PATH, TRANSFER_PATH,
};
use tidemark_protocol::headers::LEADER;

use super::Membership;
use super::leases::{LEASES_ENDED_PATH, LeasesEnded};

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
            .route(LEASES_ENDED_PATH, post(end_leases))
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

async fn introduce(State(this): State<Arc<Membership>>) -> Response {
    Json(this.introduction().await).into_response()
}

async fn join(State(this): State<Arc<Membership>>, request: Request) -> Response {
    answer(&this, request, |join| this.admit(join)).await
}

async fn end_leases(State(this): State<Arc<Membership>>, request: Request) -> Response {
    let note = |ended: LeasesEnded| {
        this.catalogue.shipper.leases.note_ended(ended.term);
        std::future::ready(Ok(()))
    };
    answer(&this, request, note).await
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
        let question = read_json(request.into_body(), REQUEST_BYTES_MAX, BODY_TIMEOUT).await;
        let question = question
            .map_err(|error| CellRefusal::new(CellRefusalCode::BadRequest, error.to_string()))?;
        let answer = work(question).await?;
        let checked = this.tracker.check.ok_unless_replaced(Ok(answer)).await;
        checked.map_err(|unknown| CellRefusal::new(CellRefusalCode::TimedOut, unknown.message))
    };
    match done.await {
        Ok(answer) => Json(answer).into_response(),
        Err(refusal) => refusal_response(this, &refusal),
    }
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
