//! The names of the headers that several modules use, and readers for their values.

use std::str::FromStr;

use axum::http::header::{AsHeaderName, HOST};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use tidemark_protocol::headers;

pub const AT_LEAST: HeaderName = HeaderName::from_static(headers::AT_LEAST);
pub const BOOKMARK: HeaderName = HeaderName::from_static(headers::BOOKMARK);
pub const CLAIMS: HeaderName = HeaderName::from_static(headers::CLAIMS);
pub const CLUSTER: HeaderName = HeaderName::from_static(headers::CLUSTER);
pub const DELIVERED: HeaderName = HeaderName::from_static(headers::DELIVERED);
pub const ENTRY_REGION: HeaderName = HeaderName::from_static(headers::ENTRY_REGION);
pub const FORWARDED_BY: HeaderName = HeaderName::from_static(headers::FORWARDED_BY);
pub const REQUEST_ID: HeaderName = HeaderName::from_static(headers::REQUEST_ID);
pub const RETRY: HeaderName = HeaderName::from_static(headers::RETRY);
pub const TICKET: HeaderName = HeaderName::from_static(headers::TICKET);
pub const WROTE: HeaderName = HeaderName::from_static(headers::WROTE);
/// The host that the client used, as passed on by proxies and nodes. `FORWARDED_PROTO` has the scheme.
pub const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// A node asks for zstd in this header.
pub const NODE_ACCEPT_ENCODING: HeaderName = HeaderName::from_static("tidemark-accept-encoding");
/// Marks a response between nodes as compressed. `NODE_LENGTH` has its uncompressed length, if known.
pub const NODE_ENCODING: HeaderName = HeaderName::from_static("tidemark-content-encoding");
pub const NODE_LENGTH: HeaderName = HeaderName::from_static("tidemark-content-length");
pub const ZSTD: HeaderValue = HeaderValue::from_static("zstd");
pub const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Returns the header with the client's host, unless a proxy has set it already.
pub fn forwarded_host(incoming: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
    if incoming.contains_key(&FORWARDED_HOST) {
        return None;
    }
    Some((FORWARDED_HOST, incoming.get(HOST)?.clone()))
}

/// Returns the value of a header, unless it is missing or not plain text.
pub fn text(from: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    from.get(name)?.to_str().ok()
}

/// Returns the value of a header, unless it is missing or malformed.
pub fn parsed<T: FromStr>(from: &HeaderMap, name: impl AsHeaderName) -> Option<T> {
    text(from, name)?.parse().ok()
}

/// Returns the elements of a header that is a list with commas, over all its lines.
pub fn list(from: &HeaderMap, name: impl AsHeaderName) -> impl Iterator<Item = &str> {
    let lines = from.get_all(name).into_iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}
