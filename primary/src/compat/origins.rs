//! `POST /tidemark/v1/cell/origins`: checks whether a member still has the past state from which a branch was created.
//!
//! The body is the [`Origin`] as text. A member responds 204 if its history has that state, and pins it until the catalogue has had
//! time to list the branch. Of the two releases numbered 0.1.0, the first lacks this route, and only the second needs the pin.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use futures_util::future::join_all;
use tidemark_consensus::MemberStatus;
use tidemark_net::{PeerHttpError, read_body};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{Failure, NodeId};
use tokio::time::timeout;

use crate::history::{BODY_BYTES_MAX, PastStates};

const ORIGINS_PATH: &str = "/tidemark/v1/cell/origins";
/// Time for a member to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl PastStates {
    /// Returns another voter whose history retains `origin`, if any.
    pub(crate) async fn voter_that_keeps(&self, origin: Origin) -> Option<NodeId> {
        let mut answers = self.ask_members(origin).await.into_iter();
        answers.find_map(|(member, keeps)| (keeps && member.voter).then_some(member.node))
    }

    /// Asks each other member to retain `origin`. Returns the members, and whether each confirmed.
    async fn ask_members(&self, origin: Origin) -> Vec<(MemberStatus, bool)> {
        let members = self.consensus.members().members.into_iter();
        let others = members.filter(|member| member.node != self.config.node);
        let answers = others.map(async |member| {
            let kept = self.ask_to_keep(&member, origin).await;
            if let Err(reason) = &kept {
                let node = member.node;
                tracing::info!(%node, %origin, reason, "a member does not confirm the origin of a branch");
            }
            (member, kept.is_ok())
        });
        join_all(answers).await
    }

    async fn ask_to_keep(&self, member: &MemberStatus, origin: Origin) -> Result<(), String> {
        let request = self.request_to(member, ORIGINS_PATH, origin.to_string().into());
        let answer = request.exchange(RESPONSE_TIMEOUT, BODY_BYTES_MAX);
        let answer = answer.await.map_err(|error| error.to_string())?;
        match answer.status() {
            StatusCode::NO_CONTENT => Ok(()),
            _ => Err(PeerHttpError::Refused(answer.into()).to_string()),
        }
    }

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
