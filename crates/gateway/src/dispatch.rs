//! Which way a request goes: past the router, or through it.
//!
//! A router looks for a path among all of them, takes the names out of it piece by piece, and boxes the answer on its way
//! back: a tenth of a point read. Nearly every request is a query, so its paths are looked for first. What happens
//! behind them is the same; what is written in another way, with encoded names for instance, takes the router's.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use http_body::Body as HttpBody;
use tower::Service as _;

use crate::gateway::Gateway;
use crate::hrana;
use crate::origins::{self, Origin};
use crate::query::{self};

/// The routes of a node, as [`crate::serve()`] takes them.
#[derive(Clone)]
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

    /// With the routes of a router that has no fallback of its own.
    #[must_use]
    pub fn merge(self, other: Router) -> Self {
        let router = self.router.merge(other);
        Self { router, ..self }
    }

    /// Answers a request.
    pub(crate) async fn answer<B>(&self, request: Request<B>) -> Result<Response, Infallible>
    where
        B: HttpBody<Data = Bytes, Error: Into<axum::BoxError>> + Send + 'static,
    {
        let (method, path) = (request.method(), request.uri().path());
        if origins::allow(&self.origins, request.headers()) {
            let request = hrana::tidied(request).map(Body::new);
            Box::pin(origins::answer(self.router.clone(), request)).await
        } else if let Some(asked) = query::asked(method, path) {
            Ok(Box::pin(query::run(&self.gateway, asked, request.map(Body::new))).await)
        } else if let Some(named) = hrana::asked(method, path) {
            let state = State(Arc::clone(&self.gateway));
            Ok(Box::pin(hrana::pipeline_of(state, named, request.map(Body::new))).await)
        } else {
            self.router.clone().call(hrana::tidied(request)).await
        }
    }
}

impl fmt::Debug for Dispatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Dispatch").finish_non_exhaustive()
    }
}
