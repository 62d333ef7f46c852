//! `POST /tidemark/v1/cell/origins`: checks whether a member still has the past state from which a branch was created.
//!
//! The body is the [`Origin`] as text. A member responds 204 if its history has that state, and pins it until the catalogue has had
//! time to list the branch. Only leaders up to 0.5.0 ask.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use tidemark_net::read_body;
use tidemark_protocol::Failure;
use tidemark_protocol::catalogue::Origin;
use tokio::time::timeout;

use crate::history::{BODY_BYTES_MAX, PastStates};

const ORIGINS_PATH: &str = "/tidemark/v1/cell/origins";
/// Time for a member to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl PastStates {
    async fn keep_for_leader(&self, origin: Origin) -> Result<(), Failure> {
        self.wait_applied(origin).await;
        let catalogue = self.catalogue.require()?;
        self.pin_origin(&catalogue, origin).await.map(drop)
    }
}

pub(crate) fn origin_routes(history: Arc<PastStates>) -> Router {
    let routes = Router::new().route(ORIGINS_PATH, post(serve_pin));
    routes.with_state(history)
}

async fn serve_pin(State(history): State<Arc<PastStates>>, body: Body) -> Response {
    let kept = timeout(RESPONSE_TIMEOUT, async {
        let body = read_body(body, BODY_BYTES_MAX, RESPONSE_TIMEOUT).await.ok();
        let origin = body.and_then(|body| Origin::parse(std::str::from_utf8(&body).ok()?));
        let malformed = || Failure::bad_request("the body names no state");
        history.keep_for_leader(origin.ok_or_else(malformed)?).await
    });
    match kept.await {
        Ok(Ok(())) => StatusCode::NO_CONTENT.into_response(),
        Ok(Err(failure)) => (StatusCode::CONFLICT, failure.message).into_response(),
        Err(_elapsed) => StatusCode::REQUEST_TIMEOUT.into_response(),
    }
}
