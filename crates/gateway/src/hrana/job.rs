//! One request of a client: done at this node, or forwarded to the leader.

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use tidemark_protocol::{Failure, FailureKind, Freshness, ReadContract, Why, headers};
use tokio::time::Instant;

use super::address::addressed;
use super::answers::{cursor_answer, perform, pipeline_answer, write};
use super::baton::{self, Baton};
use super::first::{self, Whole};
use super::stream::{Stop, Stream};
use super::wire::{self, Batch};
use crate::ask::Ask;
use crate::forward::{Effect, Outgoing, Passed, Search, speaks_of_outage};
use crate::gateway::{Answer, Gateway};
use crate::names::missing;
use crate::seen::{Pair, newer};
use crate::{envelope, trace};

const BOOKMARK: HeaderName = HeaderName::from_static(headers::BOOKMARK);

/// What a client asks of a stream.
pub(super) enum Work {
    Requests(Vec<wire::Request>),
    Cursor(Batch),
    Whole(Whole),
    /// One request over a WebSocket.
    Message(wire::Request),
}

/// What comes of it.
pub(super) enum Reply {
    /// As over HTTP. What the leader answers always is.
    Http(Response),
    /// The result of a [`Work::Message`] that was done here, and where its stream stands now.
    Message(Result<Option<Bytes>, wire::Refusal>, Baton),
}

impl Answer for Reply {
    fn finish(&mut self, served_by: &HeaderValue) -> StatusCode {
        match self {
            Self::Http(response) => response.finish(served_by),
            Self::Message(..) => StatusCode::OK,
        }
    }
}

/// A request, read.
pub(super) struct Job<'r> {
    pub(super) gateway: &'r Gateway,
    pub(super) head: &'r Parts,
    /// `None`: it came over a WebSocket.
    pub(super) body: Option<&'r Bytes>,
    /// The name of the database.
    pub(super) name: &'r str,
    pub(super) baton: &'r Baton,
    pub(super) work: &'r Work,
}

