//! Routes the requests that have no SQL. A handler passes its work as a closure, which may run more than once: it must have no effect
//! if it fails because the database is missing or this node does not lead.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tidemark_protocol::{Failure, FailureKind, Node, RequestId};

use super::forwarder::{Effect, Outgoing, is_outage};
use super::{Attempt, DatabaseRoute, Routable};
use crate::http::options::RequestOptions;

type WorkFuture<'r> = BoxFuture<'r, Result<Attempt<Response>, Failure>>;
type Work<'r> = Box<dyn Fn(RequestOptions) -> WorkFuture<'r> + Send + 'r>;

struct Handler<'r, const NEEDS_LEADER: bool> {
    node: &'r dyn Node,
    head: &'r Parts,
    body: &'r Bytes,
    effect: Effect,
    work: Work<'r>,
}

impl DatabaseRoute<'_> {
    /// Does `work` if this node leads, and otherwise returns the leader's answer. `work` gets the options of its try.
    pub async fn at_leader<F, A>(
        self,
        head: &Parts,
        body: &Bytes,
        effect: Effect,
        options: &RequestOptions,
        work: impl Fn(RequestOptions) -> F + Send,
    ) -> Result<Response, Failure>
    where
        F: Future<Output = Result<A, Failure>> + Send,
        A: Into<Attempt<Response>>,
    {
        let handler = Handler::<true> {
            node: self.node(),
            head,
            body,
            effect,
            work: boxed(work),
        };
        run_at_leader(self, handler, options).await
    }

    /// Runs the read-only `work` locally, or forwards the request to the leader if this node keeps no copy of the database.
    pub async fn at_copy<F>(
        self,
        head: &Parts,
        body: &Bytes,
        options: &RequestOptions,
        work: impl Fn(RequestOptions) -> F + Send,
    ) -> Result<Response, Failure>
    where
        F: Future<Output = Result<Response, Failure>> + Send,
    {
        if !self.directory().is_needed() {
            return work(*options).await;
        }
        let (effect, work) = (Effect::Reads, boxed(work));
        let mut handler = Handler::<false> {
            node: self.node(),
            head,
            body,
            effect,
            work,
        };
        self.run(&mut handler, options).await?
    }

    /// Returns the leader's answer to a read without a body, or `None` if this node must answer. It uses half of the time that is
    /// left, so that the caller can still answer from this node's local state if it fails.
    pub async fn forward_read(
        self,
        head: &Parts,
        options: &RequestOptions,
    ) -> Result<Option<Response>, Failure> {
        let leads = AtomicBool::new(false);
        let work = |_| async {
            leads.store(true, Ordering::Relaxed);
            Ok(Response::default())
        };
        let (body, half) = (Bytes::new(), options.halved()?);
        let response = self
            .at_leader(head, &body, Effect::Reads, &half, work)
            .await?;
        Ok((!leads.into_inner()).then_some(response))
    }
}

/// The future is boxed, so that the routing is compiled here and not in each crate that awaits it.
fn run_at_leader<'r>(
    route: DatabaseRoute<'r>,
    mut handler: Handler<'r, true>,
    options: &'r RequestOptions,
) -> BoxFuture<'r, Result<Response, Failure>> {
    Box::pin(async move { route.run(&mut handler, options).await? })
}

/// Erases the type of a handler's work, so that the routing is not compiled for each handler.
fn boxed<'r, F, A>(work: impl Fn(RequestOptions) -> F + Send + 'r) -> Work<'r>
where
    F: Future<Output = Result<A, Failure>> + Send + 'r,
    A: Into<Attempt<Response>> + 'r,
{
    Box::new(move |options| Box::pin(work(options).ok_into()))
}

impl<const NEEDS_LEADER: bool> Handler<'_, NEEDS_LEADER> {
    /// Whether the work did nothing because this node no longer leads, so that the next leader can do it.
    fn has_lost_lead(&self, failure: &Failure) -> bool {
        failure.kind == FailureKind::Unavailable
            && !is_outage(failure)
            && (self.node.upstream().is_some() || self.node.ready().is_err())
    }
}

impl<const NEEDS_LEADER: bool> Routable for Handler<'_, NEEDS_LEADER> {
    /// A failure of the work is final, unless the database has moved or the leader has changed.
    type Output = Result<Response, Failure>;

    const NEEDS_LEADER: bool = NEEDS_LEADER;
    const HAS_CONTRACT: bool = false;

    async fn run_here(
        &mut self,
        options: &RequestOptions,
    ) -> Result<Attempt<Self::Output>, Failure> {
        Ok(match (self.work)(*options).await {
            Ok(Attempt::Done(response)) => Attempt::Done(Ok(response)),
            Ok(Attempt::Forward(why)) => Attempt::Forward(why),
            Ok(Attempt::InCell(cell)) => Attempt::InCell(cell),
            Ok(Attempt::UnknownDatabase) => Attempt::UnknownDatabase,
            Err(failure) if failure.kind == FailureKind::NoDatabase => return Err(failure),
            Err(failure) if NEEDS_LEADER && self.has_lost_lead(&failure) => return Err(failure),
            Err(failure) => Attempt::Done(Err(failure)),
        })
    }

    fn outgoing(&self, id: Option<RequestId>, _: &RequestOptions) -> Outgoing<'_> {
        Outgoing {
            head: Cow::Borrowed(self.head),
            body: self.body.clone(),
            effect: self.effect,
            id,
        }
    }

    fn forwarded(&self, response: Response) -> Self::Output {
        Ok(response)
    }

    fn settles_outcome(output: &Self::Output, _: &RequestOptions) -> bool {
        output.is_ok()
    }

    fn replays_after_deletion(&self) -> bool {
        self.effect == Effect::Writes
    }
}

impl From<Response> for Attempt<Response> {
    fn from(response: Response) -> Self {
        Self::Done(response)
    }
}
