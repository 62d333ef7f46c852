//! Entries to a follower, several messages on their way at once.
//!
//! A follower answers an append when its disk has it. Sent one by one, a write that has just missed a message
//! waits for a whole flush and round trip before its own begins. So appends travel over a connection of their
//! own, in order, each answered in order, up to [`IN_FLIGHT_BYTES_MAX`] bytes ahead of the answers.
//!
//! Heartbeats have another such connection, as openraft sends them from tasks of their own, and votes are single
//! requests. A large append before them delays none, so neither a lease nor an election depends on how much is being
//! sent. Nor on how long the disk takes: see [`super::heartbeat`].
//!
//! What openraft makes of it (its `replication` module): it reads ahead as long as it is asked for requests;
//! an answer acknowledges everything up to it; after an error, a conflict or a newer vote it begins another
//! session at what was acknowledged, at once or after a pause. So nothing is lost with a connection, and a
//! repeated entry is known to the follower. But it also takes the answer for a sign that the follower was there when
//! the last message that ends at the same entry was sent, and rests leases and strong reads on that; a message that
//! only says what is committed ends where the one before it ends. So an answer that a later message could be taken
//! to share waits for that message's own.
//!
//! openraft gives a heartbeat one interval, and then drops its session. Between regions a new connection alone takes
//! longer: two round trips, three with TLS. So a [`Connection`] outlives its sessions. It is opened by a task of its own, and
//! it stays open when a heartbeat's answer is late. The next session skips that answer: it says nothing about a later
//! heartbeat, and must not extend the lease. A session that fails, or is dropped with entries in flight, closes the connection.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Peekable};
use futures_util::{Stream, StreamExt, future, stream};
use openraft::errors::{Fatal, RPCError, Unreachable};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::cell::{Cell, LogId};
use super::network::{APPEND_WAIT, Peer, sending};
use super::wire::{Answer, Request};
use super::{Consensus, RpcError, TransportError};

/// Bytes sent and not yet answered, above which nothing more is sent.
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;
/// Messages, the same.
pub(crate) const IN_FLIGHT_COUNT_MAX: usize = 64;

/// A connection for appends: each message that goes out is answered by one that comes in, in the same order.
/// It ends when either half is dropped.
#[derive(Debug)]
pub struct Channel {
    /// Messages out. Has places for [`IN_FLIGHT_COUNT_MAX`].
    pub requests: mpsc::Sender<Bytes>,
    /// Answers in.
    pub answers: mpsc::Receiver<Bytes>,
}

/// What one session of appends leaves to the next.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    channel: Option<Channel>,
    /// The task that opens the channel. It ends within [`APPEND_WAIT`].
    opening: Option<JoinHandle<Result<Channel, TransportError>>>,
    /// Deadlines of the answers that earlier sessions no longer waited for. These answers come first.
    late: VecDeque<Instant>,
}

impl Connection {
    fn close(&mut self) {
        self.channel = None;
        self.late.clear();
    }
}

#[cfg(test)]
impl From<Channel> for Connection {
    fn from(channel: Channel) -> Self {
        Self {
            channel: Some(channel),
            ..Self::default()
        }
    }
}

/// An append without an answer.
struct InFlight {
    before: Option<LogId>,
    last: Option<LogId>,
    bytes: u64,
    due: Instant,
}

/// One run of appends to a follower, as long as openraft has more and nothing goes wrong.
pub(crate) struct Session<'a, S> {
    peer: &'a mut Peer,
    input: S,
    /// openraft has no more requests.
    ended: bool,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: u64,
}

impl<S> Drop for Session<'_, S> {
    fn drop(&mut self) {
        let connection = &mut self.peer.connection;
        let has_entries = self.in_flight.iter().any(|sent| sent.last != sent.before);
        if has_entries || connection.channel.is_none() {
            connection.close();
        } else {
            let unanswered = self.in_flight.iter().map(|sent| sent.due);
            connection.late.extend(unanswered);
        }
    }
}

type Appended = Result<StreamAppendResult<Cell>, RPCError<Cell>>;

