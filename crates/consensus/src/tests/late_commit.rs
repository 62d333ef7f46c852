//! A commit index waits for the next append, but only briefly, and only if the follower allows it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, RaftNetworkV2};
use tidemark_host::TempDir;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::append_pipeline::peer;
use super::harness::*;
use super::network::*;
use crate::Channel;
use crate::error::RpcError;
use crate::rpc::late_commit::COMMIT_DELAY;
use crate::rpc::message::{AppendResponse, Request, Response};
use crate::types::{Cell, CellEntry, CellVote, CommittedLeaderId, LogId};

fn at(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1), index)
}

/// Returns an append of so many entries after `previous`.
fn append(previous: u64, entries: u64, commit: u64) -> AppendEntriesRequest<Cell> {
    let blank = |offset| CellEntry {
        log_id: at(previous + offset),
        payload: EntryPayload::Blank,
    };
    AppendEntriesRequest {
        vote: CellVote::new_committed(1, 1),
        prev_log_id: Some(at(previous)),
        entries: (1..=entries).map(blank).collect(),
        leader_commit: Some(at(commit)),
    }
}

/// Gives a pipeline these appends after a first one, which the follower has answered with `first_answer`. Returns the number of
/// entries, the commit index and the delay of each message that the follower then receives.
async fn received(
    first_answer: AppendResponse,
    later: Vec<AppendEntriesRequest<Cell>>,
) -> Vec<(usize, u64, Duration)> {
    let (requests, mut sent) = mpsc::channel::<Bytes>(8);
    let (answer, answers) = mpsc::channel(8);
    let begun = Instant::now();
    let follower = tokio::spawn(async move {
        let mut received = Vec::new();
        while let Some(message) = sent.recv().await {
            let Ok(Request::Append(append)) = Request::decode(&message) else {
                panic!("the message is no append");
            };
            let commit = append.leader_commit.unwrap().index;
            received.push((append.entries.len(), commit, begun.elapsed()));
            let response = Response::Append(first_answer.clone());
            answer.send(response.encode().unwrap()).await.unwrap();
        }
        received.split_off(1)
    });
    let channel = Channel {
        requests,
        answers,
        encoder: Default::default(),
    };
    let mut peer = peer(None, Some(channel));
    let (input, mut inputs) = mpsc::unbounded_channel();
    input.send(append(1, 2, 1)).unwrap();
    let inputs = stream::poll_fn(move |context| inputs.poll_recv(context));
    let pipeline = peer.stream_append(inputs, RPCOption::new(DEADLINE));
    let mut pipeline = pipeline.await.unwrap();
    pipeline.next().await.unwrap().unwrap().unwrap();
    later.into_iter().for_each(|it| input.send(it).unwrap());
    drop(input);
    let answers: Vec<_> = pipeline.collect().await;
    assert!(answers.iter().all(|it| matches!(it, Ok(Ok(_)))));
    drop(peer);
    follower.await.unwrap()
}

const MAY_WAIT: AppendResponse = AppendResponse::CommitMayWait(None);

#[tokio::test(start_paused = true)]
async fn the_next_append_carries_the_commit_index() {
    let later = vec![append(3, 0, 2), append(3, 1, 3)];
    assert_eq!(received(MAY_WAIT, later).await, [(1, 3, Duration::ZERO)]);
}

#[tokio::test(start_paused = true)]
async fn the_newest_commit_index_goes_alone_if_no_append_follows() {
    let later = vec![append(3, 0, 2), append(3, 0, 3)];
    assert_eq!(received(MAY_WAIT, later).await, [(0, 3, COMMIT_DELAY)]);
}

#[tokio::test(start_paused = true)]
async fn other_followers_get_each_commit_index_at_once() {
    let later = vec![append(3, 0, 2), append(3, 0, 3)];
    let received = received(AppendResponse::PartialSuccess(None), later).await;
    assert_eq!(received, [(0, 2, Duration::ZERO), (0, 3, Duration::ZERO)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_lets_commits_wait_unless_it_has_sessions() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    commit(&network, 1).await;
    let (node, _, term) = network.leader().await;
    let follower = network.voter(*recorders.keys().find(|it| **it != node).unwrap());
    let may_wait = async || {
        let heartbeat = Request::Append(AppendEntriesRequest {
            vote: CellVote::new_committed(term.0, node.0),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        });
        let requests = stream::iter([heartbeat.encode().unwrap()]);
        let mut answers = follower.handle_appends(requests).boxed();
        let answer = answers.next().await.unwrap().unwrap();
        let answer = Response::decode(&answer).unwrap();
        let is_plain = matches!(answer, Response::Append(AppendResponse::PartialSuccess(_)));
        let may_wait = matches!(answer, Response::Append(AppendResponse::CommitMayWait(_)));
        assert!(is_plain || may_wait, "{answer:?}");
        may_wait
    };
    assert!(may_wait().await);
    follower.note_session();
    assert!(!may_wait().await);
    stop(&network).await;
}

/// Leaders before 0.4.0 post their heartbeats, which would keep this voter from an election.
#[tokio::test(flavor = "multi_thread")]
async fn an_append_outside_the_socket_is_refused_as_that_of_an_older_leader() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    commit(&network, 1).await;
    let (node, _, term) = network.leader().await;
    let follower = network.voter(*recorders.keys().find(|it| **it != node).unwrap());
    let heartbeat = Request::Append(AppendEntriesRequest {
        vote: CellVote::new_committed(term.0, node.0),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    });
    let answer = follower.handle_message(&heartbeat.encode().unwrap()).await;
    assert!(matches!(answer, Err(RpcError::OlderLeader)), "{answer:?}");
    stop(&network).await;
}
