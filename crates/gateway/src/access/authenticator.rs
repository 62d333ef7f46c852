//! Authenticates API requests.
//!
//! If tokens are configured, each request needs one. A token from the token file allows everything, and a signed token lists its own
//! permissions. Without tokens, any local program may use the API. Others could reach it through a proxy, or
//! through a web page in a local browser, so such requests are refused:
//!
//! - A proxy shows in the headers that it adds, in `Host`, or in HTTP/1.0, which nginx sends by default.
//! - Cross-site requests are detected by the browser's `Origin` and `Sec-Fetch-Site` headers.
//! - With DNS rebinding, an attacker's domain resolves to this machine, so the page's GET requests look same-site and have no
//!   `Origin`. Their `Host` shows them too.

use std::net::SocketAddr;

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, Version};
use tidemark_protocol::{Failure, FailureKind, is_loopback_host};

use crate::access::audit::Principal;
use crate::access::keyring::SignedToken;
use crate::access::{Keyring, Permissions};
use crate::http::header::{self, FORWARDED_BY, SEC_FETCH_SITE};

/// Cloudflare's older header for a token. Its companion `x-auth-email` is ignored.
const AUTH_KEY: HeaderName = HeaderName::from_static("x-auth-key");

/// Who sent a request, and its signed token. A request that is admitted without one may do everything.
type Identity = (Principal, Result<Option<SignedToken>, Failure>);

/// Finds the principal and the permissions of a request.
pub struct Authenticator {
    /// If the keyring is empty, the API requires no token.
    pub(crate) keyring: Keyring,
    /// The host names of this node, besides its loopback addresses.
    names: Vec<String>,
}

impl Authenticator {
    /// `urls` are the URLs at which other nodes reach this node.
    pub(crate) fn new(keyring: Keyring, urls: &[String]) -> Self {
        let names = urls.iter().filter_map(|url| url.parse::<Uri>().ok());
        let names = names.filter_map(|url| url.host().map(str::to_owned));
        Self {
            keyring,
            names: names.collect(),
        }
    }

    /// Returns who sent the request, and what it may do. `now_ms` is in milliseconds since 1970. `is_revoked` looks up
    /// a token's identifier.
    pub(crate) fn check(
        &self,
        head: &Parts,
        now_ms: u64,
        is_revoked: impl FnOnce(&str) -> bool,
    ) -> (Principal, Result<Permissions, Failure>) {
        let (who, signed) = self.identify(head, || header_token(&head.headers));
        let permissions = signed.and_then(|signed| match signed {
            Some(signed) => signed
                .check(now_ms, is_revoked)
                .and_then(|()| signed.permissions()),
            None => Ok(Permissions::All),
        });
        (who, permissions)
    }

    /// Returns who sent a request with this token. It checks neither times nor revocation.
    pub(super) fn identify<'t>(
        &self,
        head: &Parts,
        token: impl FnOnce() -> Option<&'t [u8]>,
    ) -> Identity {
        let headers = &head.headers;
        if self.keyring.is_empty() {
            let admitted = if is_foreign_page(headers) {
                let text = "Without tokens, pages of other sites may not use this node";
                Err(Failure::new(FailureKind::Forbidden, text))
            } else {
                Ok(None)
            };
            return (Principal::Anonymous, admitted);
        }
        self.verify(token())
    }

    /// Like [`Self::identify`], for a node that requires tokens.
    pub(super) fn verify(&self, token: Option<&[u8]>) -> Identity {
        if let Some(who) = token.and_then(|token| self.keyring.file_token(token)) {
            return (who, Ok(None));
        }
        let token = token.ok_or_else(unauthenticated);
        match token.and_then(|token| self.keyring.verify_signed(token)) {
            Ok(signed) => {
                let (who, meant) = (signed.who(), self.keyring.check_audience(&signed));
                let usable = meant.and_then(|()| signed.check_claims());
                (who, usable.map(|()| Some(signed)))
            }
            Err(failure) => (Principal::Unauthenticated, Err(failure)),
        }
    }

    /// Whether one of this node's keys has signed a token. A node that requires no tokens accepts any.
    pub fn accepts(&self, token: &str) -> bool {
        self.keyring.is_empty() || self.keyring.verify_signed(token.as_bytes()).is_ok()
    }

    /// Whether this node has no tokens, and a request may come from another machine. Every route refuses it.
    pub(crate) fn is_proxied<B>(&self, request: &Request<B>) -> bool {
        let headers = request.headers();
        let is_of_proxy = |name: &HeaderName| match name.as_str() {
            // A node adds these two itself, after it has checked the request.
            "x-forwarded-host" | "x-forwarded-proto" => !headers.contains_key(FORWARDED_BY),
            "forwarded" | "via" | "x-real-ip" => true,
            other => other.starts_with("x-forwarded-"),
        };
        let is_own_host = |host: &HeaderValue| {
            let authority = Authority::try_from(host.as_bytes());
            authority.is_ok_and(|it| self.is_own_host(it.host(), request.method().is_safe()))
        };
        self.keyring.is_empty()
            && (request.version() < Version::HTTP_11
                || headers.keys().any(is_of_proxy)
                || !headers.get_all(HOST).iter().all(is_own_host))
    }

    /// A Worker's binding posts to a name without a domain, such as `d1`, whichever node it reaches.
    fn is_own_host(&self, host: &str, is_safe_method: bool) -> bool {
        is_loopback_host(host)
            || host.ends_with(".localhost")
            || self.names.iter().any(|it| it.eq_ignore_ascii_case(host))
            || !(is_safe_method || host.contains(['.', ':']))
    }
}

/// Whether the browser's headers show that a page of another site sent the request. `Origin` must equal `Host` and be a loopback
/// address, because an attacker can point any domain at this machine.
fn is_foreign_page(headers: &HeaderMap) -> bool {
    // One pass over the few header names costs less than two lookups.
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
    let host = header::text(headers, HOST);
    headers.get_all(ORIGIN).iter().any(|origin| {
        let origin = origin.to_str().unwrap_or_default();
        let plain = origin.strip_prefix("http://");
        let origin = plain.or_else(|| origin.strip_prefix("https://"));
        !origin.is_some_and(|origin| Some(origin) == host && is_loopback(origin))
    })
}

/// Whether `authority`, of a URL, can only be this machine.
pub(crate) fn is_loopback(authority: &str) -> bool {
    if let Ok(address) = authority.parse::<SocketAddr>() {
        return address.ip().is_loopback();
    }
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, "80"));
    if port.parse::<u16>().is_err() {
        return false;
    }
    is_loopback_host(host)
}

pub(super) fn unauthenticated() -> Failure {
    Failure::new(FailureKind::Unauthenticated, "Authentication error")
}

/// Returns the token in the headers of a request.
pub fn header_token(headers: &HeaderMap) -> Option<&[u8]> {
    headers
        .get(AUTHORIZATION)
        .and_then(|value| bearer(value.as_bytes()))
        .or_else(|| headers.get(AUTH_KEY).map(HeaderValue::as_bytes))
}

/// Returns the token of `Bearer <token>`. The scheme is not case-sensitive.
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| token.trim_ascii())
}
