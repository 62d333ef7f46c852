//! Streams the changed rows of a database, and reconnects when the connection breaks.
//!
//! The node sends one JSON message per line. The client saves the cursor of each complete line and resumes from it after a
//! disconnect, so no change is lost or repeated. The socket is read only while the stream is polled, so a node may disconnect a slow
//! consumer. The stream then reconnects too.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Response, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tidemark_protocol::changes::{
    Change, ChangesRequest, Cursor, Event, Format, Message, Row, Since, Tables,
};
use tidemark_protocol::{Bookmark, Failure, with_causes};
use tokio::time::timeout;

use crate::error::Error;
use crate::reconnect::{self, Connected, Disconnect, IDLE_TIMEOUT, Reconnect};
use crate::row;
use crate::target::Target;
use crate::transport::{Call, Effect};

/// A request for the changes of a database. Awaiting it opens the [`ChangeStream`].
///
/// ```no_run
/// # async fn example(database: tidemark_client::Database) -> Result<(), tidemark_client::Error> {
/// use tidemark_client::{Change, ChangeEvent, Since, TypedRow as _};
///
/// let mut changes = database.changes(Since::Snapshot).tables(["orders"]).await?;
/// while let Some(event) = changes.next().await {
///     match event? {
///         ChangeEvent::Changes(set) => {
///             for change in set.changes {
///                 if let Change::Read { after, .. } | Change::Create { after, .. } = change {
///                     let (id, item): (i64, String) = after.typed()?;
///                     println!("order {id}: {item}");
///                 }
///             }
///             println!("resume at {}", set.cursor);
///         }
///         ChangeEvent::Heartbeat(cursor) => println!("resume at {cursor}"),
///         ChangeEvent::Stale(reason) => eprintln!("changes are delayed: {reason}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is sent until the request is awaited"]
pub struct Changes<C = Change> {
    target: Target,
    request: ChangesRequest,
    tables: Option<Result<Tables, Failure>>,
    change: PhantomData<fn() -> C>,
}

/// An item of a [`ChangeStream`].
#[derive(Clone, PartialEq, Debug)]
pub enum ChangeEvent<C = Change> {
    /// A transaction, or a part of a large transaction or of a snapshot.
    Changes(Event<C>),
    /// No further changes exist up to this cursor. Save it, or the last saved cursor may become too old to resume from.
    Heartbeat(Cursor),
    /// Changes are delayed for this reason, until the next item without `stale`. The client keeps trying.
    Stale(String),
}

impl<C> Changes<C> {
    pub(crate) fn new(target: Target, since: Since) -> Self {
        Self {
            target,
            request: ChangesRequest {
                since,
                ..ChangesRequest::default()
            },
            tables: None,
            change: PhantomData,
        }
    }

    /// Reports only these tables.
    pub fn tables(mut self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.tables = Some(Tables::new(names));
        self
    }

    /// Ends the stream at this state.
    pub fn until(mut self, bookmark: Bookmark) -> Self {
        self.request.until = Some(bookmark);
        self
    }

    /// Reports the difference up to [`Self::until`] as one transaction.
    pub fn net(mut self) -> Self {
        self.request.net = true;
        self
    }

    /// Limits the JSON size of each message. A larger change gets its own message. Nodes before 0.3.0 ignore the limit.
    pub fn part_bytes(mut self, bytes: u64) -> Self {
        self.request.part_bytes = Some(bytes);
        self
    }

    /// Asks for this format, and reads the JSON of each change as a `T`, such as `serde_json::Value`.
    pub fn format<T>(self, format: Format) -> Changes<T> {
        Changes {
            target: self.target,
            request: ChangesRequest {
                format,
                ..self.request
            },
            tables: self.tables,
            change: PhantomData,
        }
    }
}