impl<'a, S> Session<'a, S>
where
    S: Stream<Item = AppendEntriesRequest<Cell>> + Unpin + Send + 'a,
{
    pub(crate) fn new(peer: &'a mut Peer, input: S) -> Self {
        Self {
            peer,
            input,
            ended: false,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    /// The answers, up to the first that ends the session.
    pub(crate) fn answers(self) -> impl Stream<Item = Appended> + Send + 'a {
        stream::unfold(Some(self), |session| async move {
            let mut session = session?;
            let answer = session.next().await?;
            let goes_on = matches!(&answer, Ok(Ok(_)));
            if !goes_on {
                session.peer.connection.close();
            }
            Some((answer, goes_on.then_some(session)))
        })
    }

    async fn next(&mut self) -> Option<Appended> {
        loop {
            if self.ended && self.in_flight.is_empty() {
                return None;
            }
            let connection = &mut self.peer.connection;
            let has_room = !self.ended
                && connection.late.len() + self.in_flight.len() < IN_FLIGHT_COUNT_MAX
                && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            let oldest = self.in_flight.front().map(|oldest| oldest.due);
            let due = connection.late.front().copied().or(oldest);
            tokio::select! {
                answer = answered(connection.channel.as_mut(), due) => {
                    let is_late = self.peer.connection.late.pop_front().is_some();
                    let answer = match answer {
                        Ok(_) if is_late => continue,
                        // This session has lost nothing yet.
                        Err(_) if self.in_flight.is_empty() => {
                            self.peer.connection.close();
                            continue;
                        }
                        Ok(answer) => self.acknowledge(&answer),
                        Err(reason) => Err(self.peer.unreachable(&reason).into()),
                    };
                    if !self.vouches_for_more(&answer) {
                        return Some(answer);
                    }
                }
                request = self.input.next(), if has_room => match request {
                    Some(request) => {
                        if let Err(unreachable) = self.send(request).await {
                            return Some(Err(unreachable.into()));
                        }
                    }
                    None => self.ended = true,
                },
            }
        }
    }

    async fn send(&mut self, request: AppendEntriesRequest<Cell>) -> Result<(), Unreachable<Cell>> {
        let before = request.prev_log_id;
        if !request.entries.is_empty() && self.peer.purging.takes(before) {
            return Err(self
                .peer
                .unreachable(&"it is further behind than the log is kept for"));
        }
        let last = request.entries.last().map_or(before, |e| Some(e.log_id));
        let message = Request::Append(request).encode();
        let message = message.map_err(|error| self.peer.unreachable(&error))?;
        let connection = &mut self.peer.connection;
        let is_closed = |kept: &Channel| kept.requests.is_closed();
        if self.in_flight.is_empty() && connection.channel.as_ref().is_some_and(is_closed) {
            connection.close();
        }
        let channel = match connection.channel.take() {
            Some(open) => open,
            None => open(self.peer).await?,
        };
        let channel = self.peer.connection.channel.insert(channel);
        let bytes = message.len() as u64;
        // What is before it has to arrive first.
        let ahead = usize::try_from(self.in_flight_bytes).unwrap_or(usize::MAX);
        let due = Instant::now() + sending(ahead.saturating_add(message.len()));
        let sent = channel.requests.try_send(message);
        sent.map_err(|error| self.peer.unreachable(&error))?;
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(InFlight {
            before,
            last,
            bytes,
            due,
        });
        Ok(())
    }

    /// Whether openraft would take `answer` for one to a later message too, one without entries, and with it
    /// for a sign that the follower still followed when *that* was sent. That one's own answer will do.
    fn vouches_for_more(&self, answer: &Appended) -> bool {
        let next = self.in_flight.front();
        matches!((answer, next), (Ok(Ok(upto)), Some(next)) if next.last <= *upto)
    }

    fn acknowledge(&mut self, answer: &[u8]) -> Appended {
        let unreachable = |reason: &dyn std::fmt::Display| self.peer.unreachable(reason);
        let answer = Answer::decode(answer).map_err(|error| unreachable(&error))?;
        let Some(request) = self.in_flight.pop_front() else {
            return Err(unreachable(&"it answered what was not asked").into());
        };
        self.in_flight_bytes -= request.bytes;
        let answer = match answer {
            Answer::Append(answer) => answer,
            Answer::Vote(_)
            | Answer::Snapshot(_)
            | Answer::Transfer { .. }
            | Answer::Reads { .. } => {
                return Err(unreachable(&"it answered another question").into());
            }
        };
        Ok(match (answer, request.before) {
            (AppendEntriesResponse::Success, _) => Ok(request.last),
            (AppendEntriesResponse::PartialSuccess(upto), _) => Ok(upto),
            (AppendEntriesResponse::HigherVote(vote), _) => {
                Err(StreamAppendError::HigherVote(vote))
            }
            (AppendEntriesResponse::Conflict, Some(before)) => {
                Err(StreamAppendError::Conflict(before))
            }
            (AppendEntriesResponse::Conflict, None) => {
                return Err(unreachable(&"it finds a conflict before the first entry").into());
            }
        })
    }
}

/// Opens a channel. If the caller is dropped meanwhile, the next one gets that channel.
async fn open(peer: &mut Peer) -> Result<Channel, Unreachable<Cell>> {
    let opening = peer.connection.opening.get_or_insert_with(|| {
        tokio::spawn(peer.transport.open(peer.node, &peer.member, APPEND_WAIT))
    });
    let opened = opening.await;
    peer.connection.opening = None;
    let opened = opened.map_err(|panicked| peer.unreachable(&panicked))?;
    opened.map_err(|error| peer.unreachable(&error))
}

/// The next answer; never, while none is due.
async fn answered(channel: Option<&mut Channel>, due: Option<Instant>) -> Result<Bytes, String> {
    let (Some(channel), Some(due)) = (channel, due) else {
        return future::pending().await;
    };
    match timeout_at(due, channel.answers.recv()).await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => Err("the connection for appends ended".to_owned()),
        Err(late) => Err(late.to_string()),
    }
}

