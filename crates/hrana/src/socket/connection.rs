//! The state of one Hrana WebSocket: its streams (logical SQL connections), cursors and stored SQL texts.
//!
//! Clients pipeline requests, so a fetch can arrive before its cursor has opened. Each stream therefore queues its operations and
//! runs them in order.
//!
//! All of this is charged to the node's memory budget: large requests and cursor results to the pool for request bodies, and the rest
//! to the pool for sockets.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use axum::extract::ws::close_code;
use axum::http::HeaderValue;
use axum::http::header::AUTHORIZATION;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tidemark_gateway::http::admission::BodyPermit;
use tidemark_host::budget::{Holder, Pool, Reservation};

use super::exchange::{Client, ENVELOPE_BYTES};
use crate::baton::{self, Baton};
use crate::job::Work;
use crate::refusal::{of_statement, refusal};
use crate::run_requests::write;
use crate::wire::{Message, Refusal, Request, SocketRequest, Text, is_too_large};

/// The maximum number of requests in flight per connection. At this limit the socket is not read.
const IN_FLIGHT_MAX: usize = 128;
/// The maximum number of streams per connection, and also of cursors.
const STREAMS_MAX: usize = 1024;
/// The maximum total size of the SQL texts that a connection may store.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of SQL texts that a connection may store. Clients rely on 100.
const TEXTS_MAX: usize = 1024;
/// The approximate memory of a stream, and the overhead of a stored SQL text or a queued request.
const STREAM_BYTES: usize = 1536;
const ENTRY_BYTES: usize = 256;
/// The memory guaranteed to each connection for streams, cursors and queued requests.
const GUARANTEED_BYTES: usize = 16 << 10;
/// A queued request up to this size never pauses reading, since other requests may wait for a `COMMIT` behind it.
const TINY_BYTES_MAX: usize = 1024;
/// With at most this many cursors, results are kept even if memory is short, since their statements have already run.
const GUARANTEED_CURSORS: usize = 32;

/// The client broke the protocol: the code to close the socket with, and why.
pub(super) struct Violation(pub(super) u16, pub(super) String);

fn violation(text: impl Into<String>) -> Violation {
    Violation(close_code::POLICY, text.into())
}

fn unreadable(error: &serde_json::Error) -> Violation {
    let code = if is_too_large(error) {
        close_code::SIZE
    } else {
        close_code::INVALID
    };
    Violation(code, error.to_string())
}

pub(super) struct Connection {
    client: Arc<Client>,
    /// How the last `hello` was answered.
    hello_result: Option<Result<(), Refusal>>,
    /// Whether any `hello` was accepted.
    pub(super) was_admitted: bool,
    /// The open streams, by the client's stream id. `None` marks one that failed to open.
    numbers: BTreeMap<i32, Option<Key>>,
    streams: BTreeMap<Key, Stream>,
    last_key: Key,
    /// The stream of each cursor that the client has not closed.
    cursors: BTreeMap<i32, Option<Key>>,
    texts: BTreeMap<i32, String>,
    memory_of_texts: BTreeMap<i32, Reservation>,
    /// A pool of [`GUARANTEED_BYTES`].
    own_memory: Pool,
    /// A request was queued while the node is short of memory. Reading pauses until a request completes.
    lacks_memory: bool,
    working: FuturesUnordered<BoxFuture<'static, FinishedJob>>,
    /// The number of requests in flight.
    waiting: usize,
    answers: VecDeque<Outgoing>,
}

/// A message for the client. A large one holds a permit from the node's memory for responses.
pub(super) type Outgoing = (Bytes, BodyPermit);

/// Identifies a stream, and is never reused. A client may reuse a stream's number while its last requests still wait.
type Key = u64;

struct Stream {
    baton: Baton,
    is_busy: bool,
    /// Each operation with its request id, and a memory reservation if it had to queue.
    queue: VecDeque<(i32, Operation, Option<Reservation>)>,
    /// The entries of each cursor that were not fetched, one a line.
    cursors: BTreeMap<i32, Result<(Bytes, Reservation), Refusal>>,
    _memory: Reservation,
}

