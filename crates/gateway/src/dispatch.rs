//! Dispatches HTTP requests, with a fast path for queries that bypasses axum's router.
//!
//! Nearly every request is a query, and the router costs about a tenth of a point read. So query paths are matched by hand first. All
//! other requests go through the router, including queries with unusual paths, such as a percent-encoded name.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body::Body as HttpBody;
use tidemark_host::ConsensusRuntime;
use tidemark_host::budget::Budget;
use tidemark_protocol::headers::CLOCK;
use tidemark_protocol::{Failure, FailureKind};
use tower::Service as _;

use crate::config::GatewayConfig;
use crate::gateway::Gateway;
use crate::http::compression::Compressor;
use crate::http::cors::{self, Origin};
use crate::http::sockets::Sockets;
use crate::http::{crc, envelope, paths};
use crate::running::RunningRequests;
use crate::usage::UsageCounter;

/// A set of routes with its own state, such as D1's REST API.
pub trait Api: Send + Sync {
    /// Returns all routes of the API, without a fallback.
    fn router(self: Arc<Self>) -> Router;

    /// Answers a query without the router. Any other request is handed back.
    fn answer_directly(&self, request: Request) -> DirectAnswer<'_>;

    /// Lets the API rewrite a refusal that the gateway made before routing, so that the client tries again. Returns whether the
    /// response was changed.
    fn make_retryable(&self, _request: &HeaderMap, _response: &mut Response) -> bool {
        false
    }
}

/// The future of a query's response, or the request if the API does not take it.
pub type DirectAnswer<'a> = ControlFlow<BoxFuture<'a, Response>, Request>;

/// Creates the state of an API.
pub type StartApi = fn(&Arc<Gateway>, &GatewayConfig) -> Arc<dyn Api>;

/// The routes of a node, as [`crate::serve()`] takes them.
#[derive(Clone, derive_more::Debug)]
#[debug("Dispatch {{ .. }}")]
pub struct Dispatch {
    gateway: Arc<Gateway>,
    apis: Arc<[Arc<dyn Api>]>,
    router: Router,
    origins: Arc<[Origin]>,
}

impl Dispatch {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        apis: Arc<[Arc<dyn Api>]>,
        router: Router,
        origins: Arc<[Origin]>,
    ) -> Self {
        Self {
            gateway,
            apis,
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

    /// Returns the refusal for a request that may have come through a proxy, if this node has no tokens.
    pub(crate) fn refuse_proxied<B>(&self, request: &Request<B>) -> Option<Response> {
        let text = "Without tokens, this node refuses what may have come through a proxy: \
                    give it --token-file, or ask localhost directly, in HTTP/1.1 or later";
        if !self.gateway.authenticator.is_proxied(request) {
            return None;
        }
        // No CRC covers the `Host` of a node's request. It may be damaged, so that node must try again.
        let kind = match crc::is_of_node(request.headers()) {
            true => FailureKind::Unavailable,
            false => FailureKind::Forbidden,
        };
        let refusal = envelope::failure(&Failure::new(kind, text));
        Some(self.gateway.with_served_by(refusal))
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.gateway.environment.budget
    }

    pub(crate) fn consensus_runtime(&self) -> ConsensusRuntime {
        self.gateway.environment.consensus_runtime.clone()
    }

    pub(crate) fn usage(&self) -> Option<Arc<UsageCounter>> {
        self.gateway.guard.usage.clone()
    }

    pub(crate) fn sockets(&self) -> &Sockets {
        &self.gateway.sockets
    }

    pub(crate) fn running(&self) -> &RunningRequests {
        &self.gateway.running
    }

    pub(crate) fn compressor(&self) -> &Compressor {
        &self.gateway.compressor
    }

    pub(crate) fn make_retryable(&self, request: &HeaderMap, response: &mut Response) -> bool {
        self.apis
            .iter()
            .any(|api| api.make_retryable(request, response))
    }

    fn find_handler(&self, mut request: Request) -> BoxFuture<'_, Response> {
        let (path, headers) = (request.uri().path(), request.headers());
        if cors::allow(&self.origins, headers) || cors::allow_for_app(path, headers) {
            let answer = cors::answer(self.router.clone(), trim_slashes(request));
            return Box::pin(answer.map(|Ok(response)| response));
        }
        for api in &*self.apis {
            request = match api.answer_directly(request) {
                ControlFlow::Break(answer) => return answer,
                ControlFlow::Continue(request) => request,
            };
        }
        let answer = self.router.clone().call(trim_slashes(request));
        Box::pin(answer.map(|Ok(response)| response))
    }

    pub(crate) async fn answer<B>(&self, request: Request<B>) -> Result<Response, !>
    where
        B: HttpBody<Data = Bytes, Error: Into<axum::BoxError>> + Send + 'static,
    {
        if !paths::has_priority(request.uri().path()) {
            self.gateway.start_queue.wait().await;
        }
        let mut response = self.find_handler(request.map(Body::new)).await;
        if response.status() == StatusCode::FAILED_DEPENDENCY {
            // Send this node's time, so that a client with a slow clock can correct it. Otherwise its retries look expired.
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
