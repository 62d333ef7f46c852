//! What a request that is passed on says of the way by which its client came.

use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderName, HeaderValue};

pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The host that the client used, unless a proxy has said it already.
pub(crate) fn forwarded_host(came: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
    if came.contains_key(&FORWARDED_HOST) {
        return None;
    }
    Some((FORWARDED_HOST, came.get(HOST)?.clone()))
}
