//! Sends queries straight to their handlers, and all other requests through the router.
//!
//! The router searches all paths, extracts the names piece by piece, and boxes the answer. That costs a tenth of a
//! point read. Nearly every request is a query, so the paths of queries are matched first. The handlers are the same
//! either way, and an unusual spelling, such as an encoded name, goes through the router.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use http_body::Body as HttpBody;
use tidemark_host::budget::Budget;
use tidemark_protocol::headers::CLOCK;
use tower::Service as _;

use crate::apps;
use crate::d1::query;
use crate::gateway::Gateway;
use crate::hrana;
use crate::http::compression::Compressor;
use crate::http::cors::{self, Origin};
use crate::http::sockets::Sockets;
use crate::usage::UsageCounter;
use crate::watch::get;

/// The routes of a node, as [`crate::serve()`] takes them.
#[derive(Clone, derive_more::Debug)]
#[debug("Dispatch {{ .. }}")]
pub struct Dispatch {
    gateway: Arc<Gateway>,
    router: Router,
    origins: Arc<[Origin]>,
}

impl Dispatch {
    pub(crate) fn new(gateway: Arc<Gateway>, router: Router, origins: Arc<[Origin]>) -> Self {
        Self {
            gateway,
            router,
            origins,
        }
    }

    /// Adds the routes of a router that has no fallback of its own.
    #[must_use]
    pub fn merge(self, other: Router) -> Self {
        let router = self.router.merge(other);
        Self { router, ..self }
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.gateway.environment.budget
    }

    pub(crate) fn usage(&self) -> Option<Arc<UsageCounter>> {
        self.gateway.guard.usage.clone()
    }

    pub(crate) fn sockets(&self) -> &Sockets {
        &self.gateway.sockets
    }

    pub(crate) fn compressor(&self) -> &Compressor {
        &self.gateway.compressor
    }

    pub(crate) async fn answer<B>(&self, request: Request<B>) -> Result<Response, Infallible>
    where
        B: HttpBody<Data = Bytes, Error: Into<axum::BoxError>> + Send + 'static,
    {
        let (method, path) = (request.method(), request.uri().path());
        let mut response = if cors::allow(&self.origins, request.headers())
            || apps::allows_page(path, request.headers())
        {
            let request = trim_slashes(request).map(Body::new);
            Box::pin(cors::answer(self.router.clone(), request)).await
        } else if let Some(query) = query::match_path(method, path) {
            Ok(Box::pin(query::run(&self.gateway, query, request.map(Body::new))).await)
        } else if let Some(named) = hrana::match_path(method, path) {
            let state = State(Arc::clone(&self.gateway));
            Ok(Box::pin(hrana::pipeline(state, named, request.map(Body::new))).await)
        } else if let Some(database) = get::match_path(method, path) {
            let (head, _) = request.into_parts();
            Ok(Box::pin(get::run(&self.gateway, Ok(database), head)).await)
        } else if let Some(names) = apps::call::match_path(method, path) {
            Ok(Box::pin(apps::call::run(
                &self.gateway,
                Ok(names),
                request.map(Body::new),
            ))
            .await)
        } else {
            self.router.clone().call(trim_slashes(request)).await
        }?;
        if response.status() == StatusCode::FAILED_DEPENDENCY {
            // Without this, every retry of a client whose clock is behind would seem too old.
            let now = HeaderValue::from(self.gateway.environment.clock.unix_ms());
            response.headers_mut().entry(CLOCK).or_insert(now);
        }
        Ok(response)
    }
}

/// Removes a slash at the end of the path. Below `/db/` it also collapses repeated slashes, since some of libSQL's clients
/// add one to a URL that ends with one.
fn trim_slashes<B>(mut request: Request<B>) -> Request<B> {
    let path = request.uri().path();
    let mut target = if path.starts_with("/db/") && path.contains("//") {
        let parts = path.split('/').filter(|part| !part.is_empty());
        parts.flat_map(|part| ["/", part]).collect()
    } else if let Some(path) = path.strip_suffix('/').filter(|path| !path.is_empty()) {
        path.to_owned()
    } else {
        return request;
    };
    target.extend(
        request
            .uri()
            .query()
            .into_iter()
            .flat_map(|query| ["?", query]),
    );
    // A valid path stays valid with fewer slashes.
    if let Ok(uri) = target.parse() {
        *request.uri_mut() = uri;
    }
    request
}
