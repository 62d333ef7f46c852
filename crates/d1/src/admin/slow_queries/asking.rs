//! Asks other routes and other nodes on behalf of a request, with its token and a part of its time.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Method, Request};
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use tidemark_gateway::http::header;
use tidemark_host::Deadline;
use tidemark_protocol::d1::{Envelope, malformed};
use tidemark_protocol::{Failure, FailureKind, headers};

use crate::call::{Call, Reply};

/// The longest time for one step of the work.
const STEP_MAX: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 8 << 20;

type Handler = fn(Call<'_>, Body) -> BoxFuture<'_, Reply>;

/// One step of a request's work, whose questions share a deadline.
#[derive(Clone, Copy)]
pub(super) struct Step<'r> {
    pub(super) call: Call<'r>,
    deadline: Deadline,
}

impl<'r> Step<'r> {
    /// Begins a step that leaves half of the time until `end` to the later ones.
    pub(super) fn begin(call: Call<'r>, end: Deadline) -> Self {
        let deadline = Deadline::after(STEP_MAX.min(end.remaining() / 2));
        Self { call, deadline }
    }

    /// Asks the handler of `path`, which forwards the request if it must. With a `body`, the request is a POST.
    pub(super) async fn ask_route<T: DeserializeOwned>(
        self,
        handler: Handler,
        path: &str,
        body: Option<String>,
    ) -> Result<T, Failure> {
        let method = body.as_ref().map_or(Method::GET, |_| Method::POST);
        let head = self.head(method, path)?;
        let reply = handler(self.call.with_head(&head), body.unwrap_or_default().into());
        self.result(reply).await
    }

    pub(super) async fn ask_node<T: DeserializeOwned>(
        self,
        url: &str,
        path: &str,
    ) -> Result<T, Failure> {
        let (gateway, head) = (self.call.gateway, self.head(Method::GET, path)?);
        let route = gateway.route(self.call.caller, None);
        let reply = gateway.forwarder.ask_node(route, url, &head, self.deadline);
        self.result(Box::pin(reply)).await
    }

    fn head(self, method: Method, path: &str) -> Result<Parts, Failure> {
        let left_ms = self.deadline.remaining().as_millis();
        if left_ms == 0 {
            return Err(Failure::unavailable("no time was left to ask"));
        }
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, "application/json")
            .header(headers::DEADLINE, format!("{left_ms}ms"));
        if let Some(token) = self.call.head.headers.get(AUTHORIZATION) {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(()).map_err(|it| malformed(&it))?;
        Ok(request.into_parts().0)
    }

    /// Waits for an answer, and returns its result or its failure.
    async fn result<T: DeserializeOwned>(self, reply: BoxFuture<'_, Reply>) -> Result<T, Failure> {
        let (deadline, limit) = (self.deadline, self.deadline.limit);
        let late = |_| Failure::unavailable(format!("no answer within {limit:.1?}"));
        let (head, body) = deadline.timeout(reply).await.map_err(late)??.into_parts();
        let body = deadline.timeout(to_bytes(body, ANSWER_BYTES_MAX)).await;
        let body = body.map_err(late)?.unwrap_or_default();
        let unreadable = || Failure::unavailable(format!("unreadable answer: {}", head.status));
        let envelope: Envelope<T> = serde_json::from_slice(&body).map_err(|_| unreadable())?;
        let Some(error) = envelope.errors.into_iter().next() else {
            return envelope.result.ok_or_else(unreadable);
        };
        let kind = header::text(&head.headers, headers::FAILURE).and_then(FailureKind::from_name);
        Err(Failure::new(kind.ok_or_else(unreadable)?, error.message))
    }
}
