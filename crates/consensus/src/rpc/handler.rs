//! Handles the messages of other voters.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, future, stream};
use openraft::errors::RaftError;
use openraft::raft::VoteRequest;

use super::message::{AppendResponse, Request, Response};
use crate::Consensus;
use crate::delta::{Decoder, KIND_DELTA};
use crate::error::RpcError;
use crate::types::Cell;

impl Consensus {
    /// Handles a single request of another voter, and returns the response.
    pub(crate) async fn handle_message(&self, request: &[u8]) -> Result<Bytes, RpcError> {
        let raft = &self.inner.raft;
        let stopped = |_fatal: RaftError<Cell>| RpcError::Stopped;
        let answer = match Request::decode(request).map_err(RpcError::Message)? {
            Request::Append(_) => return Err(RpcError::OlderLeader),
            Request::Vote(candidacy) => {
                let held = self.inner.inspect_state(|state| *state.vote_ref()).await;
                let request = candidacy.into_request(held.map_err(|_| RpcError::Stopped)?);
                Response::Vote(raft.vote(request).await.map_err(stopped)?)
            }
            Request::PreVote(candidacy) => {
                let request = VoteRequest::new(candidacy.vote, candidacy.last_log_id);
                Response::Vote(raft.pre_vote(request).await.map_err(stopped)?)
            }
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
        let inner = self.inner.clone();
        let answers = self.inner.raft.stream_append(appends).map(move |appended| {
            let answer = match appended.map_err(|_fatal| RpcError::Stopped)? {
                Ok(upto) if inner.last_session.lets_commits_wait() => {
                    AppendResponse::CommitMayWait(upto)
                }
                appended => appended.into(),
            };
            Response::Append(answer).encode().map_err(RpcError::Message)
        });
        let mut unreadable = Some(unreadable);
        answers.chain(stream::poll_fn(move |_context| {
            let error = unreadable.take().and_then(Arc::into_inner);
            let error = error.and_then(OnceLock::into_inner);
            std::task::Poll::Ready(error.map(|error| Err(RpcError::Message(error))))
        }))
    }
}
