//! Answers health checks, readiness checks and metrics scrapes.

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::text;
use serde::Deserialize;
use tidemark_protocol::headers::BROKEN_LINKS;
use tidemark_protocol::{Failure, RequestId};

use crate::gateway::Shared;
use crate::http::envelope;
use crate::http::header::CLUSTER;
use crate::metrics::exposition;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Names a request whose answer is late.
#[derive(Deserialize)]
pub(crate) struct HealthQuery {
    request: RequestId,
    /// The base URL to which the client sent the request.
    url: String,
}

/// Answers as long as the process lives. If the query names a request, the answer says whether this node works on it.
pub(crate) async fn health(
    gateway: Shared,
    query: Result<Query<HealthQuery>, QueryRejection>,
) -> (StatusCode, &'static str) {
    let query = query.ok();
    match query.and_then(|Query(it)| gateway.running.contains(&it.url, it.request)) {
        Some(true) => (StatusCode::ACCEPTED, "running"),
        Some(false) => (StatusCode::ACCEPTED, "absent"),
        None => (StatusCode::OK, "ok"),
    }
}

/// What a node must have done to count as ready.
#[derive(Deserialize)]
pub(crate) struct ReadyQuery {
    /// A voter must have caught up with its cell.
    #[serde(default)]
    caught_up: bool,
}

/// Answers whether the node can serve.
pub(crate) async fn ready(
    gateway: Shared,
    query: Result<Query<ReadyQuery>, QueryRejection>,
) -> Response {
    // Only `caught_up` can be malformed, so a parse error means that the client passed it.
    let must_catch_up = query.map_or(true, |Query(query)| query.caught_up);
    let ready = gateway.health.ready().and_then(|()| {
        if must_catch_up && !gateway.health.has_caught_up() {
            let why = "this voter has not caught up with its cell yet";
            return Err(Failure::unavailable(why));
        }
        gateway.health.check_lag()
    });
    let mut response = match ready {
        // The answer names the node, so that a client can check that it is the expected one before it sends a token.
        Ok(()) => {
            let mut response = gateway.with_served_by("ready".into_response());
            if let Some(cluster) = gateway.health.cluster() {
                let value = HeaderValue::try_from(cluster.to_string()).expect("hex digits");
                response.headers_mut().insert(CLUSTER, value);
            }
            response
        }
        Err(failure) => {
            let mut response = envelope::failure(&failure);
            // Load balancers look only for this status.
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            gateway.with_served_by(response)
        }
    };
    let links = gateway.health.broken_links().into_iter();
    let links = links.map(|(from, to)| format!("node {:x} does not reach node {:x}", from.0, to.0));
    let links = Vec::from_iter(links).join(", ");
    if !links.is_empty() {
        let value = HeaderValue::try_from(links).expect("plain words");
        response.headers_mut().insert(BROKEN_LINKS, value);
    }
    response
}

#[derive(Deserialize)]
pub(crate) struct MetricsQuery {
    /// Selects one metric family.
    family: Option<String>,
}

/// The metrics of the process: as OpenMetrics, or in the older text format for clients that accept that alone.
pub(crate) async fn metrics(
    gateway: Shared,
    query: Result<Query<MetricsQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let mut out = String::new();
    text::encode(&mut out, &gateway.registry).expect("a String takes every write");
    // A collector with any other query string gets all metrics.
    if let Some(family) = query.ok().and_then(|Query(query)| query.family) {
        out = exposition::filter_family(&out, &family);
    }
    if exposition::is_plain_wanted(&headers) {
        let out = exposition::plain(&out);
        return ([(CONTENT_TYPE, exposition::PLAIN)], out).into_response();
    }
    ([(CONTENT_TYPE, OPENMETRICS)], out).into_response()
}
