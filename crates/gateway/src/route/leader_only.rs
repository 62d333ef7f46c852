//! Forwards the requests that only the leader answers. If this node leads, the handler continues by itself.

use std::borrow::Cow;

use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use tidemark_protocol::{Failure, RequestId};
use tracing::warn;

use super::forwarder::{Effect, Outgoing};
use super::{Attempt, DatabaseRoute, ExtraRetry, Routable};
use crate::http::options::RequestOptions;

struct LeaderOnly<'r> {
    head: &'r Parts,
    body: &'r Bytes,
    effect: Effect,
}

impl DatabaseRoute<'_> {
    /// Forwards a change to the leader, and returns its answer. Returns `None` if this node must make the change.
    pub(crate) async fn forward_write(
        self,
        head: &Parts,
        body: &Bytes,
        options: &RequestOptions,
    ) -> Result<Option<Response>, Failure> {
        let effect = Effect::Writes;
        self.run(&mut LeaderOnly { head, body, effect }, options)
            .await
    }

    /// Like [`Self::forward_write`], for a request that changes nothing.
    pub(crate) async fn forward_question(
        self,
        head: &Parts,
        body: &Bytes,
        options: &RequestOptions,
    ) -> Result<Option<Response>, Failure> {
        let effect = Effect::Reads;
        self.run(&mut LeaderOnly { head, body, effect }, options)
            .await
    }

    /// Like [`Self::forward_question`], without a body. It uses half of the time that is left, so that the caller
    /// can answer from this node's own catalogue if it fails.
    pub(crate) async fn forward_read(
        self,
        head: &Parts,
        options: &RequestOptions,
    ) -> Result<Option<Response>, Failure> {
        let mut half = *options;
        half.deadline.expires -= options.remaining()? / 2;
        let answer = self.forward_question(head, &Bytes::new(), &half).await;
        answer.inspect_err(|failure| warn!(%failure, "looking into this node's own catalogue"))
    }
}

impl Routable for LeaderOnly<'_> {
    type Output = Option<Response>;

    const NEEDS_LEADER: bool = true;

    async fn run_here(&mut self, _: &RequestOptions) -> Result<Attempt<Option<Response>>, Failure> {
        Ok(Attempt::Done(None))
    }

    fn outgoing(&self, id: Option<RequestId>, _: &RequestOptions) -> Outgoing<'_> {
        Outgoing {
            head: Cow::Borrowed(self.head),
            body: self.body.clone(),
            effect: self.effect,
            id,
        }
    }

    fn forwarded(&self, response: Response) -> Option<Response> {
        Some(response)
    }

    fn extra_retry(&self) -> Option<ExtraRetry> {
        (self.effect == Effect::Reads).then_some(ExtraRetry::AnyForwardingFailure)
    }
}
