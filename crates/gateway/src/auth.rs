//! Who may use the API: whoever has a token; without tokens, whatever runs on this machine, but for the
//! web pages that its browsers show.
//!
//! Tokens of the file open everything. A signed one says itself what it opens.
//!
//! A browser sends the requests of any page to a loopback address, and some need no leave of the server.
//! It says so itself, though: `Origin` on all that may change something, `Sec-Fetch-Site` on everything.
//!
//! Trap: whoever owns a name can make it lead to this machine once a page has come from there. What that page reads
//! has no `Origin`, and is of the same site; the name in `Host` is all that gives it away. What may change something
//! may come under any name: a Worker's binding calls every node the same.

use std::net::{IpAddr, SocketAddr};

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use tidemark_protocol::{Failure, FailureKind};

use crate::access::audit::Who;
use crate::access::{Keyring, Leave};

/// Cloudflare's older way to name a token, beside `x-auth-email`, which says nothing here.
const AUTH_KEY: HeaderName = HeaderName::from_static("x-auth-key");
pub(crate) const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Who is let in.
pub(crate) struct Tokens {
    /// With nothing on it, the API is open.
    keyring: Keyring,
    /// What this node is called, besides its loopback addresses.
    names: Vec<String>,
}

impl Tokens {
    /// `urls` are those by which other nodes know this one.
    pub(crate) fn new(keyring: Keyring, urls: &[String]) -> Self {
        let names = urls.iter().filter_map(|url| url.parse::<Uri>().ok());
        let names = names.filter_map(|url| url.host().map(str::to_owned));
        Self {
            keyring,
            names: names.collect(),
        }
    }

    /// Whose request it is, and what it may do by the token that it carries, or as it comes from where none is needed.
    /// `now_ms`: milliseconds since 1970. `is_revoked` knows the identifiers of tokens that were called back.
    pub(crate) fn check(
        &self,
        head: &Parts,
        now_ms: u64,
        is_revoked: impl FnOnce(&str) -> bool,
    ) -> (Who, Result<Leave, Failure>) {
        let headers = &head.headers;
        if self.keyring.is_empty() {
            let is_rebound = head.method.is_safe() && !self.is_called(headers);
            let leave = if is_rebound || is_foreign_page(headers) {
                let text = "Without tokens, pages of other sites may not use this node";
                Err(Failure::new(FailureKind::Forbidden, text))
            } else {
                Ok(Leave::Everything)
            };
            return (Who::Anybody, leave);
        }
        let given = headers
            .get(AUTHORIZATION)
            .and_then(|value| bearer(value.as_bytes()))
            .or_else(|| headers.get(AUTH_KEY).map(HeaderValue::as_bytes));
        if let Some(who) = given.and_then(|given| self.keyring.opens_everything(given)) {
            return (who, Ok(Leave::Everything));
        }
        match given.and_then(|given| self.keyring.signed(given)) {
            Some(signed) => {
                let (who, meant) = (signed.who(), self.keyring.check_audience(&signed));
                (who, meant.and_then(|()| signed.leave(now_ms, is_revoked)))
            }
            None => {
                let refused = Failure::new(FailureKind::Unauthenticated, "Authentication error");
                (Who::Stranger, Err(refused))
            }
        }
    }

    /// Whether the request goes to a host that is this node, if it says to which.
    fn is_called(&self, headers: &HeaderMap) -> bool {
        headers.get_all(HOST).iter().all(|host| {
            let host = host.to_str().unwrap_or_default();
            let Ok(authority) = host.parse::<Authority>() else {
                return false;
            };
            let is_own = |name: &String| name.eq_ignore_ascii_case(authority.host());
            is_loopback_host(authority.host()) || self.names.iter().any(is_own)
        })
    }
}

/// Whether a browser says that the page of another site is asking. A page is the node's own if it came from
/// where the request goes, by an address of this machine: a name may be made to lead here by anybody.
fn is_foreign_page(headers: &HeaderMap) -> bool {
    // One look at the few names that there are costs less than a search for each.
    if !headers
        .keys()
        .any(|name| *name == ORIGIN || *name == SEC_FETCH_SITE)
    {
        return false;
    }
    if headers
        .get(SEC_FETCH_SITE)
        .is_some_and(|site| site == "cross-site")
    {
        return true;
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    headers.get_all(ORIGIN).iter().any(|origin| {
        let origin = origin.to_str().unwrap_or_default();
        let plain = origin.strip_prefix("http://");
        let origin = plain.or_else(|| origin.strip_prefix("https://"));
        !origin.is_some_and(|origin| Some(origin) == host && is_loopback(origin))
    })
}

/// Whether `authority`, of a URL, can only be this machine.
fn is_loopback(authority: &str) -> bool {
    if let Ok(address) = authority.parse::<SocketAddr>() {
        return address.ip().is_loopback();
    }
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, "80"));
    if port.parse::<u16>().is_err() {
        return false;
    }
    is_loopback_host(host)
}

/// The same of its host.
fn is_loopback_host(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The token of `Bearer <token>`; the scheme's name has no case.
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| token.trim_ascii())
}
