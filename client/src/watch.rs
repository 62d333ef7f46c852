//! Live queries (watches), whose results the server pushes whenever they change.
//!
//! All watches of a session share one WebSocket, run by a task in `socket`. The task stores only the newest result of each watch, in
//! a [`Latest`], so a slow reader builds no queue and blocks no other watch.
//!
//! For read-your-writes, a new result is withheld until it is valid at the session's bookmark. That bookmark is read once, when the
//! result is first seen. Otherwise a session that writes constantly would never get a result.

mod socket;
mod watches;

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use serde::de::DeserializeOwned;
use tidemark_protocol::live::ETag;
use tidemark_protocol::{Bookmark, Delivered, FailureKind, RequestId, Statement, Value};
use tokio::sync::watch;
use tokio::time::timeout;
use uuid::Uuid;

use self::socket::Registration;
pub(crate) use self::socket::SharedSocket;
use crate::answer::{Answers, RawResult};
use crate::answer_stream::AnswerStream;
use crate::error::Error;
use crate::query::Query;

type Item = Result<WatchEvent, Error>;
/// The rows or the error of a query, with their ETag.
type TaggedAnswer = (ETag, Result<LiveAnswer, Error>);

/// A live query: a stream of its answers. It begins when it is first polled, and ends when it is dropped.
///
/// ```no_run
/// # async fn example(session: tidemark_client::Session) -> Result<(), tidemark_client::Error> {
/// use tidemark_client::WatchEvent;
///
/// let mut watch = session.watch(session.prepare("SELECT text FROM messages WHERE room = ?").bind(7));
/// while let Some(event) = watch.next().await {
///     match event? {
///         WatchEvent::Answer(answer) => println!("{:?}", answer.typed::<String>()?),
///         WatchEvent::Stale(reason) => eprintln!("this may be old: {reason}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// A slow reader skips answers, and gets the newest. An error of the query, as after `DROP TABLE`, has the kind
/// [`Sql`](crate::FailureKind::Sql), and the stream continues. Any other error ends it.
#[must_use = "a watch does nothing until it is polled"]
#[derive(derive_more::Debug)]
#[debug("Watch {{ sql: {:?}, .. }}", source.statement.sql)]
pub struct Watch {
    source: Arc<Source>,
    events: BoxStream<'static, Item>,
}

/// An item of a [`Watch`].
#[derive(Clone, PartialEq, Debug)]
pub enum WatchEvent {
    /// The first answer, or one that differs from the last.
    Answer(LiveAnswer),
    /// The last answer may be stale, for this reason. The client keeps trying, and on recovery yields an answer even if unchanged.
    /// This event repeats after each new answer from a node that is still stale.
    Stale(String),
}

/// The whole answer of a live query.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct LiveAnswer {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// Each row has one value per column.
    pub rows: Vec<Vec<Value>>,
    /// A state in which the query has this answer.
    pub bookmark: Bookmark,
}

impl LiveAnswer {
    /// Returns the rows as `T`: a struct by column name, a tuple by position, anything else from the only column.
    pub fn typed<T: DeserializeOwned>(self) -> Result<Vec<T>, Error> {
        Ok(RawResult::from(self).typed()?.rows)
    }
}

/// A live query has no `meta`, so that is empty.
impl From<LiveAnswer> for RawResult {
    fn from(answer: LiveAnswer) -> Self {
        Self {
            columns: answer.columns,
            rows: answer.rows,
            bookmark: Some(answer.bookmark.to_string()),
            ..Self::default()
        }
    }
}

/// Lets the same code read the answers of requests and of live queries.
impl From<LiveAnswer> for AnswerStream {
    fn from(answer: LiveAnswer) -> Self {
        Self::from(Answers {
            bookmark: Some(answer.bookmark.to_string()),
            results: vec![answer.into()],
            served_by: None,
            repeated: false,
            delivered: Delivered::default(),
            request: RequestId::new(Uuid::nil()),
            attempts: 1,
        })
    }
}

impl Watch {
    pub(crate) fn new(
        socket: Arc<SharedSocket>,
        statement: Statement,
        every: Option<Duration>,
    ) -> Self {
        let source = Arc::new(Source {
            socket,
            statement,
            every,
            registration: OnceLock::new(),
        });
        let reader = Reader {
            source: Arc::clone(&source),
            last_item: LastItem::Nothing,
        };
        let events = stream::unfold(reader, |mut reader| async move {
            Some((reader.next().await?, reader))
        });
        Self {
            source,
            events: events.fuse().boxed(),
        }
    }

    /// Runs the query at this interval, and not after each write. A query needs this if it is slow, or depends on the time or on
    /// randomness. Its answers may lag behind the session.
    pub fn every(self, interval: Duration) -> Self {
        let socket = Arc::clone(&self.source.socket);
        Self::new(socket, self.source.statement.clone(), Some(interval))
    }

