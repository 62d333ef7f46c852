//! Builds upload and download URLs on the host that the client used, since it may be unable to reach the leader.
//!
//! A proxy or a forwarding node passes the original address in `x-forwarded-host`, `x-forwarded-proto` and `x-forwarded-prefix`.
//! These headers only affect the URLs, so a client that forges them just gets a broken link.

use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName};
use tidemark_gateway::http::header::{self, FORWARDED_HOST, FORWARDED_PROTO};
use tidemark_protocol::Failure;
use tidemark_protocol::placement::CellId;

use crate::transfer_state::Secret;

/// A proxy reports here what it has removed from the start of the path.
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Upload,
    Download,
}

/// The scheme, host and path prefix of a client's links.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LinkBase {
    scheme: &'static str,
    host: Authority,
    prefix: String,
}

impl LinkBase {
    /// Reads the scheme, host and prefix that the client used from the request's headers.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Failure> {
        let name = if headers.contains_key(&FORWARDED_HOST) {
            FORWARDED_HOST
        } else {
            HOST
        };
        let given = first(headers, &name).unwrap_or_default();
        let host: Option<Authority> = given.parse().ok();
        let host = host.filter(|host| !host.as_str().contains('@'));
        let scheme = match first(headers, &FORWARDED_PROTO) {
            Some("https") => "https",
            _ => "http",
        };
        match host {
            Some(host) => Ok(Self {
                scheme,
                host,
                prefix: prefix(headers)?,
            }),
            None => {
                let text = format!("Invalid header: {name} => '{given}' is not a host");
                Err(Failure::bad_request(text))
            }
        }
    }

    /// Returns the host with the prefix.
    pub(crate) fn without_scheme(&self) -> String {
        format!("{}{}", self.host, self.prefix)
    }

    pub(super) fn url(&self, purpose: Purpose, secret: Secret, cell: CellId) -> String {
        let folder = match purpose {
            Purpose::Upload => "uploads",
            Purpose::Download => "downloads",
        };
        let (scheme, host, prefix) = (self.scheme, &self.host, &self.prefix);
        let url = format!("{scheme}://{host}{prefix}/tidemark/v1/{folder}/{secret}");
        // A link has no database name to route by, so it includes the cell that issued it.
        match cell {
            CellId::HOME => url,
            cell => format!("{url}-{cell}"),
        }
    }
}

/// Returns the prefix as `/a/b`, or an empty one. Each of several proxies may have added its part.
fn prefix(headers: &HeaderMap) -> Result<String, Failure> {
    let parts = header::list(headers, FORWARDED_PREFIX).flat_map(|path| path.split('/'));
    let parts = parts.filter(|part| !part.is_empty());
    let prefix: String = parts.flat_map(|part| ["/", part]).collect();
    let is_of_path = |c: char| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+;=:@".contains(c);
    if !prefix.chars().all(is_of_path) {
        let text = format!("Invalid header: {FORWARDED_PREFIX} => '{prefix}' is not a path");
        return Err(Failure::bad_request(text));
    }
    Ok(prefix)
}

/// Returns the first value of a list. With several proxies, that is what the client itself used.
fn first<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    Some(header::text(headers, name)?.split(',').next()?.trim())
}
