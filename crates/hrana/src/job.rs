//! One Hrana request, which runs at this node or is forwarded to the leader.

use std::borrow::Cow;

use axum::body::to_bytes;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use tidemark_gateway::Answer;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::header::{AT_LEAST, BOOKMARK, WROTE};
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::{envelope, header};
use tidemark_protocol::{
    Bookmark, DatabaseId, Failure, FailureKind, Freshness, ReadContract, RequestId,
};
use tidemark_router::forwarder::{Effect, Outgoing};
use tidemark_router::trace;
use tidemark_router::{Attempt, Routable};

use super::address::with_db_in_path;
use super::baton::{self, Baton};
use super::classify::{Kind, certainly_reads, only_statement};
use super::foreign_keys::ForeignKeys;
use super::refusal::refusal;
use super::resume_after_move;
use super::run_requests::{cursor_answer, perform, pipeline_answer, write};
use super::stream::{Stop, Stream};
use super::v1::{self, V1Request};
use super::wire::{self, Batch, Refusal, Stmt};
use crate::api::HranaGateway;
use crate::bookmark_cache::{CacheKey, newer};

/// The largest response from another node: 64 MiB of results, plus the one result that exceeds that.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// The payload of a Hrana request.
pub(super) enum Work {
    Requests(Vec<wire::Request>),
    Cursor(Batch),
    V1(V1Request),
    /// One request over a WebSocket.
    Message(wire::Request),
}

/// The answer to a [`Job`].
pub(super) enum Reply {
    /// An HTTP response. A forwarded request always gets one.
    Http(Response),
    /// The result of a [`Work::Message`] that ran here, and the stream's next baton.
    Message(Result<Option<Bytes>, Refusal>, Baton),
}

impl Answer for Reply {
    fn finish(&mut self, served_by: &HeaderValue) -> StatusCode {
        match self {
            Self::Http(response) => response.finish(served_by),
            Self::Message(..) => StatusCode::OK,
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Http(response) => response.bytes(),
            Self::Message(Ok(Some(result)), _) => result.len() as u64,
            Self::Message(..) => 0,
        }
    }
}

pub(super) struct Job<'r> {
    pub(super) gateway: &'r HranaGateway,
    pub(super) caller: &'r Caller<'r>,
    pub(super) head: &'r Parts,
    /// It is `None` for a request that came over a WebSocket.
    pub(super) body: Option<&'r Bytes>,
    /// The name of the database.
    pub(super) name: &'r str,
    pub(super) baton: &'r Baton,
    pub(super) work: &'r Work,
}

/// A job, with the state that carries over between its attempts.
struct RoutedJob<'r> {
    job: &'r Job<'r>,
    /// Whether to use the bookmarks from the cache and the baton. Cleared if one turns out to be invalid.
    trusts_bookmarks: bool,
}

