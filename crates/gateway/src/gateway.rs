//! What all handlers share, and the frame around each of them.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::FutureExt;
use tidemark_host::panic_text;
use tidemark_protocol::{Failure, FailureKind, Node, headers};
use tracing::{Instrument, error, warn};

use crate::access::audit::{Audit, Who};
use crate::access::guarded::asking;
use crate::access::{Guarded, Leave, Share, needed};
use crate::auth::Tokens;
use crate::config::{GatewayConfig, Handles};
use crate::envelope::{self, FAULTS};
use crate::forward::{Forwarder, check_cluster};
use crate::limits::Gate;
use crate::metrics::Route;
use crate::seen::Seen;
use crate::statistics::Statistics;
use crate::trace;
use crate::transit::Transfers;

const SERVED_BY: HeaderName = HeaderName::from_static(headers::SERVED_BY);

/// What a request is answered with: a response, or a message on a WebSocket.
pub(crate) trait Answer {
    /// Adds the name of this node where there is a place for it. Returns the status for metrics and traces.
    fn finish(&mut self, served_by: &HeaderValue) -> StatusCode;
}

impl Answer for Response {
    fn finish(&mut self, served_by: &HeaderValue) -> StatusCode {
        let header = self.headers_mut().entry(SERVED_BY);
        header.or_insert_with(|| served_by.clone());
        self.status()
    }
}

/// The HTTP face of `node`.
pub(crate) struct Gateway {
    /// As the request in hand may see it.
    pub(crate) node: Guarded,
    pub(crate) gate: Gate,
    pub(crate) forwarder: Forwarder,
    pub(crate) handles: Handles,
    pub(crate) statistics: Statistics,
    pub(crate) transfers: Arc<Transfers>,
    /// By clients that know nothing of bookmarks.
    pub(crate) seen: Seen,
    tokens: Tokens,
    served_by: HeaderValue,
    /// Where it says that it is reached, if that was said.
    pub(crate) url: Option<String>,
}

impl Gateway {
    pub(crate) fn new(node: Arc<dyn Node>, config: GatewayConfig, handles: Handles) -> Self {
        let GatewayConfig {
            identity,
            keyring,
            urls,
            origins: _,
            limits,
            spool,
            audit,
        } = config;
        let audit = Audit::new(audit, Arc::clone(&handles.clock));
        let served_by = HeaderValue::try_from(identity.to_string())
            .expect("regions and identifiers are plain ASCII");
        Self {
            node: Guarded::new(node, &limits, audit),
            gate: Gate::new(limits),
            forwarder: Forwarder::new(identity.node, handles.clone()),
            tokens: Tokens::new(keyring, &urls),
            served_by,
            url: urls.into_iter().next(),
            handles,
            statistics: Statistics::default(),
            transfers: Transfers::new(spool),
            seen: Seen::default(),
        }
    }

    /// Does `work` for a request with this head: checks the token, takes a place, and makes an
    /// envelope of whatever goes wrong.
    ///
    /// Trap: the futures of handlers are large, and an `async fn` that takes one holds it twice. So `work` is boxed
    /// here, before anything is awaited.
    pub(crate) fn answer(
        &self,
        route: Route,
        head: &Parts,
        work: impl Future<Output = Result<Response, Failure>>,
    ) -> impl Future<Output = Response> {
        self.answer_as(envelope::failure, route, head, work)
    }

    /// The same, with `refuse` to make an answer of what goes wrong.
    pub(crate) fn answer_as<A: Answer>(
        &self,
        refuse: fn(&Failure) -> A,
        route: Route,
        head: &Parts,
        work: impl Future<Output = Result<A, Failure>>,
    ) -> impl Future<Output = A> {
        let now = self.handles.clock.unix_ms();
        let is_revoked = |token: &str| self.node.is_revoked(token);
        let admitted = self.tokens.check(head, now, is_revoked);
        self.frame(refuse, route, head, admitted, Box::pin(work))
    }

    /// The same for whoever has a link, which is as good as a token for what it leads to.
    pub(crate) fn answer_link(
        &self,
        route: Route,
        head: &Parts,
        work: impl Future<Output = Result<Response, Failure>>,
    ) -> impl Future<Output = Response> {
        let admitted = (Who::Link, Ok(Leave::Everything));
        self.frame(envelope::failure, route, head, admitted, Box::pin(work))
    }

    async fn frame<A: Answer>(
        &self,
        refuse: fn(&Failure) -> A,
        route: Route,
        head: &Parts,
        (who, leave): (Who, Result<Leave, Failure>),
        // Boxed also because handlers around a node's futures nest deeper than the compiler is ready to follow.
        work: Pin<Box<impl Future<Output = Result<A, Failure>>>>,
    ) -> A {
        let counted = self.handles.metrics.begin(route);
        let span = trace::request(route, head, leave.is_ok());
        let admitted = async {
            check_cluster(&self.node, &head.headers)?;
            let leave = leave.inspect_err(|failure| self.node.audit.refuse(&who, None, failure))?;
            let _share = Share::take(&who, self.gate.limits().token_requests_max)?;
            let _place = self.gate.enter()?;
            asking(who, leave, needed(route), work).await
        };
        // The state behind `self` is atomics and semaphores: a panic leaves none of it half-changed.
        let outcome = AssertUnwindSafe(admitted).catch_unwind();
        let outcome = match outcome.instrument(span.clone()).await {
            Ok(outcome) => outcome,
            Err(panic) => {
                error!(?route, panic = panic_text(&*panic), "handler panicked");
                Err(Failure::new(FailureKind::Internal, "internal error"))
            }
        };
        let mut response = outcome.unwrap_or_else(|failure| {
            trace::failed(&span, &failure);
            note(route, &head.headers, &failure);
            refuse(&failure)
        });
        let status = response.finish(&self.served_by).as_u16();
        trace::answered(&span, status);
        counted.answered(status);
        response
    }

    /// The response with the name of this node, unless it came from another.
    pub(crate) fn signed(&self, mut response: Response) -> Response {
        response.finish(&self.served_by);
        response
    }
}

/// Logs failures that are no fault of the client and no passing shortage.
fn note(route: Route, head: &HeaderMap, failure: &Failure) {
    if FAULTS.contains(&failure.kind) {
        let request = head
            .get(headers::REQUEST_ID)
            .and_then(|value| value.to_str().ok());
        warn!(?route, request, kind = failure.kind.name(), %failure, "request failed");
    }
}
