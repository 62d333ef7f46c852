//! The route `changes`, and a change stream that fails over between sources: this node, or a relay from a leader.
//!
//! The stream keeps the cursor of the last message that it has sent, and every new source resumes there. All nodes derive the same
//! changes, so the consumer sees no gaps or duplicates.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde::Deserialize;
use tidemark_gateway::access::Credential;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{NamePath, check_database, parse_query, variables};
use tidemark_gateway::http::sockets::SUBSCRIBER_BYTES;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::changes::{ChangeStream, ChangesRequest, Format, Item, OpenOutcome, Since};
use tidemark_protocol::{Bookmark, DatabaseId, Failure, Moment, Operation};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::message::{Message, Messages};
use super::response::{
    Framing, last_event_id, make_retryable, mark_long_lived, refusal, stream_response,
};
use super::search::{AnySource, OpenSource, Search, local_source_ended};
use super::tokens::{Registration, Throttle};
use crate::api::{LiveGateway, Shared};

/// The timeout for an attempt to serve a relayed stream locally. The stream is paused meanwhile.
const TAKEOVER_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn changes(gateway: Shared, path: NamePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let credential = gateway.credential(&head);
    let caller = &gateway.caller_of(Route::Changes, &credential);
    let work = async {
        let name = variables(path)?;
        check_database(&name)?;
        let (request, unwraps) = parameters(&head)?;
        let permit = gateway.sockets.take(SUBSCRIBER_BYTES)?;
        let mut consumer = Consumer::new(&gateway, name, request, credential.clone())?;
        match consumer
            .search
            .first(caller, &consumer.spec, &credential, &head)
            .await?
        {
            Ok(source) => consumer.source = Some(source),
            Err(redirect) => return Ok(redirect),
        }
        let (uuid, serves_relay) = (consumer.search.uuid, consumer.search.serves_relay);
        let framing = match serves_relay {
            true => Framing::LinesWithCrc,
            false => Framing::accepted(&head.headers).unwrap_or(Framing::Lines),
        };
        let response = stream_response(
            gateway.backlog.clone(),
            consumer.into_messages(),
            framing,
            unwraps && !serves_relay,
        );
        Ok(mark_long_lived(response, permit, uuid))
    };
    let mut response = gateway.answer_as(refusal, caller, &head, work).await;
    make_retryable(&head.headers, &mut response);
    response
}

/// Parses the request, and whether to send Debezium's rows without the messages around them.
pub(super) fn parameters(head: &Parts) -> Result<(ChangesRequest, bool), Failure> {
    #[derive(Deserialize)]
    struct Layout {
        unwrap: Option<bool>,
    }

    let query = head.uri.query().unwrap_or_default();
    let mut request: ChangesRequest = parse_query(query)?;
    let layout: Layout = parse_query(query)?;
    if let Some(cursor) = last_event_id(&head.headers)? {
        request.since = cursor.into();
    }
    let unwraps = request.format == Format::Debezium && layout.unwrap != Some(false);
    Ok((request, unwraps))
}

#[derive(Clone)]
struct StreamSpec {
    /// The client's request. Its `since` advances with each message sent.
    request: ChangesRequest,
    credential: Credential,
    /// The bookmark from which this node can serve the stream itself instead of relaying it.
    local_from: Arc<Mutex<Option<Bookmark>>>,
    /// A source has accepted the request, so the token may see the states that it names.
    was_accepted: bool,
}

impl OpenSource for StreamSpec {
    type Local = Box<dyn ChangeStream>;
    const ROUTE: Route = Route::Changes;
    const UPGRADES: bool = false;

    async fn open(
        &self,
        gateway: &LiveGateway,
        database: DatabaseId,
    ) -> Result<Option<Self::Local>, Failure> {
        let Some(changes) = &gateway.changes else {
            return Ok(None);
        };
        let mut request = self.request.clone();
        let caller = gateway.caller_of(Route::Changes, &self.credential);
        request.tables = caller.changed_tables(database, request.tables)?;
        let start = match request.since {
            Since::Now | Since::Snapshot => None,
            Since::Cursor(cursor) => Some(Moment::Bookmark(cursor.bookmark)),
            Since::Moment(moment) => Some(moment),
        };
        let (since_ms, now_ms) = (caller.since_ms(), gateway.environment.clock.unix_ms());
        for state in start.into_iter().chain(request.until.map(Moment::Bookmark)) {
            if since_ms == 0 || self.was_accepted || state.time_ms(now_ms) > Some(since_ms) {
                continue;
            }
            // Only the leader knows whether the token may see a past state.
            if gateway.health.upstream().is_some() {
                return Ok(None);
            }
            let options = RequestOptions::read(&HeaderMap::new())?;
            let found = caller.ask(Operation::BookmarkAt(database, state), &options);
            let _: Bookmark = found.await?;
        }
        Ok(match changes.open(database, request).await? {
            OpenOutcome::Stream(stream) => Some(stream),
            OpenOutcome::Forward(forward) => {
                *self.local_from.lock() = forward.until;
                None
            }
        })
    }

    fn path(&self) -> String {
        let query =
            serde_urlencoded::to_string(&self.request).expect("all fields are plain values");
        format!("changes?{query}")
    }
}