enum Operation {
    Run(Result<(Work, BodyPermit), Refusal>, OnDone),
    Fetch(i32, usize),
    CloseCursor(i32),
}

/// What to do when a job completes.
#[derive(Clone, Copy)]
enum OnDone {
    Answer,
    OpenCursor(i32),
    CloseStream,
}

/// A job that has ended.
struct FinishedJob {
    key: Key,
    id: i32,
    then: OnDone,
    baton: Baton,
    result: Result<Bytes, Refusal>,
}

impl Connection {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client: Arc::new(client),
            hello_result: None,
            was_admitted: false,
            numbers: BTreeMap::new(),
            streams: BTreeMap::new(),
            last_key: 0,
            cursors: BTreeMap::new(),
            texts: BTreeMap::new(),
            memory_of_texts: BTreeMap::new(),
            own_memory: Pool::new(GUARANTEED_BYTES),
            lacks_memory: false,
            working: FuturesUnordered::new(),
            waiting: 0,
            answers: VecDeque::new(),
        }
    }

    /// Whether another message may be read.
    pub(super) fn has_room(&self) -> bool {
        self.waiting < IN_FLIGHT_MAX && !self.lacks_memory
    }

    /// Does what a message asks for, or queues it.
    pub(super) async fn receive(&mut self, text: &str) -> Result<(), Violation> {
        let message = serde_json::from_str(text);
        match message.map_err(|error| unreadable(&error))? {
            Message::Hello(token) => Box::pin(self.hello(token)).await,
            Message::Request(id, request) => {
                self.waiting += 1;
                let was_idle = self.working.is_empty();
                let result = match self.hello_result.clone() {
                    None => return Err(violation("a request came before hello")),
                    Some(Err(refused)) => Some(Err(refused)),
                    Some(Ok(())) => self.request(id, request, text.len())?,
                };
                if let Some(result) = result {
                    self.answer(id, result);
                }
                // Only the first job waits, since no job of this socket advances meanwhile.
                if was_idle && !self.working.is_empty() {
                    self.client.gateway.start_queue.wait().await;
                }
                Ok(())
            }
        }
    }

    /// Works until there is something to send. Returns `None` if no job is running. It is safe to cancel.
    pub(super) async fn next_answer(&mut self) -> Option<Outgoing> {
        if self.answers.is_empty() {
            let done = self.working.next().await?;
            self.finish(done);
        }
        self.answers.pop_front()
    }

    /// Rolls back the transactions that the client has left open.
    pub(super) async fn end(mut self) {
        self.working.clear();
        let close = Work::Message(Request::Close);
        let mut closing = Vec::new();
        for Stream { baton, .. } in self.streams.values_mut() {
            if baton.state.open.is_some() {
                closing.push(self.client.exchange(baton, &close));
            }
        }
        join_all(closing).await;
    }

    async fn hello(&mut self, token: Option<String>) -> Result<(), Violation> {
        let mut head = self.client.head.clone();
        head.headers.remove(AUTHORIZATION);
        if let Some(token) = token {
            let token = HeaderValue::try_from(format!("Bearer {token}"));
            let token = token.map_err(|_| violation("the token is not plain text"))?;
            head.headers.insert(AUTHORIZATION, token);
        }
        let client = Client {
            gateway: Arc::clone(&self.client.gateway),
            name: self.client.name.clone(),
            head,
        };
        // An empty pipeline checks the token and runs nothing.
        let nothing = Work::Requests(Vec::new());
        let hello_result = client.exchange(&mut Baton::default(), &nothing).await;
        let answer = match &hello_result {
            Ok(_) => {
                self.client = Arc::new(client);
                self.was_admitted = true;
                json!({ "type": "hello_ok" })
            }
            Err(error) => json!({ "type": "hello_error", "error": error }),
        };
        self.hello_result = Some(hello_result.map(drop));
        self.answers.push_back((answer.to_string().into(), None));
        Ok(())
    }

    /// Handles a request whose message had `bytes` bytes. Returns its result, or `None` if it was queued on a stream.
    fn request(
        &mut self,
        id: i32,
        request: SocketRequest,
        mut bytes: usize,
    ) -> Result<Option<Result<Bytes, Refusal>>, Violation> {
        let key_of = |open: &BTreeMap<i32, Option<Key>>, what: &str, number: i32| {
            let key = open.get(&number).copied();
            key.ok_or_else(|| violation(format!("{what} {number} is not open")))
        };
        let (key, operation) = match request {
            SocketRequest::OpenStream(number) => return self.open_stream(number).map(Some),
            SocketRequest::StoreSql(number, sql) => return Ok(Some(self.store(number, sql))),
            SocketRequest::CloseSql(number) => {
                self.forget(number);
                return Ok(Some(Ok(empty_response("close_sql"))));
            }
            SocketRequest::InStream(number, request) => {
                let key = key_of(&self.numbers, "stream", number)?;
                let then = if request == Request::Close {
                    self.numbers.remove(&number);
                    OnDone::CloseStream
                } else {
                    OnDone::Answer
                };
                let work = self.prepare(Work::Message(request), &mut bytes);
                (key, Operation::Run(work, then))
            }
            SocketRequest::OpenCursor {
                stream,
                cursor,
                batch,
            } => {
                let key = key_of(&self.numbers, "stream", stream)?;
                if self.cursors.len() >= STREAMS_MAX || self.cursors.insert(cursor, key).is_some() {
                    return Err(violation(format!(
                        "cursor {cursor} is open, or {STREAMS_MAX} are"
                    )));
                }
                let work = self.prepare(Work::Cursor(batch), &mut bytes);
                (key, Operation::Run(work, OnDone::OpenCursor(cursor)))
            }
            SocketRequest::FetchCursor(cursor, count) => {
                let key = key_of(&self.cursors, "cursor", cursor)?;
                (key, Operation::Fetch(cursor, count))
            }
            SocketRequest::CloseCursor(cursor) => (
                self.cursors.remove(&cursor).flatten(),
                Operation::CloseCursor(cursor),
            ),
        };
        let Some((key, stream)) = key.and_then(|key| Some((key, self.streams.get(&key)?))) else {
            return Ok(Some(operation.without_stream()));
        };
        let bytes = match &operation {
            Operation::Run(Ok((_, None)), _) => ENTRY_BYTES + bytes,
            Operation::Run(..) | Operation::Fetch(..) | Operation::CloseCursor(_) => ENTRY_BYTES,
        };
        let memory = stream.is_busy.then(|| self.reserve_queued(bytes));
        let stream = self.streams.get_mut(&key).expect("it is open");
        stream.queue.push_back((id, operation, memory));
        self.run_queue(key);
        Ok(None)
    }

    fn open_stream(&mut self, number: i32) -> Result<Result<Bytes, Refusal>, Violation> {
        // Register the id first: the client must close a stream even if it failed to open.
        if self.numbers.len() >= 2 * STREAMS_MAX || self.numbers.insert(number, None).is_some() {
            return Err(violation(format!(
                "stream {number} is open, or too many are"
            )));
        }
        if self.streams.len() >= STREAMS_MAX {
            let text = format!("a connection may have {STREAMS_MAX} streams");
            return Ok(Err(refusal("TOO_MANY_STREAMS", text)));
        }
        let stream = match self.keep(STREAM_BYTES) {
            Ok(memory) => Stream::new(memory),
            Err(refused) => return Ok(Err(refused)),
        };
        self.last_key += 1;
        self.numbers.insert(number, Some(self.last_key));
        self.streams.insert(self.last_key, stream);
        Ok(Ok(empty_response("open_stream")))
    }

    fn store(&mut self, number: i32, sql: String) -> Result<Bytes, Refusal> {
        // Remove the old text first: if the new one is refused, later requests must not run the old one.
        self.forget(number);
        // Reserve no bytes for an oversized text, so that it fails with the size error and not for lack of memory.
        let memory = self
            .reserve_shared(ENTRY_BYTES + sql.len() * usize::from(sql.len() <= TEXT_BYTES_MAX))?;
        baton::store(&mut self.texts, number, sql, (TEXTS_MAX, TEXT_BYTES_MAX))?;
        self.memory_of_texts.insert(number, memory);
        Ok(empty_response("store_sql"))
    }

    fn forget(&mut self, number: i32) {
        self.texts.remove(&number);
        self.memory_of_texts.remove(&number);
    }

    /// Inlines stored SQL texts, which may be closed before the request runs. Adds their size to `bytes`, and reserves the request's
    /// memory.
    fn prepare(&self, mut work: Work, bytes: &mut usize) -> Result<(Work, BodyPermit), Refusal> {
        let admission = &self.client.gateway.admission;
        let mut fill = |text: &mut Text| {
            if let Some(number) = text.sql_id.take() {
                let sql = baton::stored(&self.texts, number)?;
                *bytes += sql.len();
                baton::check_expanded(*bytes, admission.limits())?;
                text.sql = Some(sql.to_owned());
            }
            Ok(())
        };
        match &mut work {
            Work::Message(Request::Execute { stmt }) => fill(&mut stmt.text)?,
            Work::Message(Request::Sequence { text } | Request::Describe { text }) => fill(text)?,
            Work::Message(Request::Batch { batch }) | Work::Cursor(batch) => {
                for step in &mut batch.steps {
                    fill(&mut step.stmt.text)?;
                }
            }
            Work::Message(_) | Work::Requests(_) | Work::V1(_) => {}
        }
        Ok((work, self.hold(*bytes)?))
    }

    fn hold(&self, bytes: usize) -> Result<BodyPermit, Refusal> {
        let held = self.client.gateway.admission.hold(&self.client.head, bytes);
        held.map_err(|failure| of_statement(&failure))
    }

    /// Reserves memory that outlasts a request: from this connection's pool, or else from the pool of all sockets.
    fn keep(&self, bytes: usize) -> Result<Reservation, Refusal> {
        let own = self.own_memory.try_reserve(Holder::NODE, bytes);
        own.map_or_else(|| self.reserve_shared(bytes), Ok)
    }

    fn reserve_shared(&self, bytes: usize) -> Result<Reservation, Refusal> {
        let kept = self.client.gateway.admission.keep(&self.client.head, bytes);
        kept.map_err(|failure| of_statement(&failure))
    }

    fn force_reserve(&self, bytes: usize) -> Reservation {
        let Client { gateway, head, .. } = &*self.client;
        gateway.admission.force_reserve(head, bytes)
    }

    /// Reserves memory for a queued request. Never fails, because the request may end a transaction.
    fn reserve_queued(&mut self, bytes: usize) -> Reservation {
        if let Some(own) = self.own_memory.try_reserve(Holder::NODE, bytes) {
            return own;
        }
        let shared = self.reserve_shared(bytes);
        let is_short = shared.is_err() || self.client.gateway.admission.should_shrink_buffers();
        self.lacks_memory = is_short && bytes > TINY_BYTES_MAX;
        shared.unwrap_or_else(|_| self.force_reserve(bytes))
    }

    /// Reserves the memory of a cursor's entries.
    fn reserve_cursor(&self, bytes: usize) -> Result<Reservation, Refusal> {
        match self.hold(bytes)?.map_or_else(|| self.keep(bytes), Ok) {
            Err(_) if self.cursors.len() <= GUARANTEED_CURSORS => Ok(self.force_reserve(bytes)),
            kept => kept,
        }
    }

    /// Runs the queued operations of a stream, up to one that needs the node.
    fn run_queue(&mut self, key: Key) {
        while let Some(stream) = self.streams.get_mut(&key)
            && !stream.is_busy
            && let Some((id, operation, _)) = stream.queue.pop_front()
        {
            let result = match operation {
                Operation::Fetch(cursor, count) => stream.fetch(cursor, count),
                Operation::CloseCursor(cursor) => {
                    stream.cursors.remove(&cursor);
                    Ok(empty_response("close_cursor"))
                }
                Operation::Run(work, then) => {
                    stream.is_busy = true;
                    let (client, mut baton) = (Arc::clone(&self.client), stream.baton.clone());
                    return self.working.push(Box::pin(async move {
                        let result = match work {
                            Ok((work, _held)) => client.exchange(&mut baton, &work).await,
                            Err(refused) => Err(refused),
                        };
                        FinishedJob {
                            key,
                            id,
                            then,
                            baton,
                            result,
                        }
                    }));
                }
            };
            self.answer(id, result);
        }
    }

    fn finish(&mut self, done: FinishedJob) {
        let mut stream = self.streams.remove(&done.key).expect("it is busy");
        (stream.baton, stream.is_busy) = (done.baton, false);
        match done.then {
            OnDone::Answer => self.answer(done.id, done.result),
            OnDone::OpenCursor(cursor) => {
                let entries = done.result.and_then(|lines| {
                    // The batch has run, so the error must not look retryable.
                    let text = "the batch ran, but this node has no room to keep its results";
                    let held = self.reserve_cursor(lines.len());
                    let held = held.map_err(|_| refusal("RESPONSE_TOO_LARGE", text))?;
                    Ok((lines, held))
                });
                let opened = entries.as_ref().map(|_| empty_response("open_cursor"));
                self.answer(done.id, opened.map_err(Refusal::clone));
                stream.cursors.insert(cursor, entries);
            }
            // Closing always succeeds for the client, whatever the node returned.
            OnDone::CloseStream => {
                self.answer(done.id, Ok(empty_response("close_stream")));
                for (id, operation, _) in stream.queue {
                    self.answer(id, operation.without_stream());
                }
                return;
            }
        }
        if stream.queue.is_empty() {
            stream.queue.shrink_to(1);
        }
        self.streams.insert(done.key, stream);
        self.run_queue(done.key);
    }

    fn answer(&mut self, id: i32, result: Result<Bytes, Refusal>) {
        self.waiting -= 1;
        self.lacks_memory = false;
        let mut out = Vec::with_capacity(result.as_ref().map_or(0, Bytes::len) + ENVELOPE_BYTES);
        out.extend_from_slice(br#"{"request_id":"#);
        write(&mut out, &id);
        match result {
            Ok(response) => {
                out.extend_from_slice(br#","type":"response_ok","response":"#);
                out.extend_from_slice(&response);
            }
            Err(error) => {
                out.extend_from_slice(br#","type":"response_error","error":"#);
                write(&mut out, &error);
            }
        }
        out.push(b'}');
        let counted = self.client.gateway.admission.count_answer(out.len());
        self.answers.push_back((out.into(), counted));
    }
}

impl Stream {
    fn new(memory: Reservation) -> Self {
        Self {
            baton: Baton::default(),
            is_busy: false,
            queue: VecDeque::new(),
            cursors: BTreeMap::new(),
            _memory: memory,
        }
    }

    fn fetch(&mut self, cursor: i32, count: usize) -> Result<Bytes, Refusal> {
        let entries = self
            .cursors
            .get_mut(&cursor)
            .expect("opened by an earlier step");
        let (left, _) = entries.as_mut().map_err(|refused| refused.clone())?;
        let lines = left.split_inclusive(|byte| *byte == b'\n').take(count);
        let taken = left.split_to(lines.map(<[u8]>::len).sum());
        let done = left.is_empty();
        let entries = String::from_utf8_lossy(taken.trim_ascii_end()).replace('\n', ",");
        Ok(format!(r#"{{"type":"fetch_cursor","entries":[{entries}],"done":{done}}}"#).into())
    }
}

impl Operation {
    /// Returns the operation's result for a stream that is closed or failed to open.
    fn without_stream(self) -> Result<Bytes, Refusal> {
        match self {
            Self::Run(_, OnDone::CloseStream) => Ok(empty_response("close_stream")),
            Self::CloseCursor(_) => Ok(empty_response("close_cursor")),
            Self::Run(..) | Self::Fetch(..) => {
                Err(refusal("STREAM_CLOSED", "the stream is not open"))
            }
        }
    }
}

/// A response that has only its type.
fn empty_response(name: &str) -> Bytes {
    format!(r#"{{"type":"{name}"}}"#).into()
}