    /// Waits until the result is at least as new as the session's reads and writes, and returns it even if unchanged. Consumes no
    /// stream item. Fails after the client's deadline, or at once if the watch runs at an interval.
    pub async fn reach(&mut self) -> Result<LiveAnswer, Error> {
        let Source { socket, every, .. } = &*self.source;
        if every.is_some() {
            return Err(Error::config(
                "a watch with an interval does not follow its session",
            ));
        }
        let mut latest = self.source.subscribe().await?;
        let wanted = socket.state.bookmark();
        let reached = async {
            loop {
                if let Some((_, answer)) = latest.borrow_and_update().answer_at(wanted)? {
                    return answer;
                }
                latest.changed().await.map_err(|_| runtime_stopped())?;
            }
        };
        let deadline = socket.target.client().deadline();
        timeout(deadline, reached).await.unwrap_or_else(|_| {
            let text =
                format!("the live query has not reached the session's bookmark in {deadline:?}");
            Err(Error::failed(FailureKind::Stale, text))
        })
    }

    /// Waits for the next item. It is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Error>> {
        self.events.next().await
    }
}

impl Stream for Watch {
    type Item = Result<WatchEvent, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.poll_next_unpin(context)
    }
}

/// The newest state of one watch, published by the socket task.
#[derive(Default, Debug)]
struct Latest {
    answer: Option<TaggedAnswer>,
    /// The newest state in which the answer is known to be valid.
    bookmark: Option<Bookmark>,
    /// Holds the reason while the answer may be old.
    stale: Option<String>,
    /// Holds the error that ended the watch.
    end: Option<Error>,
}

impl Latest {
    /// Returns the answer, if it is valid at `wanted` or later. Fails if the watch has ended.
    fn answer_at(&self, wanted: Option<Bookmark>) -> Result<Option<TaggedAnswer>, Error> {
        match (&self.end, &self.answer, self.bookmark) {
            (Some(error), ..) => Err(error.clone()),
            (None, Some((etag, answer)), Some(bookmark)) if has_reached(self.bookmark, wanted) => {
                let answer = answer.clone().map(|it| LiveAnswer { bookmark, ..it });
                Ok(Some((*etag, answer)))
            }
            _ => Ok(None),
        }
    }
}

/// The query of a watch, and its registration on the socket once it has started.
struct Source {
    socket: Arc<SharedSocket>,
    statement: Statement,
    every: Option<Duration>,
    registration: OnceLock<(Registration, watch::Receiver<Latest>)>,
}

impl Source {
    async fn subscribe(&self) -> Result<watch::Receiver<Latest>, Error> {
        // The socket accepts only bookmarks, so run a query to resolve any other `SessionStart` to one.
        if self.socket.state.needs_first_request() {
            Query::new(self.socket.target.clone(), "SELECT 1".to_owned())
                .run()
                .await?;
        }
        let register = || self.socket.register(self.statement.clone(), self.every);
        Ok(self.registration.get_or_init(register).1.clone())
    }
}

/// The last item that a watch has yielded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastItem {
    Nothing,
    Answer(ETag),
    /// Holds the ETag of the previous answer.
    Stale(Option<ETag>),
    End,
}

struct Reader {
    source: Arc<Source>,
    last_item: LastItem,
}

impl Reader {
    async fn next(&mut self) -> Option<Item> {
        if self.last_item == LastItem::End {
            return None;
        }
        let (last_item, item) = self
            .wait()
            .await
            .unwrap_or_else(|error| (LastItem::End, Err(error)));
        self.last_item = last_item;
        Some(item)
    }

    async fn wait(&self) -> Result<(LastItem, Item), Error> {
        let mut latest = self.source.subscribe().await?;
        let mut wanted = None;
        loop {
            if let Some(news) = self.next_item(&latest.borrow_and_update(), &mut wanted)? {
                return Ok(news);
            }
            latest.changed().await.map_err(|_| runtime_stopped())?;
        }
    }

    /// Returns the next item, if one is due. `wanted` keeps the bookmark that a new answer must reach.
    fn next_item(
        &self,
        latest: &Latest,
        wanted: &mut Option<Bookmark>,
    ) -> Result<Option<(LastItem, Item)>, Error> {
        latest.end.clone().map_or(Ok(()), Err)?;
        let (last_item, was_stale) = match self.last_item {
            LastItem::Answer(etag) => (Some(etag), false),
            LastItem::Stale(etag) => (etag, true),
            LastItem::Nothing | LastItem::End => (None, false),
        };
        let has_recovered = was_stale && latest.stale.is_none();
        let is_new = has_recovered || latest.answer.as_ref().map(|(etag, _)| *etag) != last_item;
        let follows = is_new && self.source.every.is_none();
        *wanted = wanted
            .or_else(|| self.source.socket.state.bookmark())
            .filter(|_| follows);
        if is_new && let Some((etag, answer)) = latest.answer_at(*wanted)? {
            return Ok(Some((
                LastItem::Answer(etag),
                answer.map(WatchEvent::Answer),
            )));
        }
        let reason = latest.stale.clone().filter(|_| !was_stale);
        Ok(reason.map(|reason| (LastItem::Stale(last_item), Ok(WatchEvent::Stale(reason)))))
    }
}

fn runtime_stopped() -> Error {
    Error::config("the runtime of the session's live queries has stopped")
}

/// Whether `state` is at least as new as `wanted`. `None` is older than any bookmark.
fn has_reached(state: Option<Bookmark>, wanted: Option<Bookmark>) -> bool {
    state.map(|it| it.text()) >= wanted.map(|it| it.text())
}
