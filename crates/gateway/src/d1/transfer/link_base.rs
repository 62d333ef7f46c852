//! Builds links that lead back to the host that the client used.
//!
//! The client may not be able to reach the leader, but it has just reached that host. A proxy or a forwarding node
//! reports it in `x-forwarded-host` and `x-forwarded-proto`. The gateway trusts these headers only for this purpose: a
//! client that forges them gets a bad link and nothing else.

use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName};
use tidemark_protocol::{Failure, FailureKind};

use crate::http::header::{self, FORWARDED_HOST, FORWARDED_PROTO};
use crate::transfer::Secret;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Upload,
    Download,
}

/// The scheme and host of a client's links.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LinkBase {
    scheme: &'static str,
    host: Authority,
}

impl LinkBase {
    /// Reads them from the client's headers.
    pub(super) fn back(headers: &HeaderMap) -> Result<Self, Failure> {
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
            Some(host) => Ok(Self { scheme, host }),
            None => {
                let text = format!("Invalid header: {name} => '{given}' is not a host");
                Err(Failure::new(FailureKind::BadRequest, text))
            }
        }
    }

    pub(super) fn url(&self, purpose: Purpose, secret: Secret) -> String {
        let folder = match purpose {
            Purpose::Upload => "uploads",
            Purpose::Download => "downloads",
        };
        let Self { scheme, host } = self;
        format!("{scheme}://{host}/tidemark/v1/{folder}/{secret}")
    }
}

/// Returns the first value of a list. With several proxies, that is what the client itself used.
fn first<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    Some(header::text(headers, name)?.split(',').next()?.trim())
}
