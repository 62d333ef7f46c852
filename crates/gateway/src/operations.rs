//! What operators and their machines ask for.

use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::text;
use serde::{Deserialize, Serialize};
use tidemark_protocol::node::{NodeStatus, RefusedSource};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, headers};

use crate::ask::Ask;
use crate::envelope;
use crate::gateway::Gateway;
use crate::metrics::{Route, exposition};
use crate::names::{bad_path, check_database, missing};
use crate::primary::{Primary, ask_primary, looked};

/// How the catalogue is called where it may be looked at.
const CATALOGUE: &str = "catalogue";
const CLUSTER: HeaderName = HeaderName::from_static(headers::CLUSTER);
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The answer of [`status`].
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    status: NodeStatus,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused: Vec<RefusedSource>,
}

/// This node's account of itself; never the primary's.
pub(crate) async fn status(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let ask = Ask::read(&head.headers)?;
        let status = looked(&ask, async { Ok(gateway.node.status().await) }).await?;
        let refused = gateway.node.refused();
        Ok(envelope::success(&Status { status, refused }, None))
    };
    gateway.answer(Route::Status, &head, work).await
}

/// Checks this node's copy; never the primary's.
pub(crate) async fn verify(
    State(gateway): State<Arc<Gateway>>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let Path(name) = path.map_err(|rejection| bad_path(&rejection))?;
        let ask = Ask::read(&head.headers)?;
        let database = if name == CATALOGUE {
            DatabaseId::CATALOGUE
        } else {
            check_database(&name)?;
            gateway
                .node
                .resolve(&name)
                .ok_or_else(|| missing(&gateway.node, &name))?
        };
        let verification = looked(&ask, gateway.node.verify(database)).await?;
        Ok(envelope::success(&verification, None))
    };
    gateway.answer(Route::Verify, &head, work).await
}

/// How far each replica has a database, as the node that leads sees it.
pub(crate) async fn replicas(
    State(gateway): State<Arc<Gateway>>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let Path(name) = path.map_err(|rejection| bad_path(&rejection))?;
        check_database(&name)?;
        let ask = Ask::read(&head.headers)?;
        match ask_primary(&gateway, &head, &ask).await? {
            Primary::Said(response) => return Ok(response),
            Primary::Gone(failure) => return Err(failure),
            Primary::Here => {}
        }
        let found = gateway.node.resolve(&name);
        let database = found.ok_or_else(|| missing(&gateway.node, &name))?;
        let replicas = looked(&ask, gateway.node.replicas(database)).await?;
        Ok(envelope::success(&replicas, None))
    };
    gateway.answer(Route::Status, &head, work).await
}

/// The process lives.
pub(crate) async fn health() -> &'static str {
    "ok"
}

/// What a node must have done to count as ready.
#[derive(Deserialize)]
pub(crate) struct ReadyQuery {
    /// A voter must have caught up with its cell.
    #[serde(default)]
    caught_up: bool,
}

/// The node can serve.
pub(crate) async fn ready(
    State(gateway): State<Arc<Gateway>>,
    query: Result<Query<ReadyQuery>, QueryRejection>,
) -> Response {
    // Only `caught_up` can be malformed, and then the caller has asked for it.
    let must_catch_up = query.map_or(true, |Query(query)| query.caught_up);
    let ready = gateway.node.ready().and_then(|()| {
        if must_catch_up && !gateway.node.has_caught_up() {
            let why = "this voter has not caught up with its cell yet";
            return Err(Failure::new(FailureKind::Unavailable, why));
        }
        Ok(())
    });
    match ready {
        // Signed: whoever was told of a node at this address sees whether it is that one, before it sends a token.
        Ok(()) => {
            let mut response = gateway.signed("ready".into_response());
            if let Some(cluster) = gateway.node.cluster() {
                let value = HeaderValue::try_from(cluster.to_string()).expect("hex digits");
                response.headers_mut().insert(CLUSTER, value);
            }
            response
        }
        Err(failure) => {
            let mut response = envelope::failure(&failure);
            // Load balancers look for this one alone.
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            gateway.signed(response)
        }
    }
}

/// Which metrics are wanted.
#[derive(Deserialize)]
pub(crate) struct MetricsQuery {
    /// Those of this family alone.
    family: Option<String>,
}

/// The metrics of the process: as OpenMetrics, or in the older text format for clients that accept that alone.
pub(crate) async fn metrics(
    State(gateway): State<Arc<Gateway>>,
    query: Result<Query<MetricsQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let mut out = String::new();
    text::encode(&mut out, &gateway.handles.registry).expect("a String takes every write");
    // A collector whose query says something else gets everything.
    if let Ok(Query(MetricsQuery {
        family: Some(family),
    })) = query
    {
        out = exposition::only(&out, &family);
    }
    if exposition::is_plain_wanted(&headers) {
        let out = exposition::plain(&out);
        return ([(CONTENT_TYPE, exposition::PLAIN)], out).into_response();
    }
    ([(CONTENT_TYPE, OPENMETRICS)], out).into_response()
}
