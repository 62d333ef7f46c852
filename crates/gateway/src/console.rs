//! Serves the web console at `/`, with its scripts, styles and fonts.
//!
//! `crates/gateway/console` builds the files, and they are compiled into the program, so a node needs no directory
//! beside it. They are few and their names are known, so `include_bytes!` is enough.
//!
//! Invariants:
//! - The files are the same for every user and hold no secret, so they need no token. The page gets all its data from
//!   the API, with its user's token.
//! - The page's content security policy lets it load only what this node serves, and lets no other page frame it.

use axum::body::Body;
use axum::extract::Path;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG,
    IF_NONE_MATCH, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use crate::http::coding::Coding;
use crate::http::header;
use crate::http::paths::NamePath;

const CROSS_ORIGIN_OPENER_POLICY: HeaderName =
    HeaderName::from_static("cross-origin-opener-policy");
/// The page and all it loads come from this node; there are no inline scripts or styles.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; \
                      img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";
const PAGE: &str = "index.html";

struct Asset {
    name: &'static str,
    media_type: &'static str,
    content: &'static [u8],
    /// The content compressed with gzip, where that saves space.
    gzipped: Option<&'static [u8]>,
}

macro_rules! asset {
    ($name:literal, $media_type:literal) => {
        Asset {
            name: $name,
            media_type: $media_type,
            content: include_bytes!(concat!("../console/dist/", $name)),
            gzipped: None,
        }
    };
    ($name:literal, $media_type:literal, gzipped) => {
        Asset {
            gzipped: Some(include_bytes!(concat!("../console/dist/", $name, ".gz"))),
            ..asset!($name, $media_type)
        }
    };
}

const ASSETS: &[Asset] = &[
    asset!("index.html", "text/html; charset=utf-8", gzipped),
    asset!("console.js", "text/javascript; charset=utf-8", gzipped),
    asset!("chunk.js", "text/javascript; charset=utf-8", gzipped),
    asset!("pages.js", "text/javascript; charset=utf-8", gzipped),
    asset!("charts.js", "text/javascript; charset=utf-8", gzipped),
    asset!("codemirror.js", "text/javascript; charset=utf-8", gzipped),
    asset!("upload.js", "text/javascript; charset=utf-8", gzipped),
    asset!("console.css", "text/css; charset=utf-8", gzipped),
    asset!("icon.svg", "image/svg+xml", gzipped),
    asset!("sans-400.woff2", "font/woff2"),
    asset!("sans-600.woff2", "font/woff2"),
    asset!("mono-400.woff2", "font/woff2"),
    asset!("licences.txt", "text/plain; charset=utf-8", gzipped),
];

pub async fn page(headers: HeaderMap) -> Response {
    answer(PAGE, &headers)
}

/// Serves a file that the page loads.
pub(crate) async fn asset(path: NamePath, headers: HeaderMap) -> Response {
    match path {
        Ok(Path(name)) => answer(&name, &headers),
        Err(rejection) => rejection.into_response(),
    }
}

fn answer(name: &str, headers: &HeaderMap) -> Response {
    let Some(asset) = ASSETS.iter().find(|asset| asset.name == name) else {
        return (StatusCode::NOT_FOUND, "the console has no such file").into_response();
    };
    let gzipped = asset.gzipped.filter(|_| accepts_gzip(headers));
    let content = gzipped.unwrap_or(asset.content);
    let tag = tag(content);
    let mut known = header::list(headers, IF_NONE_MATCH);
    let is_known = known.any(|known| known.trim_start_matches("W/") == tag);
    let common = [
        // The browser revalidates each time, so an upgraded node shows its new page at once.
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (CROSS_ORIGIN_OPENER_POLICY, "same-origin"),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_TYPE, asset.media_type),
        (VARY, "accept-encoding"),
    ];
    let (status, body) = if is_known {
        (StatusCode::NOT_MODIFIED, Body::empty())
    } else {
        let content = Bytes::from_static(content);
        (StatusCode::OK, Body::from(content))
    };
    let mut response = (status, common, [(ETAG, tag)], body).into_response();
    if gzipped.is_some() {
        let gzip = HeaderValue::from_static("gzip");
        response.headers_mut().insert(CONTENT_ENCODING, gzip);
    }
    response
}

/// Whether the client accepts gzip.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    header::text(headers, ACCEPT_ENCODING)
        .is_some_and(|accepted| Coding::Gzip.weight(accepted) > 0.0)
}

/// Computes an ETag with 64-bit FNV-1a. Only this build chooses what is hashed, so a weak hash is enough.
fn tag(content: &[u8]) -> String {
    let hash = content
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    format!("\"{hash:016x}\"")
}
