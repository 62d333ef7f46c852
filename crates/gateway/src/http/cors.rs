//! Lets web pages of configured sites use this node (CORS).
//!
//! A page of an allowed origin is a client like any other: it needs a token where others do. Browsers send no cookies
//! along, and nodes read none.

use std::str::FromStr;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::Response;
use serde::Deserialize;
use tidemark_router::http::header::{self, SEC_FETCH_SITE};
use tower::{Layer as _, ServiceExt as _};
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer};

use crate::access::is_loopback;
use crate::http::paths::APPS;

/// How long a browser may cache the result of a preflight request.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(3600);

/// A web origin such as `https://app.example`, or `*` for any.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct Origin(String);

impl Origin {
    pub fn is_any(&self) -> bool {
        self.0 == "*"
    }
}

impl FromStr for Origin {
    type Err = String;

    /// Normalizes the origin as browsers do: lower case, without a default port or a trailing slash.
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self(text.to_owned()));
        }
        let url = text.to_ascii_lowercase().parse::<Uri>().ok();
        let url = url.filter(|url| url.path() == "/" && !text.contains(['*', '@', '?', '#']));
        let origin = url.and_then(|url| {
            let (scheme, host) = (url.scheme_str()?, url.host()?);
            Some(match (scheme, url.port_u16()) {
                (_, None) | ("http", Some(80)) | ("https", Some(443)) => {
                    format!("{scheme}://{host}")
                }
                (_, Some(port)) => format!("{scheme}://{host}:{port}"),
            })
        });
        origin.map(Self).ok_or_else(|| {
            format!("'{text}' is no origin: expected one such as https://app.example, or *")
        })
    }
}

tidemark_protocol::string_conversions!(Origin);

/// Whether a request comes from a page of one of these origins.
pub(crate) fn allow(origins: &[Origin], headers: &HeaderMap) -> bool {
    origins.iter().any(|allowed| {
        headers
            .get(ORIGIN)
            .is_some_and(|origin| allowed.is_any() || *origin == allowed.0)
    })
}

/// Whether CORS allows a request to an app's route: from any origin, but for `/test-token` only from loopback origins.
pub(crate) fn allow_for_app(path: &str, headers: &HeaderMap) -> bool {
    let Some(origin) = path
        .strip_prefix(APPS)
        .and_then(|_| header::text(headers, ORIGIN))
    else {
        return false;
    };
    !path.contains("/test-token")
        || origin
            .split_once("://")
            .is_some_and(|(_, host)| is_loopback(host))
}

/// Answers the request of an allowed page, or its preflight.
pub(crate) async fn answer(router: Router, request: Request) -> Result<Response, !> {
    // Strip the cross-site headers, so that neither this node nor one that it forwards to refuses the request.
    let router = router.map_request(|mut request: Request| {
        request.headers_mut().remove(ORIGIN);
        request.headers_mut().remove(SEC_FETCH_SITE);
        request
    });
    // Echo the requested headers, since `*` in `Access-Control-Allow-Headers` does not cover `authorization`.
    let cors = CorsLayer::permissive()
        .allow_origin(AllowOrigin::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .max_age(PREFLIGHT_MAX_AGE);
    let mut response = cors.layer(router).oneshot(request).await?;
    if let Some(AnyOrigin { vary }) = response.extensions_mut().remove() {
        response.headers_mut().remove(VARY);
        response.headers_mut().extend(vary.map(|vary| (VARY, vary)));
        allow_any(&mut response);
    }
    Ok(response)
}

/// Marks an answer that is the same for all origins, and keeps its own `Vary`.
#[derive(Clone)]
struct AnyOrigin {
    vary: Option<HeaderValue>,
}

/// Allows all origins, for a response whose URL contains the token. Echoing the request's origin would not work: many CDNs ignore
/// `Vary: origin`, and serve one cached copy to all.
pub fn allow_any(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    let vary = headers.get(VARY).cloned();
    response.extensions_mut().insert(AnyOrigin { vary });
}
