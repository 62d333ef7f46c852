//! Gives fuzz targets access to this crate's private decoders.
//!
//! Each function takes what a client may send, and parses or refuses it. A panic is a finding.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use tidemark_protocol::headers;
use tidemark_protocol::value::without_params;

use crate::http::options::RequestOptions;
use crate::statistics;

/// The headers that the gateway reads, in the order in which [`request_options`] takes their values.
pub const HEADERS: [&str; 6] = [
    headers::BOOKMARK,
    headers::READ,
    headers::DEADLINE,
    headers::VALUES,
    headers::REQUEST_ID,
    headers::ON_MISS,
];

/// Reads the options of a request. The values go to [`HEADERS`] in rotation, and empty ones are left out.
pub fn request_options<'v>(values: impl IntoIterator<Item = &'v [u8]>) {
    let mut map = HeaderMap::new();
    for (name, value) in HEADERS.iter().cycle().zip(values).take(24) {
        if let Ok(value) = HeaderValue::from_bytes(value)
            && !value.is_empty()
        {
            map.append(HeaderName::from_static(name), value);
        }
    }
    if let Ok(options) = RequestOptions::read(&map) {
        let _ = options.remaining();
    }
}

/// Returns a client's SQL as the statistics show it, without its literals.
pub fn query_text(sql: &str) -> String {
    statistics::without_literals(&[without_params(sql)])
}
