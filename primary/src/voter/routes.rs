//! A voter's routes beside the API: the replicas' stream, and the requests of other voters.

use std::sync::Arc;

use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_cells::{Operations, Voter, addressed_cell, term_if_leading};
use tidemark_consensus::raft_routes;
use tidemark_directory::{not_leader, reply};
use tidemark_host::Deadline;
use tidemark_net::{AuthorizedPeer, Sender, admit_only, read_json, require_certificate};
use tidemark_protocol::contract::DEADLINE_DEFAULT;
use tidemark_protocol::{Failure, Rights};
use tidemark_replication::stream::STREAM_PATH;
use tidemark_replication::stream::ancestry::PATH_SUFFIX;

use super::cell_operations::VoterDatabases;
use super::{Primary, erasure, replicas};
use crate::compat::origin_routes;
use crate::databases::ImageServer;
use crate::history::history_routes;
use crate::leader::erase::CELL_PATH;
use crate::leader::{Leader, Pending};

const REQUEST_BYTES_MAX: usize = 16 << 20;

impl Primary {
    /// Returns the routes for replicas, other voters and operators. This is the one place that says who may use each.
    pub fn routes(self: &Arc<Self>) -> Router {
        let (cluster, secret) = (&self.resources.cluster, &self.config.cluster_secret);
        let images = ImageServer::routes(
            Arc::clone(&self.databases),
            self.consensus.clone(),
            Arc::clone(&self.shipper),
        );
        let databases = VoterDatabases(Arc::clone(self));
        let operations = Operations::new(Arc::clone(cluster), Box::new(databases));
        let threads = Arc::clone(&self.context.environment.threads);
        let of_replicas = Router::new()
            .route(STREAM_PATH, get(stream))
            .route(&format!("{STREAM_PATH}{PATH_SUFFIX}"), get(ancestry))
            .with_state(Arc::clone(self))
            .merge(cluster.read_routes(self.clone()));
        let of_voters = Router::new()
            .route(CELL_PATH, post(erasure::handle_erasure))
            .route(replicas::REPLICAS_PATH, post(replicas::answer_voter))
            .with_state(Arc::clone(self))
            .merge(self.membership.node_routes())
            .merge(cluster.voter_routes())
            .merge(tidemark_moves::past::cell_routes(
                self.history.clone(),
                threads,
            ))
            .merge(self.moves.routes())
            .merge(operations.node_routes())
            .merge(images);
        let of_members = history_routes(&self.history)
            .merge(origin_routes(self.history.clone()))
            .merge(raft_routes(self.consensus.clone()));
        let member = Sender::VoterNaming(self.config.node, self.consensus.incarnation());
        let mut of_nodes = admit_only(Sender::AnyNode, secret, of_replicas)
            .merge(admit_only(Sender::Voter, secret, of_voters))
            .merge(admit_only(member, secret, of_members));
        if self.config.node_certificates {
            of_nodes = require_certificate(of_nodes);
        }
        let of_operators = self
            .membership
            .operator_routes()
            .merge(operations.operator_routes());
        of_nodes.merge(admit_only(Sender::Voter, secret, of_operators))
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
    let (catalogue, addressed) = (&*primary.catalogue, addressed_cell(&head.headers));
    let term = primary.tracker.term();
    if let Err(refusal) = term_if_leading(catalogue, &catalogue.directory, addressed, term) {
        return *refusal;
    }
    let deadline = Deadline::after(DEADLINE_DEFAULT);
    let answer = async move {
        let message = read_json(body, REQUEST_BYTES_MAX, deadline.limit).await;
        let message = message.map_err(|error| Failure::unavailable(error.to_string()))?;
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
    Extension(admitted): Extension<AuthorizedPeer>,
    headers: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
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
    Extension(admitted): Extension<AuthorizedPeer>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    match upgrade {
        Ok(upgrade) => Arc::clone(&primary.shipper).accept_ancestry(admitted, upgrade),
        Err(rejection) => rejection.into_response(),
    }
}

/// Refuses a replica, and names the leader if this node knows it.
fn refuse_replica(primary: &Primary) -> Response {
    not_leader(primary.catalogue.other_leader())
}
