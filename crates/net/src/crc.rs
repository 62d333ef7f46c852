//! CRCs for HTTP between nodes: adds one to an outgoing request, and checks the one in the response.

use axum::http::{HeaderMap, Response, request};
use bytes::Bytes;
use tidemark_protocol::crc::{BodyCrc, CrcError, MessageCrc, body_crc};
use tidemark_protocol::headers::CRC_HEADER;

/// Returns the headers in the form that a CRC covers.
pub fn header_pairs(headers: &HeaderMap) -> impl Iterator<Item = (&str, &[u8])> {
    let pairs = headers.iter();
    pairs.map(|(name, value)| (name.as_str(), value.as_bytes()))
}

/// Adds a CRC to a request.
pub(crate) fn with_crc(request: request::Builder, body: &Bytes) -> request::Builder {
    let (Some(method), Some(url)) = (request.method_ref(), request.uri_ref()) else {
        // The URL is invalid. Sending the request reports that.
        return request;
    };
    let words = [
        method.as_str(),
        url.path_and_query().map_or("/", |it| it.as_str()),
    ];
    let headers = request.headers_ref().into_iter().flat_map(header_pairs);
    let guard = MessageCrc::of(&words, headers, Some(body_crc([&body[..]])));
    request.header(CRC_HEADER, guard.to_string())
}

/// Checks a response's CRC. A response without one passes: it came from another program, or the header's name was corrupted.
pub fn check_crc(response: &Response<Bytes>) -> Result<(), CrcError> {
    let Some(text) = response.headers().get(CRC_HEADER) else {
        return Ok(());
    };
    let guard: MessageCrc = text.to_str().map_err(|_| CrcError::Missing)?.parse()?;
    let status = response.status();
    let Some(expected) = guard.check_head(&[status.as_str()], header_pairs(response.headers()))?
    else {
        return Ok(());
    };
    let mut crc = BodyCrc::default();
    crc.update(response.body());
    crc.check(expected)
}
