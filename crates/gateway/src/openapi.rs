//! Serves the OpenAPI description, from which tools generate clients and tests.
//!
//! `openapi.json` is written by hand and served unchanged. The tests compare it with the code: every route, every
//! header's name, and every success and failure.

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

use crate::http::envelope::JSON;

/// The OpenAPI 3.1 description of all routes, except those between the nodes of a cluster.
pub const DESCRIPTION: &str = include_str!("../openapi.json");

/// Serves the OpenAPI description. No token is required, since the code that it describes is public.
pub(crate) async fn description() -> impl IntoResponse {
    ([(CONTENT_TYPE, JSON)], DESCRIPTION)
}
