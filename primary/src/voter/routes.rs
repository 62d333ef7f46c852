//! A voter's routes beside the API: the replicas' stream, and the requests of other voters.

use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_cells::{Operations, Voter};
use tidemark_directory::{not_leader, reply};
use tidemark_host::Deadline;
use tidemark_net::{require_certificate, unauthorized};
use tidemark_protocol::contract::DEADLINE_DEFAULT;
use tidemark_protocol::{CellId, Failure, Rights, headers, with_causes};
use tidemark_replication::stream::STREAM_PATH;
use tidemark_replication::stream::ancestry::PATH_SUFFIX;

use super::cell_operations::VoterDatabases;
use super::{Primary, erasure, replicas};
use crate::compat::origin_routes;
use crate::databases::ImageServer;
use crate::failures::within;
use crate::history::history_routes;
use crate::leader::erase::CELL_PATH;
use crate::leader::{Leader, Pending};

const REQUEST_BYTES_MAX: usize = 16 << 20;

impl Primary {
    /// Returns the routes for replicas, other voters and `tidemark voters`.
    pub fn routes(self: &Arc<Self>) -> Router {
        let images = ImageServer::routes(
            Arc::clone(&self.databases),
            self.consensus.clone(),
            Arc::clone(&self.shipper),
            self.config.cluster_secret.clone(),
        );
        let databases = VoterDatabases(Arc::clone(self));
        let operations = Operations::new(Arc::clone(&self.resources.cluster), Box::new(databases));
        let mut of_nodes = Router::new()
            .route(STREAM_PATH, get(stream))
            .route(&format!("{STREAM_PATH}{PATH_SUFFIX}"), get(ancestry))
            .route(CELL_PATH, post(erasure::handle_erasure))
            .route(replicas::REPLICAS_PATH, post(replicas::answer_voter))
            .with_state(Arc::clone(self))
            .merge(self.history.rpc.routes())
            .merge(self.membership.node_routes())
            .merge(self.resources.cluster.routes(self.clone()))
            .merge(history_routes(&self.history))
            .merge(origin_routes(Arc::clone(&self.history)))
            .merge(self.moves.routes(self.config.cluster_secret.clone()))
            .merge(operations.node_routes())
            .merge(images);
        if self.config.node_certificates {
            of_nodes = require_certificate(of_nodes);
        }
        of_nodes
            .merge(self.membership.operator_routes())
            .merge(operations.operator_routes())
    }
}

/// Handles another voter's JSON request, if this node leads the cell that the request addresses.
pub(super) async fn answer_as_leader<'p, Q: DeserializeOwned, A: Serialize, F>(
    primary: &'p Primary,
    request: Request,
    work: impl FnOnce(Leader<'p>, Q) -> F,
) -> Response
where
    F: Future<Output = Result<A, Failure>>,
{
    let (head, body) = request.into_parts();
    if primary.config.cluster_secret.admit(&head.headers).is_none() {
        return unauthorized();
    }
    let addressed = head.headers.get(headers::CELL);
    let addressed = addressed.and_then(|it| it.to_str().ok()?.parse::<CellId>().ok());
    if addressed != Some(primary.catalogue.directory.own()) {
        return not_leader(None);
    }
    if primary.tracker.term().is_none() {
        return not_leader(primary.catalogue.other_leader());
    }
    let deadline = Deadline::after(DEADLINE_DEFAULT);
    let answer = async move {
        let body = within(deadline, to_bytes(body, REQUEST_BYTES_MAX)).await?;
        let body = body.map_err(|error| Failure::unavailable(with_causes(&error)))?;
        let message = serde_json::from_slice(&body);
        let message = message.map_err(|error| Failure::unavailable(with_causes(&error)))?;
        let leader = primary.confirmed_leader(deadline).await?;
        let pending = Pending::confirmed_if_ok(work(leader, message).await);
        let call = deadline.call(Rights::ALL, None);
        let (answer, _) = leader.release(pending, &call).await?;
        Ok(answer)
    };
    reply(answer.await)
}

async fn stream(
    State(primary): State<Arc<Primary>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(admitted) = primary.config.cluster_secret.admit_replica(&headers) else {
        return unauthorized();
    };
    let Some(cluster) = primary.catalogue.get().map(|catalogue| catalogue.cluster()) else {
        return refuse_replica(&primary);
    };
    if let Some(term) = primary.tracker.term()
        && !primary.tracker.wait_replacement_check(term).await
    {
        return refuse_replica(&primary);
    }
    let accepted = Arc::clone(&primary.shipper).accept_stream(cluster, admitted, &headers, upgrade);
    accepted.await.unwrap_or_else(|| refuse_replica(&primary))
}

/// Accepts the WebSocket on which a replica checks whether its states from before a restore are in this cell's history.
async fn ancestry(
    State(primary): State<Arc<Primary>>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some(admitted) = primary.config.cluster_secret.admit_replica(&headers) else {
        return unauthorized();
    };
    match upgrade {
        Ok(upgrade) => Arc::clone(&primary.shipper).accept_ancestry(admitted, upgrade),
        Err(rejection) => rejection.into_response(),
    }
}

/// Refuses a replica, and names the leader if this node knows it.
fn refuse_replica(primary: &Primary) -> Response {
    not_leader(primary.catalogue.other_leader())
}