impl Job<'_> {
    /// Does it here, or has the node do it that leads, and looks again for that while an election goes on.
    pub(super) async fn run(&self, mut ask: Ask) -> Result<Reply, Failure> {
        self.check_size()?;
        let gateway = self.gateway;
        let node = &gateway.node;
        // What the client says goes before what is known of it.
        let is_told = self.head.headers.contains_key(&BOOKMARK)
            || matches!(ask.read, ReadContract::Bookmark(_));
        let mut is_known = true;
        let begun = Instant::now();
        let mut search = Search::new(&ask);
        let mut first_why = None;
        let mut request = ask.request;
        loop {
            let stop = match node.resolve(self.name) {
                Some(database) => {
                    trace::database(database);
                    let pair = gateway.seen.pair(&self.head.headers, database);
                    if !is_told {
                        ask.read = self.contract(&ask, pair, is_known);
                    }
                    let seen = self.baton.seen.filter(|_| is_known);
                    let mut stream =
                        Stream::new(gateway, database, ask, self.baton.kept.clone(), seen);
                    match self.answer(&mut stream).await {
                        Ok(reply) => {
                            stream.is_at_work = false;
                            if let Some(seen) = stream.seen
                                && (stream.wrote || gateway.seen.get(pair).is_none())
                            {
                                gateway.seen.note(pair, seen);
                            }
                            return Ok(reply);
                        }
                        // The database is another by now, or was set back: its client need not know of that.
                        Err(Stop::Failed(failure))
                            if !is_told && is_known && is_of_bookmark(failure.kind) =>
                        {
                            gateway.seen.forget(pair);
                            is_known = false;
                            continue;
                        }
                        Err(stop) => stop,
                    }
                }
                // A database that was created a moment ago may not have reached this node.
                None if node.upstream().is_some() => Stop::Elsewhere(Why::UnknownDatabase),
                None if node.ready().is_err() && search.goes_on(node).await => continue,
                None => return Err(missing(node, self.name)),
            };
            let why = match stop {
                Stop::Elsewhere(why) => *first_why.get_or_insert(why),
                Stop::Failed(failure) => {
                    let another_may = failure.kind == FailureKind::Unavailable
                        && !speaks_of_outage(&failure)
                        && !ask.forwarded;
                    if another_may && search.goes_on(node).await {
                        continue;
                    }
                    return Err(failure);
                }
            };
            trace::handed_on(why);
            request.get_or_insert_with(|| gateway.forwarder.name(&ask));
            let waited = begun.elapsed();
            let (head, body) = self.over_http();
            let outgoing = Outgoing {
                head: &head,
                body,
                effect: Effect::Unclear,
                name: request,
            };
            let forwarded = Box::pin(gateway.forwarder.forward(node, outgoing, &ask));
            let passed = match forwarded.await {
                // This node was elected meanwhile. It knows by the names of the parts, and of the transaction, what was
                // done, and nothing more can come of the first try.
                Err(failure)
                    if failure.kind == FailureKind::Unknown
                        && node.upstream().is_none()
                        && node.ready().is_ok()
                        && ask.request != request =>
                {
                    ask.request = request;
                    continue;
                }
                passed => passed?,
            };
            match passed {
                Passed::Undone(_) if search.goes_on(node).await => {}
                passed @ (Passed::Answered(_) | Passed::Undone(_)) => {
                    let mut response = passed.last_word(node)?;
                    envelope::note_forwarded(&mut response, why, waited);
                    self.note(&response);
                    return Ok(Reply::Http(response));
                }
            }
        }
    }

    fn check_size(&self) -> Result<(), Failure> {
        let statements = match self.work {
            Work::Requests(requests) => requests.iter().map(steps).sum(),
            Work::Message(request) => steps(request),
            Work::Whole(Whole::Stmt(_)) => 1,
            Work::Cursor(batch) | Work::Whole(Whole::Batch(batch)) => batch.steps.len(),
        };
        let max = self.gateway.gate.limits().query.statements_max;
        if statements > max {
            let text = format!(
                "the request has {statements} statements, the limit is {max}: split it into several, inside of a transaction if they belong together"
            );
            return Err(Failure::new(FailureKind::TooLarge, text));
        }
        Ok(())
    }

    /// The request for the leader.
    fn over_http(&self) -> (Parts, Bytes) {
        if let Some(body) = self.body {
            return (addressed(self.head, self.name), body.clone());
        }
        let baton = baton::write(self.baton.seen.as_ref(), &self.baton.kept);
        let (path, body) = match self.work {
            Work::Message(one) => ("/v3/pipeline", body_of(&baton, "requests", &[one])),
            Work::Requests(all) => ("/v3/pipeline", body_of(&baton, "requests", all)),
            Work::Cursor(batch) => ("/v3/cursor", body_of(&baton, "batch", batch)),
            Work::Whole(_) => unreachable!("version 1 of HTTP has a body"),
        };
        let mut head = self.head.clone();
        head.uri = Uri::from_static(path);
        (addressed(&head, self.name), body)
    }

    /// How fresh a read has to be whose client does not say.
    fn contract(&self, ask: &Ask, pair: Pair, is_known: bool) -> ReadContract {
        if ask.forwarded || !is_known {
            return ReadContract::FirstPrimary;
        }
        let noted = self.gateway.seen.get(pair);
        match (noted, self.baton.seen) {
            (Some(noted), Some(seen)) => ReadContract::Bookmark(newer(noted, seen)),
            (Some(known), None) | (None, Some(known)) => ReadContract::Bookmark(known),
            (None, None) if matches!(ask.freshness, Freshness::MaxStaleness(_)) => {
                ReadContract::FirstUnconstrained
            }
            (None, None) => ReadContract::FirstPrimary,
        }
    }

    /// Keeps what another node says that the client has seen.
    fn note(&self, response: &Response) {
        let bookmark = response.headers().get(&BOOKMARK);
        let bookmark = bookmark.and_then(|text| text.to_str().ok()?.parse().ok());
        if let (Some(bookmark), Some(database)) = (bookmark, self.gateway.node.resolve(self.name)) {
            let seen = &self.gateway.seen;
            seen.note(seen.pair(&self.head.headers, database), bookmark);
        }
    }

    async fn answer(&self, stream: &mut Stream<'_>) -> Result<Reply, Stop> {
        let mut response = match self.work {
            Work::Message(request) => {
                let result = perform(stream, request).await?;
                let (seen, kept) = (stream.seen, stream.kept.clone());
                return Ok(Reply::Message(result, Baton { seen, kept }));
            }
            Work::Requests(requests) => pipeline_answer(stream, requests).await?,
            Work::Cursor(batch) => Box::pin(cursor_answer(stream, batch)).await?,
            Work::Whole(whole) => Box::pin(first::answer(stream, whole)).await?,
        };
        if let Some(seen) = stream.seen {
            let bookmark = HeaderValue::from_bytes(&seen.text()).expect("hex digits and dashes");
            response.headers_mut().insert(BOOKMARK, bookmark);
        }
        if let Some(delivered) = stream.delivered {
            envelope::note_delivered(&mut response, delivered);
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

fn is_of_bookmark(kind: FailureKind) -> bool {
    matches!(kind, FailureKind::BadBookmark | FailureKind::LostBookmark)
}