impl Routable for RoutedJob<'_> {
    type Output = Reply;

    async fn run_here(&mut self, options: &RequestOptions) -> Result<Attempt<Reply>, Failure> {
        let job = self.job;
        let (gateway, cache) = (job.gateway, &job.gateway.bookmarks);
        let at_least = header::parsed::<Bookmark>(&job.head.headers, AT_LEAST);
        // A bookmark that the client sends takes precedence over the cached one.
        let has_bookmark = (job.head.headers.contains_key(&BOOKMARK) && at_least.is_none())
            || matches!(options.read, ReadContract::Bookmark(_));
        loop {
            let Some(database) = job.caller.resolve(job.name, options) else {
                return Ok(Attempt::UnknownDatabase);
            };
            trace::database(database);
            let key = cache.key(&job.head.headers, database.tag());
            // The baton may be from a deleted database of the same name.
            let seen =
                (job.baton.seen).filter(|it| self.trusts_bookmarks && it.tag() == database.tag());
            let (headers, state) = (&job.head.headers, job.baton.state.clone());
            let mut stream = Stream::new(
                gateway, job.caller, headers, database, *options, state, seen,
            );
            stream.options.request = options.request.map(|it| job.with_digest(it));
            if !has_bookmark {
                let usual = job.contract(database, options, key, self.trusts_bookmarks);
                stream.options.read = at_least.map_or(usual, |it| job.raise(usual, it, database));
            }
            let mut answered = job.answer(&mut stream).await;
            if stream.foreign_keys != ForeignKeys::Nothing && answered.is_ok() {
                let reported = stream.report_foreign_keys(job.baton.state.open.is_some());
                answered = Box::pin(reported).await.and(answered);
            }
            match answered {
                Ok(reply) => {
                    stream.is_mid_step = false;
                    if let Some(seen) = stream.seen
                        && (stream.wrote || cache.get(key).is_none())
                    {
                        cache.note(key, seen);
                    }
                    return Ok(Attempt::Done(reply));
                }
                // The database was recreated or restored. The client did not request this bookmark, so retry without it.
                Err(Stop::Failed(failure))
                    if !has_bookmark
                        && self.trusts_bookmarks
                        && is_bookmark_error(failure.kind) =>
                {
                    cache.forget(key);
                    self.trusts_bookmarks = false;
                }
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Forward(why)) => return Ok(Attempt::Forward(why)),
                Err(Stop::Moved(_)) => unreachable!("each kind of work sends its remainder"),
            }
        }
    }

    fn outgoing(&self, id: Option<RequestId>, _: &RequestOptions) -> Outgoing<'_> {
        let (head, body) = self.job.to_http_request();
        Outgoing {
            head: Cow::Owned(head),
            body,
            effect: if self.job.only_reads() {
                Effect::Reads
            } else {
                Effect::MayWrite
            },
            id,
        }
    }

    fn forwarded(&self, response: Response) -> Reply {
        self.job.note(&response);
        Reply::Http(response)
    }

    fn replica_can_answer(&self, options: &RequestOptions) -> bool {
        matches!(
            options.freshness,
            Freshness::Any | Freshness::MaxStaleness(_)
        ) && self.job.baton.state.open.is_none()
            && self.job.seems_to_read()
    }
}