impl<C: DeserializeOwned + Send + 'static> IntoFuture for Changes<C> {
    type Output = Result<ChangeStream<C>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    /// Waits for a node's first message, so that [`Since::Now`] includes every later write.
    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let invalid = |failure: Failure| Error::config(failure.message);
            self.request.tables = self.tables.transpose().map_err(invalid)?;
            self.request.validate().map_err(invalid)?;
            let mut reader = Reader {
                path: reconnect::path(&self.target, "changes")?,
                reconnect: Reconnect::new(&self.target),
                target: self.target,
                request: self.request,
                lines: None,
                has_begun: false,
                has_ended: false,
            };
            let first = reader.next().await?;
            let rest = stream::try_unfold(reader, |mut reader| async move {
                Ok(reader.next().await?.map(|event| (event, reader)))
            });
            let all = stream::iter(first.map(Ok)).chain(rest);
            Ok(ChangeStream(all.boxed()))
        })
    }
}

/// The changes of a database, each once and in order, from whichever node answers.
///
/// It ends only at [`Changes::until`], or after a non-retryable error.
#[must_use = "a stream does nothing until it is polled"]
#[derive(derive_more::Debug)]
#[debug("ChangeStream {{ .. }}")]
pub struct ChangeStream<C = Change>(BoxStream<'static, Result<ChangeEvent<C>, Error>>);

impl<C> ChangeStream<C> {
    /// Waits for the next item. It is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<ChangeEvent<C>, Error>> {
        self.0.next().await
    }
}

impl<C> Stream for ChangeStream<C> {
    type Item = Result<ChangeEvent<C>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

/// Reads the row or the key of a [`Change`] into a type.
pub trait TypedRow {
    /// Returns the row as `T`: a struct by column name, a tuple by position, anything else from the only column.
    fn typed<T: DeserializeOwned>(&self) -> Result<T, Error>;
}

impl TypedRow for Row {
    fn typed<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let (columns, values): (Vec<_>, _) = self.0.iter().cloned().unzip();
        row::from_row(&columns, values).map_err(|error| Error::decode(error.to_string()))
    }
}

struct Reader {
    target: Target,
    path: String,
    /// The request to reconnect with. Its `since` is the cursor of the last item.
    request: ChangesRequest,
    reconnect: Reconnect,
    lines: Option<Lines>,
    has_begun: bool,
    has_ended: bool,
}

impl Reader {
    async fn next<C: DeserializeOwned>(&mut self) -> Result<Option<ChangeEvent<C>>, Error> {
        while !self.has_ended {
            let Some(lines) = &mut self.lines else {
                let call = || call(&self.target, &self.path, &self.request);
                match self.reconnect.connect(call).await? {
                    Connected::Yes(response) => self.lines = Some(Lines::new(response)?),
                    Connected::NotYet(_) if !self.has_begun => {}
                    Connected::NotYet(reason) => return Ok(Some(ChangeEvent::Stale(reason))),
                }
                continue;
            };
            let line = lines.next(self.target.client().answer_bytes_max()).await;
            match line.and_then(|line| parse(&line).map_err(Disconnect::unreadable)) {
                Ok(message) => {
                    if let Some(event) = self.on_message(message)? {
                        self.has_begun = true;
                        return Ok(Some(event));
                    }
                }
                Err(broken) => self.disconnect(broken)?,
            }
        }
        Ok(None)
    }

    fn on_message<C>(&mut self, message: Message<C>) -> Result<Option<ChangeEvent<C>>, Error> {
        Ok(match message {
            Message::Changes(event) => {
                let before = std::mem::replace(&mut self.request.since, event.cursor.into());
                let has_moved = before != self.request.since;
                // Skip a stale node's message that only confirms the current cursor.
                if event.stale.is_some() && self.has_begun && !has_moved && event.changes.is_empty()
                {
                    return Ok(None);
                }
                self.reconnect.record_message(has_moved);
                let was_inside = matches!(before, Since::Cursor(it) if it.inside.is_some());
                let is_last_part = event.last && (event.snapshot || was_inside);
                Some(match event.changes.is_empty() && !is_last_part {
                    true if !event.last && before == self.request.since => {
                        ChangeEvent::Stale("the node is still reading them".to_owned())
                    }
                    true => ChangeEvent::Heartbeat(event.cursor),
                    false => ChangeEvent::Changes(event),
                })
            }
            // No cursor is known yet. If the stream opened now, it would miss writes made before a node resolves `Since::Now`.
            Message::Stale { message } if self.request.since == Since::Now => {
                self.disconnect(Disconnect::stale(&message))?;
                None
            }
            Message::Stale { message } => {
                let is_news = self.reconnect.record_stale() || !self.has_begun;
                if self.reconnect.has_other_node() {
                    self.disconnect(Disconnect::stale(&message))?;
                }
                is_news.then_some(ChangeEvent::Stale(message))
            }
            Message::End { cursor } => {
                self.has_ended = true;
                (self.request.since != cursor.into()).then_some(ChangeEvent::Heartbeat(cursor))
            }
            Message::Error(error) => {
                self.disconnect(Disconnect::Failed(reconnect::error_of(error)))?;
                None
            }
            Message::Unknown => None,
        })
    }

