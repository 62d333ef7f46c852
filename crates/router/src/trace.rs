//! The span of a request, and its place in a trace that a client or another node began (W3C `traceparent`).
//!
//! If spans are turned off, each function costs one comparison, and headers are forwarded unchanged.

use axum::http::HeaderMap;
use axum::http::request::Parts;
use opentelemetry::{Context, global};
use opentelemetry_http::{HeaderExtractor, HeaderInjector};
use tidemark_protocol::trace::TARGET;
use tidemark_protocol::{DatabaseId, Failure, RequestId, Why, headers};
use tracing::field::{Empty, display};
use tracing::{Level, Span, debug_span};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::http::header;

/// Creates the span of a request. The client's `traceparent` header is honoured only if `admitted` is true.
pub fn request(route: &str, head: &Parts, admitted: bool) -> Span {
    let span = debug_span!(
        target: TARGET,
        "request",
        otel.name = route,
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = %head.method,
        http.response.status_code = Empty,
        request = header::text(&head.headers, headers::REQUEST_ID),
        peer = header::text(&head.headers, headers::FORWARDED_BY),
        db = Empty,
        forwarded = Empty,
        failure = Empty,
    );
    if admitted && !span.is_disabled() {
        let incoming = HeaderExtractor(&head.headers);
        let parent = global::get_text_map_propagator(|known| {
            known.extract_with_context(&Context::new(), &incoming)
        });
        // Fails harmlessly if spans are enabled only for logging, without a trace collector.
        let _ = span.set_parent(parent);
    }
    span
}

/// Records the status of the answer.
pub fn answered(span: &Span, status: u16) {
    span.record("http.response.status_code", status);
    if status >= 500 {
        span.record("otel.status_code", "ERROR");
    }
}

pub fn failed(span: &Span, failure: &Failure) {
    span.record("failure", failure.kind.name());
}

/// Records the database in the current span.
pub fn database(database: DatabaseId) {
    if is_enabled() {
        Span::current().record("db", display(database));
    }
}

/// Records in the current span why the request is forwarded.
pub fn forwarded(why: Why) {
    if is_enabled() {
        Span::current().record("forwarded", why.name());
    }
}

/// Creates the span for forwarding a request to `peer`.
pub fn forward(peer: &str, request: Option<RequestId>) -> Span {
    debug_span!(
        target: TARGET,
        "forward",
        otel.kind = "client",
        otel.status_code = Empty,
        http.response.status_code = Empty,
        peer,
        request = request.map(display),
    )
}

/// Adds the headers by which the next node continues the trace of `span`.
pub fn propagate(span: &Span, out: &mut HeaderMap) {
    if !span.is_disabled() {
        let context = span.context();
        let mut out = HeaderInjector(out);
        global::get_text_map_propagator(|known| known.inject_context(&context, &mut out));
    }
}

/// Whether spans are turned on. If not, even the lookup of the current span is skipped.
fn is_enabled() -> bool {
    tracing::enabled!(target: TARGET, Level::DEBUG)
}