/// How a connection's appends are answered.
enum Answering<S: Stream<Item = AppendEntriesRequest<Cell>>> {
    /// One by one, as long as none has entries: on a connection for heartbeats for ever.
    Heartbeats(Consensus, Pin<Box<Peekable<S>>>),
    /// By openraft, which takes in the next ones while the disk is busy with the first.
    Entries(BoxStream<'static, Result<StreamAppendResult<Cell>, Fatal<Cell>>>),
}

impl<S: Stream<Item = AppendEntriesRequest<Cell>> + Send + 'static> Answering<S> {
    /// The next answer, and how it goes on: not at all behind a refusal.
    async fn next(self) -> Option<(Result<AppendEntriesResponse<Cell>, RpcError>, Option<Self>)> {
        let mut answers = match self {
            Self::Heartbeats(consensus, mut appends) => {
                let is_heartbeat = |append: &AppendEntriesRequest<Cell>| append.entries.is_empty();
                if let Some(heartbeat) = appends.as_mut().next_if(is_heartbeat).await {
                    let answer = consensus.answer_heartbeat(heartbeat).await;
                    let goes_on = matches!(answer, Ok(AppendEntriesResponse::Success));
                    let next = goes_on.then_some(Self::Heartbeats(consensus, appends));
                    return Some((answer, next));
                }
                consensus.inner.raft.stream_append(appends).boxed()
            }
            Self::Entries(answers) => answers,
        };
        let answer = answers.next().await?;
        // openraft ends them behind the first refusal.
        let next = Some(Self::Entries(answers));
        let answer = match answer {
            Ok(Ok(upto)) => Ok(AppendEntriesResponse::PartialSuccess(upto)),
            Ok(Err(StreamAppendError::Conflict(_))) => Ok(AppendEntriesResponse::Conflict),
            Ok(Err(StreamAppendError::HigherVote(vote))) => {
                Ok(AppendEntriesResponse::HigherVote(vote))
            }
            Err(_fatal) => Err(RpcError::Stopped),
        };
        Some((answer, next))
    }
}

impl Consensus {
    /// Answers another voter's appends in their order, for the receiving side of a [`Channel`]. Ends after the
    /// first that cannot be appended, and with the requests.
    pub fn answer_appends(
        &self,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> impl Stream<Item = Result<Bytes, RpcError>> + Send + 'static {
        let unreadable = Arc::new(OnceLock::new());
        let found = Arc::clone(&unreadable);
        let appends = requests.scan((), move |(), message| {
            let append = match Request::decode(&message) {
                Ok(Request::Append(append)) => Some(append),
                Ok(_) => None,
                Err(error) => {
                    // The first is the last.
                    let _ = found.set(error);
                    None
                }
            };
            future::ready(append)
        });
        let appends = Answering::Heartbeats(self.clone(), Box::pin(appends.peekable()));
        let answers = stream::unfold(Some(appends), |appends| async move {
            let (answer, appends) = appends?.next().await?;
            let answer = answer.and_then(|answer| {
                let answer = Answer::Append(answer).encode();
                answer.map_err(RpcError::Message)
            });
            Some((answer, appends))
        });
        let mut unreadable = Some(unreadable);
        answers.chain(stream::poll_fn(move |_context| {
            let error = unreadable.take().and_then(Arc::into_inner);
            let error = error.and_then(OnceLock::into_inner);
            std::task::Poll::Ready(error.map(|error| Err(RpcError::Message(error))))
        }))
    }
}