/// One stream of changes, over HTTP or in a socket.
pub(super) struct Consumer {
    spec: StreamSpec,
    source: Option<AnySource<Box<dyn ChangeStream>>>,
    search: Search<StreamSpec>,
    registration: Registration,
    end_signal: Arc<Notify>,
    throttle: Throttle,
}

impl Consumer {
    /// Does not check access to the database: that happens each time the stream connects to a source.
    pub(super) fn new(
        gateway: &Arc<LiveGateway>,
        database: String,
        request: ChangesRequest,
        credential: Credential,
    ) -> Result<Box<Self>, Failure> {
        gateway.guard.check_changes(&credential)?;
        // The cursors of such a token are for the tables that it opens, which only the source knows.
        if gateway
            .caller_of(Route::Changes, &credential)
            .table_tag()
            .is_none()
        {
            request.validate()?;
        }
        let (end_signal, local_from) = Default::default();
        Ok(Box::new(Self {
            spec: StreamSpec {
                request,
                credential: credential.clone(),
                local_from,
                was_accepted: false,
            },
            source: None,
            registration: Registration::new(gateway, credential, &database, &end_signal)?,
            search: Search::new(gateway, database),
            end_signal,
            throttle: Throttle::default(),
        }))
    }

    pub(super) fn into_messages(self: Box<Self>) -> Messages {
        let step = |mut consumer: Box<Self>| async {
            let message = consumer.next().await.unwrap_or_else(Message::from);
            Some((message, consumer))
        };
        stream::unfold(self, step).boxed()
    }

    async fn next(&mut self) -> Result<Message, Failure> {
        let end_signal = Arc::clone(&self.end_signal);
        loop {
            self.registration.check()?;
            let message = tokio::select! {
                biased;
                () = end_signal.notified() => None,
                message = self.step() => message?,
            };
            let Some(message) = message else { continue };
            if let Message::Data { cursor, .. } = message {
                if matches!(self.source, Some(AnySource::Here(_))) {
                    let (gateway, database) = (&self.search.gateway, self.search.uuid);
                    Box::pin(self.registration.check_after_read(gateway, database)).await?;
                }
                self.spec.request.since = cursor.into();
                self.search.note_message();
            }
            return Ok(message);
        }
    }

    /// Waits for one event of the source, or of the search for one.
    async fn step(&mut self) -> Result<Option<Message>, Failure> {
        self.spec.was_accepted |= self.source.is_some();
        self.throttle.wait().await?;
        if let Some(database) = self.should_try_local()
            && let Ok(Some(message)) =
                Box::pin(timeout(TAKEOVER_TIMEOUT, self.take_over(database))).await
        {
            return Ok(Some(message));
        }
        let received = match &mut self.source {
            Some(AnySource::Here(stream)) => stream
                .next()
                .await
                .and_then(|item| self.message_of(item))
                .map(Some),
            Some(AnySource::Relayed(relay)) => relay.next().await,
            None => {
                let spec = || (self.spec.clone(), self.registration.credential());
                match self
                    .search
                    .next(spec)
                    .await
                    .map_err(|it| self.search.explain(it))?
                {
                    Ok(source) => self.source = Some(source),
                    Err(reason) => return Ok(Some(Message::Stale(reason))),
                }
                Ok(None)
            }
        };
        received.or_else(|failure| {
            let was_here = matches!(self.source.take(), Some(AnySource::Here(_)));
            self.search.on_source_lost(failure, was_here).map(|()| None)
        })
    }

    fn message_of(&mut self, item: Item) -> Result<Message, Failure> {
        match item {
            Item::Changes { cursor, rows, json } => {
                self.throttle
                    .count(&self.search.gateway, &self.registration, rows);
                self.search.count_usage(rows, json.len());
                let etags = Vec::new();
                Ok(Message::Data {
                    json,
                    cursor,
                    etags,
                })
            }
            Item::Stale(reason) => Ok(Message::Stale(reason)),
            Item::End(cursor) => Ok(Message::End(cursor)),
            Item::Forward(forward) => {
                *self.spec.local_from.lock() = forward.until;
                Err(local_source_ended())
            }
        }
    }

    /// Returns the database if a relayed stream is between two transactions, and should now try switching to this node.
    fn should_try_local(&mut self) -> Option<DatabaseId> {
        let request = &self.spec.request;
        let (Some(AnySource::Relayed(_)), Since::Cursor(cursor)) = (&self.source, request.since)
        else {
            return None;
        };
        if cursor.inside.is_some() || request.net {
            return None;
        }
        let reached = self
            .spec
            .local_from
            .lock()
            .take_if(|at| cursor.has_reached(at));
        self.search.should_try_local(reached.is_some())
    }

    /// Switches from the relay to a local stream, but only once that stream has delivered a message.
    async fn take_over(&mut self, database: DatabaseId) -> Option<Message> {
        let mut stream = self
            .spec
            .open(&self.search.gateway, database)
            .await
            .ok()??;
        let first = self.message_of(stream.next().await.ok()?).ok();
        let first = first.filter(|it| matches!(it, Message::Data { .. }))?;
        self.source = Some(AnySource::Here(stream));
        Some(first)
    }
}