impl Job<'_> {
    /// Runs the job here or at the leader.
    pub(super) async fn run(&self, options: &RequestOptions) -> Result<Reply, Failure> {
        self.check_size()?;
        let mut job = RoutedJob {
            job: self,
            trusts_bookmarks: true,
        };
        self.gateway
            .route(self.caller, Some(self.name))
            .run(&mut job, options)
            .await
    }

    /// Gives the request id a digest of the whole job, which all its writes share. The rest of a
    /// request that a move has split gets none, since a retry may be split at another place.
    fn with_digest(&self, id: RequestId) -> RequestId {
        let texts = &self.baton.state.texts;
        match self.work {
            _ if self.head.headers.contains_key(resume_after_move::RESUME) => id.with_digest(0),
            Work::Requests(all) => {
                let open = all.strip_suffix(&[wire::Request::Close]).unwrap_or(all);
                id.for_content(&(texts, open))
            }
            Work::Message(one) => id.for_content(&(texts, [one])),
            Work::V1(V1Request::Stmt(stmt)) => id.for_content(stmt),
            Work::Cursor(batch) | Work::V1(V1Request::Batch(batch)) => {
                id.for_content(&(texts, batch))
            }
        }
    }

    fn check_size(&self) -> Result<(), Failure> {
        let statements = match self.work {
            Work::Requests(requests) => requests.iter().map(steps).sum(),
            Work::Message(request) => steps(request),
            Work::V1(V1Request::Stmt(_)) => 1,
            Work::Cursor(batch) | Work::V1(V1Request::Batch(batch)) => batch.steps.len(),
        };
        let max = self.gateway.admission.limits().query.statements_max;
        if statements > max {
            let text = format!(
                "the request has {statements} statements, the limit is {max}: split it into several, inside of a transaction if they belong together"
            );
            return Err(Failure::too_large(text));
        }
        Ok(())
    }

    /// Whether the job has statements that read, and none that is known to write. A stored text counts as a read.
    fn seems_to_read(&self) -> bool {
        let mut all: Vec<&Stmt> = Vec::new();
        let mut requests: &[wire::Request] = &[];
        match self.work {
            Work::Requests(several) => requests = several,
            Work::Message(one) => requests = std::slice::from_ref(one),
            Work::V1(V1Request::Stmt(stmt)) => all.push(stmt),
            Work::Cursor(batch) | Work::V1(V1Request::Batch(batch)) => {
                all.extend(batch.steps.iter().map(|step| &step.stmt))
            }
        }
        for request in requests {
            if let wire::Request::Execute { stmt } = request {
                all.push(stmt);
            } else if let wire::Request::Batch { batch } = request {
                all.extend(batch.steps.iter().map(|step| &step.stmt));
            }
        }
        let is_plain = |sql: &str| only_statement(sql).is_ok_and(|one| one.kind == Kind::Plain);
        all.retain(|stmt| stmt.text.sql.as_deref().is_none_or(is_plain));
        !all.is_empty()
            && all
                .iter()
                .all(|stmt| stmt.text.sql.as_deref().is_none_or(certainly_reads))
    }

    /// Whether the job certainly changes nothing at the leader, so that it fails instead of having an unknown outcome.
    fn only_reads(&self) -> bool {
        let stmt_reads = |stmt: &Stmt| {
            let stored = || self.baton.state.text(stmt.text.sql_id?).ok();
            // A text that the baton lacks can only come from a `StoreSql` of this job, which is checked below.
            (stmt.text.sql.as_deref().or_else(stored)).is_none_or(certainly_reads)
        };
        let batch_reads = |batch: &Batch| {
            let others = batch.steps.iter().filter(|step| !stmt_reads(&step.stmt));
            let kinds =
                others.map(|step| Some(only_statement(step.stmt.text.sql.as_deref()?).ok()?.kind));
            // Clients wrap a batch in these three statements.
            matches!(
                Vec::from_iter(kinds.take(4))[..],
                [] | [
                    Some(Kind::Begin(_)),
                    Some(Kind::Commit),
                    Some(Kind::Rollback)
                ]
            )
        };
        let reads = |request: &wire::Request| match request {
            wire::Request::Execute { stmt } => stmt_reads(stmt),
            wire::Request::Batch { batch } => batch_reads(batch),
            wire::Request::StoreSql { sql, .. } => certainly_reads(sql),
            wire::Request::Sequence { .. } => false,
            wire::Request::Close
            | wire::Request::Describe { .. }
            | wire::Request::CloseSql { .. }
            | wire::Request::GetAutocommit => true,
        };
        self.baton.state.open.is_none()
            && match self.work {
                Work::Requests(requests) => requests.iter().all(reads),
                Work::Message(request) => reads(request),
                Work::V1(V1Request::Stmt(stmt)) => stmt_reads(stmt),
                Work::Cursor(batch) | Work::V1(V1Request::Batch(batch)) => batch_reads(batch),
            }
    }

    /// Builds the HTTP request for the leader.
    fn to_http_request(&self) -> (Parts, Bytes) {
        if let Some(body) = self.body {
            return (with_db_in_path(self.head, self.name), body.clone());
        }
        let baton = baton::write(self.baton.seen.as_ref(), &self.baton.state);
        let (path, body) = match self.work {
            Work::Message(one) => ("/v3/pipeline", body_of(&baton, "requests", &[one])),
            Work::Requests(all) => ("/v3/pipeline", body_of(&baton, "requests", all)),
            Work::Cursor(batch) => ("/v3/cursor", body_of(&baton, "batch", batch)),
            Work::V1(_) => unreachable!("version 1 of HTTP has a body"),
        };
        let mut head = self.head.clone();
        head.uri = Uri::from_static(path);
        (with_db_in_path(&head, self.name), body)
    }

    /// Chooses how fresh the reads must be, for a client that sent no bookmark.
    fn contract(
        &self,
        database: DatabaseId,
        options: &RequestOptions,
        key: CacheKey,
        trusts_bookmarks: bool,
    ) -> ReadContract {
        if options.freshness == Freshness::Any && self.gateway.names.has_fresh_reads(database) {
            return ReadContract::Primary;
        }
        if options.forwarded || !trusts_bookmarks {
            return ReadContract::FirstPrimary;
        }
        let noted = self.gateway.bookmarks.get(key);
        match (noted, self.baton.seen) {
            (Some(noted), Some(seen)) => ReadContract::Bookmark(newer(noted, seen)),
            (Some(known), None) | (None, Some(known)) => ReadContract::Bookmark(known),
            (None, None) if matches!(options.freshness, Freshness::MaxStaleness(_)) => {
                ReadContract::FirstUnconstrained
            }
            (None, None) => ReadContract::FirstPrimary,
        }
    }

    /// Makes a contract also cover the bookmark of `tidemark-at-least`, which may be invalid.
    fn raise(&self, usual: ReadContract, least: Bookmark, database: DatabaseId) -> ReadContract {
        match usual {
            ReadContract::Primary | ReadContract::FirstPrimary => usual,
            // The local copy may be of a deleted database with the same name. And only a read can start over if the bookmark is refused.
            _ if least.tag() != database.tag() || !self.only_reads() => ReadContract::FirstPrimary,
            ReadContract::Bookmark(known) => ReadContract::Bookmark(newer(known, least)),
            ReadContract::FirstUnconstrained => ReadContract::Bookmark(least),
        }
    }

    /// Caches the bookmark in another node's answer.
    fn note(&self, response: &Response) {
        if let Some(bookmark) = header::parsed::<Bookmark>(response.headers(), BOOKMARK) {
            let cache = &self.gateway.bookmarks;
            cache.note(cache.key(&self.head.headers, bookmark.tag()), bookmark);
            // The local copy may be of a deleted database with the same name. Evict its bookmark, so the next read goes to the leader.
            if let Some(held) = self.gateway.names.resolve(self.name)
                && held.tag() != bookmark.tag()
            {
                cache.forget(cache.key(&self.head.headers, held.tag()));
            }
        }
    }

    async fn answer(&self, stream: &mut Stream<'_>) -> Result<Reply, Stop> {
        let mut response = match self.work {
            Work::Message(request) => {
                let result = match perform(stream, request).await {
                    Err(Stop::Moved(done)) => Box::pin(resume_after_move::resume_requests(
                        self,
                        stream,
                        (request, done),
                        &[],
                    ))
                    .await
                    .remove(0),
                    result => result?,
                };
                let (seen, state) = (stream.seen, stream.state.clone());
                return Ok(Reply::Message(result, Baton { seen, state }));
            }
            Work::Requests(requests) => pipeline_answer(self, stream, requests).await?,
            Work::Cursor(batch) => Box::pin(cursor_answer(self, stream, batch)).await?,
            Work::V1(whole) => Box::pin(v1::answer(self, stream, whole)).await?,
        };
        if let Some(seen) = stream.seen {
            match stream.lacks_results {
                true => envelope::note_repeated(&mut response, &seen),
                false => envelope::note_bookmark(&mut response, &seen),
            }
            let wrote = HeaderValue::from_static(if stream.changed { "true" } else { "false" });
            response.headers_mut().insert(WROTE, wrote);
        }
        if let Some(delivered) = stream.delivered {
            envelope::note_delivered(&mut response, delivered);
            envelope::note_lease(&mut response, stream.lease);
        }
        Ok(Reply::Http(response))
    }
}

