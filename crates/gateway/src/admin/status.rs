//! Reports the status of this node and of the cluster.

use axum::extract::Request;
use axum::response::Response;
use serde::Serialize;
use tidemark_protocol::node::{NodeStatus, RefusedSource};

use crate::gateway::Shared;
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::metrics::Route;

#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    status: NodeStatus,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused: Vec<RefusedSource>,
}

/// Returns this node's status. The request is never forwarded.
pub(crate) async fn status(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let options = RequestOptions::read(&head.headers)?;
        let status = async { Ok(gateway.node.status().await) };
        let status = options.within_deadline(status).await?;
        let refused = gateway.node.refused();
        Ok(envelope::success(&Status { status, refused }, None))
    };
    gateway.answer(Route::Status, &head, work).await
}

/// Returns the leader's map of the cluster, or this node's if the leader does not answer.
pub(crate) async fn cluster(gateway: Shared, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let options = RequestOptions::read(&head.headers)?;
        // Whatever keeps the leader from answering, this node can still describe itself.
        if !options.forwarded
            && let Ok(Some(response)) = gateway.route(None).forward_read(&head, &options).await
            && response.status().is_success()
        {
            return Ok(response);
        }
        let map = async { Ok(gateway.node.map(gateway.url.as_deref()).await) };
        let map = options.within_deadline(map).await?;
        Ok(envelope::success(&map, None))
    };
    gateway.answer(Route::Status, &head, work).await
}
