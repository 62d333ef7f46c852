//! A voter's routes beside the API: the replicas' stream, and the requests of other voters.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use tidemark_cells::{Operations, Voter};
use tidemark_directory::not_leader;
use tidemark_net::{require_certificate, unauthorized};
use tidemark_replication::stream::STREAM_PATH;
use tidemark_replication::stream::ancestry::PATH_SUFFIX;

use super::{Primary, erasure};
use crate::cells::operations::VoterDatabases;
use crate::compat::origin_routes;
use crate::databases::ImageServer;
use crate::history::history_routes;
use crate::leader::erase::CELL_PATH;

impl Primary {
    /// Returns the routes for replicas, other voters and `tidemark cell`.
    pub fn routes(self: &Arc<Self>) -> Router {
        let images = ImageServer::routes(
            Arc::clone(&self.databases),
            self.consensus.clone(),
            Arc::clone(&self.shipper),
            self.config.cluster_secret.clone(),
        );
        let databases = VoterDatabases {
            history: Arc::clone(&self.history),
            moves: Arc::clone(&self.moves),
        };
        let operations = Operations::new(Arc::clone(&self.resources.cluster), Box::new(databases));
        let mut of_nodes = Router::new()
            .route(STREAM_PATH, get(stream))
            .route(&format!("{STREAM_PATH}{PATH_SUFFIX}"), get(ancestry))
            .route(CELL_PATH, post(erasure::answer_home))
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
        && !primary.tracker.passes_check(term).await
    {
        return refuse_replica(&primary);
    }
    let accepted = Arc::clone(&primary.shipper).accept_stream(cluster, admitted, &headers, upgrade);
    accepted.await.unwrap_or_else(|| refuse_replica(&primary))
}

/// A replica's questions about its states from before a restore.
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
