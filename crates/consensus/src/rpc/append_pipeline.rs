//! Pipelines `AppendEntries` requests to a follower, so that a write need not wait for the previous flush and round trip.
//!
//! Appends use a dedicated, ordered connection, with up to [`IN_FLIGHT_BYTES_MAX`] bytes in flight. Heartbeats and votes use other
//! connections, so a large append delays neither the leader's lease nor an election. A heartbeat never waits for the follower's disk.
//!
//! A response acknowledges all entries up to it. After an error, a conflict or a higher vote, openraft starts a new pipeline at the
//! last acknowledged entry.
//!
//! openraft also starts a pipeline for each heartbeat, so the connection is reused between pipelines. It is closed if one fails or is
//! dropped with requests in flight. Otherwise a late response could be matched to a newer request, and wrongly extend the lease.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, future, stream};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::late_commit::COMMIT_DELAY;
use super::message::{AppendResponse, Request, Response};
use super::network::{APPEND_TIMEOUT, Peer, send_timeout};
use crate::Channel;
use crate::codec::StoredPayload;
use crate::transport::IN_FLIGHT_COUNT_MAX;
use crate::types::{Cell, CellEntry, LogId};

/// Sending pauses while this many bytes are unacknowledged.
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;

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
    /// The follower's last response allows a [late commit](super::late_commit). So a pipeline's first request never waits.
    commit_may_wait: bool,
    /// An append without entries, and the time at which it is sent unless another append has replaced it.
    held: Option<(AppendEntriesRequest<Cell>, Instant)>,
}

impl<S> Drop for AppendPipeline<'_, S> {
    fn drop(&mut self) {
        if !self.in_flight.is_empty() {
            self.peer.channel = None;
        }
    }
}

type Appended = Result<AppendResult<Cell>, RPCError<Cell>>;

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
            commit_may_wait: false,
            held: None,
        }
    }

    /// Returns the responses, up to the first that ends the pipeline.
    pub(crate) fn answers(self) -> impl Stream<Item = Appended> + Send + 'a {
        stream::unfold(Some(self), |pipeline| async move {
            let mut pipeline = pipeline?;
            let answer = pipeline.next().await?;
            let goes_on = matches!(&answer, Ok(Ok(_)));
            if !goes_on {
                pipeline.peer.channel = None;
            }
            Some((answer, goes_on.then_some(pipeline)))
        })
    }

    async fn next(&mut self) -> Option<Appended> {
        loop {
            let held_until = self.held.as_ref().map(|(_, until)| *until);
            if self.ended && self.in_flight.is_empty() && held_until.is_none() {
                return None;
            }
            let has_room = !self.ended
                && self.in_flight.len() < IN_FLIGHT_COUNT_MAX
                && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            let due = self.in_flight.front().map(|oldest| oldest.due);
            let request = tokio::select! {
                answer = next_response(self.peer.channel.as_mut(), due) => return Some(match answer {
                    Ok(answer) => self.acknowledge(&answer),
                    Err(reason) => Err(self.peer.unreachable(&reason).into()),
                }),
                request = self.input.next(), if has_room => {
                    self.ended = request.is_none();
                    request.and_then(|request| self.hold_if_empty(request))
                }
                () = wait_to_send(held_until, self.commit_may_wait) => self.held.take().map(|(request, _)| request),
            };
            if let Some(request) = request
                && let Err(unreachable) = self.send(request).await
            {
                return Some(Err(unreachable.into()));
            }
        }
    }

    /// Returns the request if it is to be sent now. It replaces a held one, since it has the same commit index or a later one.
    fn hold_if_empty(
        &mut self,
        request: AppendEntriesRequest<Cell>,
    ) -> Option<AppendEntriesRequest<Cell>> {
        let until = self.held.take().map(|(_, until)| until);
        if !self.commit_may_wait || !request.entries.is_empty() {
            return Some(request);
        }
        self.held = Some((
            request,
            until.unwrap_or_else(|| Instant::now() + COMMIT_DELAY),
        ));
        None
    }

    async fn send(&mut self, request: AppendEntriesRequest<Cell>) -> Result<(), Unreachable<Cell>> {
        let before = request.prev_log_id;
        if !request.entries.is_empty() && self.peer.purge_mark.needs_purged_entries(before) {
            return Err(self
                .peer
                .unreachable(&"it is further behind than the log is kept for"));
        }
        let last = request.entries.last().map_or(before, |e| Some(e.log_id));
        let channel = match self.peer.channel.take() {
            Some(kept) if !self.in_flight.is_empty() || !kept.requests.is_closed() => kept,
            Some(_) | None => {
                let peer = &*self.peer;
                let opened = peer.transport.open(peer.node, &peer.member, APPEND_TIMEOUT);
                opened.await.map_err(|error| peer.unreachable(&error))?
            }
        };
        // Count the size before delta encoding, which is what the follower holds in memory.
        let whole = |entry: &CellEntry| StoredPayload(entry.payload.clone()).cached_bytes();
        let bytes: u64 = request.entries.iter().map(whole).sum();
        // Encoding updates the connection's delta state. So if this message is not sent, the connection must be dropped.
        let request = Request::Append(request);
        let message = match channel.encoder.upgrade() {
            Some(encoder) => request.encode_with(Some(&mut encoder.lock())),
            None => request.encode(),
        };
        let message = message.map_err(|error| self.peer.unreachable(&error))?;
        self.peer.sent_bytes.inc_by(message.len() as u64);
        // The timeout includes the bytes in flight, which have to arrive first.
        let ahead = usize::try_from(self.in_flight_bytes + bytes).unwrap_or(usize::MAX);
        let due = Instant::now() + send_timeout(ahead);
        let sent = channel.requests.try_send(message);
        sent.map_err(|error| self.peer.unreachable(&error))?;
        self.peer.channel = Some(channel);
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(InFlight {
            before,
            last,
            bytes,
            due,
        });
        Ok(())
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
        self.commit_may_wait = matches!(answer, AppendResponse::CommitMayWait(_));
        Ok(match (answer, request.before) {
            (AppendResponse::Success, _) => Ok(request.last),
            (AppendResponse::PartialSuccess(upto) | AppendResponse::CommitMayWait(upto), _) => {
                Ok(upto)
            }
            (AppendResponse::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
            (AppendResponse::Conflict, Some(before)) => Err(AppendError::Conflict {
                log_id: before,
                hint: None,
            }),
            (AppendResponse::Conflict, None) => {
                return Err(unreachable(&"it finds a conflict before the first entry").into());
            }
        })
    }
}

/// Waits for the next response. Never resolves if no append is in flight.
async fn next_response(
    channel: Option<&mut Channel>,
    due: Option<Instant>,
) -> Result<Bytes, String> {
    let (Some(channel), Some(due)) = (channel, due) else {
        return future::pending().await;
    };
    match timeout_at(due, channel.answers.recv()).await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => Err("the connection for appends ended".to_owned()),
        Err(late) => Err(late.to_string()),
    }
}

/// Waits until a held append is due. Never resolves if there is none.
async fn wait_to_send(held_until: Option<Instant>, may_wait: bool) {
    match held_until {
        Some(until) if may_wait => sleep_until(until).await,
        Some(_) => {}
        None => future::pending().await,
    }
}