/// Writes the body of a request. It builds no JSON tree, which would take forty times the bytes.
fn body_of(baton: &str, key: &str, work: &impl Serialize) -> Bytes {
    let mut body = br#"{"baton":"#.to_vec();
    write(&mut body, &baton);
    body.extend_from_slice(format!(r#","{key}":"#).as_bytes());
    write(&mut body, work);
    body.push(b'}');
    body.into()
}

fn steps(request: &wire::Request) -> usize {
    if let wire::Request::Batch { batch } = request {
        batch.steps.len()
    } else {
        1
    }
}

pub(super) fn is_bookmark_error(kind: FailureKind) -> bool {
    matches!(kind, FailureKind::BadBookmark | FailureKind::LostBookmark)
}

/// Reads the answer of another node.
pub(super) async fn successful_body(response: Response) -> Result<Bytes, Refusal> {
    let status = response.status();
    let body = to_bytes(response.into_body(), ANSWER_BYTES_MAX).await;
    let body = body.map_err(|_| broken())?;
    if status == StatusCode::OK {
        return Ok(body);
    }
    Err(serde_json::from_slice(&body).unwrap_or_else(|_| broken()))
}

pub(super) fn broken() -> Refusal {
    refusal("OUTCOME_UNKNOWN", "the leader's answer broke off")
}
