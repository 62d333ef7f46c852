//! Sends entries to a follower, with several messages in flight at once.
//!
//! A follower responds to an append when it has flushed it. If appends went one by one, a write that just missed a
//! message would wait for a whole flush and round trip before its own began. So appends have a connection of their own,
//! on which requests and responses keep their order, and up to [`IN_FLIGHT_BYTES_MAX`] bytes are in flight.
//!
//! Heartbeats have another such connection, because openraft sends them from other tasks, and votes are single
//! requests. So a large append delays neither a lease nor an election. Nor does a slow disk: see [`super::heartbeat`].
//!
//! # How openraft uses a pipeline
//!
//! It reads ahead as long as the pipeline asks for requests. A response acknowledges all entries up to it. After an
//! error, a conflict or a newer vote, it starts another pipeline at the last acknowledged entry. So a lost connection
//! loses no entry, and the follower recognises a repeated one.
//!
//! But openraft also takes a response as proof that the follower was there when the *last* message that ends at the
//! same entry was sent, and it bases leases and linearizable reads on that. A message that only reports what is
//! committed ends at the same entry as the one before it. So the pipeline withholds a response that a later message
//! could share, and waits for that message's own.
//!
//! # Connections outlive pipelines
//!
//! openraft gives a heartbeat one interval, and then drops its pipeline. Between regions a new connection alone takes
//! longer: two round trips, or three with TLS. So a separate task opens the [`Connection`], and it stays open when a
//! heartbeat's response is late. The next pipeline skips that response, which must not extend the lease. A pipeline
//! that fails, or is dropped with entries in flight, closes the connection.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, future, stream};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::message::{Request, Response};
use super::network::{APPEND_WAIT, Peer, send_timeout};
use crate::codec::StoredPayload;
use crate::transport::IN_FLIGHT_COUNT_MAX;
use crate::types::{Cell, CellEntry, LogId};
use crate::{Channel, TransportError};

/// Nothing more is sent while this many bytes have no response.
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;

/// The connection that one pipeline leaves to the next.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    channel: Option<Channel>,
    /// The task that opens the channel. It ends within [`APPEND_WAIT`].
    opening: Option<JoinHandle<Result<Channel, TransportError>>>,
    /// Deadlines of the responses that earlier pipelines stopped waiting for. These responses come first.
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

/// An append that has no response yet.
struct InFlight {
    before: Option<LogId>,
    last: Option<LogId>,
    bytes: u64,
    due: Instant,
}

/// One run of appends to a follower. It lasts while openraft has more and nothing fails.
pub(crate) struct AppendPipeline<'a, S> {
    peer: &'a mut Peer,
    input: S,
    /// openraft has no more requests.
    ended: bool,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: u64,
}

impl<S> Drop for AppendPipeline<'_, S> {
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

impl<'a, S> AppendPipeline<'a, S>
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

    /// Returns the responses, up to the first that ends the pipeline.
    pub(crate) fn answers(self) -> impl Stream<Item = Appended> + Send + 'a {
        stream::unfold(Some(self), |pipeline| async move {
            let mut pipeline = pipeline?;
            let answer = pipeline.next().await?;
            let goes_on = matches!(&answer, Ok(Ok(_)));
            if !goes_on {
                pipeline.peer.connection.close();
            }
            Some((answer, goes_on.then_some(pipeline)))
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
                        // This pipeline has lost nothing yet.
                        Err(_) if self.in_flight.is_empty() => {
                            self.peer.connection.close();
                            continue;
                        }
                        Ok(answer) => self.acknowledge(&answer),
                        Err(reason) => Err(self.peer.unreachable(&reason).into()),
                    };
                    if !self.covers_later_message(&answer) {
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
        if !request.entries.is_empty() && self.peer.purge_mark.takes(before) {
            return Err(self
                .peer
                .unreachable(&"it is further behind than the log is kept for"));
        }
        let last = request.entries.last().map_or(before, |e| Some(e.log_id));
        let connection = &mut self.peer.connection;
        let is_closed = |kept: &Channel| kept.requests.is_closed();
        if self.in_flight.is_empty() && connection.channel.as_ref().is_some_and(is_closed) {
            connection.close();
        }
        let channel = match connection.channel.take() {
            Some(open) => open,
            None => open(self.peer).await?,
        };
        // Pages count whole, as they do in the follower's memory.
        let whole = |entry: &CellEntry| StoredPayload(entry.payload.clone()).cached_bytes();
        let bytes: u64 = request.entries.iter().map(whole).sum();
        // From here on the message is sent or the channel is dropped: the follower must get every delta.
        let request = Request::Append(request);
        let message = match channel.encoder.upgrade() {
            Some(encoder) => request.encode_with(Some(&mut encoder.lock())),
            None => request.encode(),
        };
        let message = message.map_err(|error| self.peer.unreachable(&error))?;
        self.peer.sent_bytes.inc_by(message.len() as u64);
        // The messages ahead of it have to arrive first.
        let ahead = usize::try_from(self.in_flight_bytes + bytes).unwrap_or(usize::MAX);
        let due = Instant::now() + send_timeout(ahead);
        let sent = channel.requests.try_send(message);
        sent.map_err(|error| self.peer.unreachable(&error))?;
        self.peer.connection.channel = Some(channel);
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(InFlight {
            before,
            last,
            bytes,
            due,
        });
        Ok(())
    }

    /// Whether openraft would also credit `answer` to a later message without entries, and conclude that the follower
    /// still followed when that one was sent.
    fn covers_later_message(&self, answer: &Appended) -> bool {
        let next = self.in_flight.front();
        matches!((answer, next), (Ok(Ok(upto)), Some(next)) if next.last <= *upto)
    }

    fn acknowledge(&mut self, answer: &[u8]) -> Appended {
        let unreachable = |reason: &dyn std::fmt::Display| self.peer.unreachable(reason);
        let answer = Response::decode(answer).map_err(|error| unreachable(&error))?;
        let Some(request) = self.in_flight.pop_front() else {
            return Err(unreachable(&"it answered what was not asked").into());
        };
        self.in_flight_bytes -= request.bytes;
        let Response::Append(answer) = answer else {
            return Err(unreachable(&"it answered another question").into());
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

/// Waits for the next response. While none is due, it never resolves.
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