    fn disconnect(&mut self, broken: Disconnect) -> Result<(), Error> {
        self.lines = None;
        self.reconnect.on_disconnect(broken)
    }
}

fn call(target: &Target, path: &str, request: &ChangesRequest) -> Call {
    let ChangesRequest {
        since,
        until,
        net,
        tables,
        format,
        part_bytes,
    } = request;
    // Only the query of this URL is used.
    let mut url = Url::parse("query:").expect("a scheme is a URL");
    url.query_pairs_mut()
        .append_pair("since", &since.to_string())
        .append_pair("format", &format.to_string())
        // `unwrap=false` wraps Debezium events in the usual messages, which carry cursors and heartbeats.
        .extend_pairs((*format == Format::Debezium).then_some(("unwrap", "false")))
        .extend_pairs(tables.as_ref().map(|names| ("tables", names.to_string())))
        .extend_pairs(until.map(|bookmark| ("until", bookmark.to_string())))
        .extend_pairs(net.then_some(("net", "true")))
        .extend_pairs(part_bytes.map(|bytes| ("part_bytes", bytes.to_string())));
    let path = format!("{path}?{}", url.query().unwrap_or_default());
    let mut call = target.client().new_call(Method::GET, path, Effect::None);
    let lines = HeaderValue::from_static("application/x-ndjson");
    call.headers.insert(ACCEPT, lines);
    call
}

/// Parses a message, reading its type first. serde would buffer a tagged enum, and could not return a change as raw JSON.
fn parse<C: DeserializeOwned>(line: &[u8]) -> serde_json::Result<Message<C>> {
    #[derive(Deserialize)]
    struct Head {
        r#type: String,
    }
    if line.trim_ascii().is_empty() {
        return Ok(Message::Unknown);
    }
    match serde_json::from_slice::<Head>(line)?.r#type.as_str() {
        "changes" => serde_json::from_slice(line).map(Message::Changes),
        _ => serde_json::from_slice(line),
    }
}

/// Splits a response body into lines.
struct Lines {
    response: Response,
    arrived: BytesMut,
}

impl Lines {
    fn new(response: Response) -> Result<Self, Error> {
        let kind = response.headers().get(CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")) {
            let reason = "a web page came instead of changes: check the URL and the proxy";
            return Err(Error::decode(reason));
        }
        let arrived = BytesMut::new();
        Ok(Self { response, arrived })
    }

    async fn next(&mut self, bytes_max: usize) -> Result<BytesMut, Disconnect> {
        let mut length = 0;
        loop {
            let end = self.arrived[length..].iter().position(|it| *it == b'\n');
            length = end.map_or(self.arrived.len(), |end| length + end + 1);
            if length > bytes_max {
                let reason = format!("a message exceeds the client's limit of {bytes_max} bytes");
                return Err(Disconnect::unreadable(reason));
            }
            if end.is_some() {
                return Ok(self.arrived.split_to(length));
            }
            match timeout(IDLE_TIMEOUT, self.response.chunk()).await {
                Ok(Ok(Some(chunk))) => self.arrived.extend_from_slice(&chunk),
                Ok(Ok(None)) => return Err(Disconnect::closed()),
                Ok(Err(error)) => return Err(Disconnect::Cut(with_causes(&error.without_url()))),
                Err(_) => return Err(Disconnect::silence()),
            }
        }
    }
}
