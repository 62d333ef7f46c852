//! The headers in which proxies and nodes pass on the host and scheme that the client used.

use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderName, HeaderValue};

pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Returns the header with the client's host, unless a proxy has set it already.
pub(crate) fn forwarded_host(came: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
    if came.contains_key(&FORWARDED_HOST) {
        return None;
    }
    Some((FORWARDED_HOST, came.get(HOST)?.clone()))
}
