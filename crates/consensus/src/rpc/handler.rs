//! Handles the messages of other voters.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Peekable};
use futures_util::{Stream, StreamExt, future, stream};
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
};
use tokio::time::Instant;

use super::message::{Request, Response};
use crate::Consensus;
use crate::consensus::Inner;
use crate::delta::{Decoder, KIND_DELTA};
use crate::error::RpcError;
use crate::types::Cell;

impl Consensus {
    /// Handles a single request of another voter, and returns the response.
    pub(crate) async fn handle_message(&self, request: &[u8]) -> Result<Bytes, RpcError> {
        let raft = &self.inner.raft;
        let stopped = |_fatal: RaftError<Cell>| RpcError::Stopped;
        let answer = match Request::decode(request).map_err(RpcError::Message)? {
            Request::Vote(_) | Request::PreVote(_) if self.inner.is_promised() => {
                return Err(RpcError::Promised);
            }
            Request::Append(append) if append.entries.is_empty() => {
                Response::Append(self.handle_heartbeat(append).await?)
            }
            Request::Append(append) if !self.has_room_for(&append.entries) => {
                return Err(RpcError::Full);
            }
            Request::Append(append) => {
                Response::Append(raft.append_entries(append).await.map_err(stopped)?)
            }
            Request::Vote(vote) => Response::Vote(raft.vote(vote).await.map_err(stopped)?),
            Request::PreVote(vote) => Response::Vote(raft.pre_vote(vote).await.map_err(stopped)?),
            Request::Capabilities => Response::Capabilities { kind: KIND_DELTA },
            Request::Transfer(transfer) => {
                let told = raft.handle_transfer_leader(transfer).await;
                let accepted = told.map_err(|_fatal| RpcError::Stopped)?.is_ok();
                Response::Transfer { accepted }
            }
            Request::Snapshot { vote, snapshot } => {
                let received = self.inner.receiver.receive(raft, vote, snapshot).await;
                Response::Snapshot(received.map_err(|_fatal| RpcError::Stopped)?)
            }
        };
        answer.encode().map_err(RpcError::Message)
    }
}

impl Inner {
    fn is_promised(&self) -> bool {
        self.promised_until
            .is_some_and(|until| Instant::now() < until)
    }
}

/// Handles the appends of one connection.
enum AppendHandler<S: Stream<Item = AppendEntriesRequest<Cell>>> {
    /// The appends are handled one by one until one has entries. A connection for heartbeats stays in this state.
    Heartbeats(Consensus, Pin<Box<Peekable<S>>>),
    /// openraft handles the appends, and takes the next ones while the disk flushes the first.
    Entries(BoxStream<'static, Result<StreamAppendResult<Cell>, Fatal<Cell>>>),
}

impl<S: Stream<Item = AppendEntriesRequest<Cell>> + Send + 'static> AppendHandler<S> {
    /// Returns the next response and the next state. A refusal has no next state.
    async fn next(self) -> Option<(Result<AppendEntriesResponse<Cell>, RpcError>, Option<Self>)> {
        let mut answers = match self {
            Self::Heartbeats(consensus, mut appends) => {
                let is_heartbeat = |append: &AppendEntriesRequest<Cell>| append.entries.is_empty();
                if let Some(heartbeat) = appends.as_mut().next_if(is_heartbeat).await {
                    let answer = consensus.handle_heartbeat(heartbeat).await;
                    let goes_on = matches!(answer, Ok(AppendEntriesResponse::Success));
                    let next = goes_on.then_some(Self::Heartbeats(consensus, appends));
                    return Some((answer, next));
                }
                consensus.inner.raft.stream_append(appends).boxed()
            }
            Self::Entries(answers) => answers,
        };
        let answer = answers.next().await?;
        // openraft ends the responses after the first refusal.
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
    /// Handles the appends that arrive on a [`crate::Channel`], in order. The responses end with the requests, after the
    /// first append that is refused, or before the first for which the disk has no room.
    pub(crate) fn handle_appends(
        &self,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> impl Stream<Item = Result<Bytes, RpcError>> + Send + 'static {
        let unreadable = Arc::new(OnceLock::new());
        let (found, consensus) = (Arc::clone(&unreadable), self.clone());
        let appends = requests.scan(Decoder::default(), move |decoder, message| {
            let append = match Request::decode_with(&message, decoder) {
                Ok(Request::Append(append)) if consensus.has_room_for(&append.entries) => {
                    Some(append)
                }
                Ok(_) => None,
                Err(error) => {
                    // The stream ends at the first error, so there is no second one.
                    let _ = found.set(error);
                    None
                }
            };
            future::ready(append)
        });
        let appends = AppendHandler::Heartbeats(self.clone(), Box::pin(appends.peekable()));
        let answers = stream::unfold(Some(appends), |appends| async move {
            let (answer, appends) = appends?.next().await?;
            let answer = answer.and_then(|answer| {
                let answer = Response::Append(answer).encode();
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
