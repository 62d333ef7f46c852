//! Appends overlap, and one that is lost is sent again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use openraft::RaftNetworkV2;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use parking_lot::Mutex;
use tidemark_host::TempDir;
use tidemark_protocol::NodeId;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::harness::*;
use super::network::*;
use crate::log::purge_mark::PurgeMark;
use crate::rpc::append_pipeline::Connection;
use crate::rpc::message::Response;
use crate::rpc::network::Peer;
use crate::types::{Cell, CellEntry, CellPayload, CellVote, CommittedLeaderId, LogId};
use crate::{Channel, Member, Transport, TransportError};

#[tokio::test(flavor = "multi_thread")]
async fn a_second_append_leaves_before_the_first_is_answered() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    let (node, ..) = network.leader().await;
    // One follower is enough to be waited for, and to be watched.
    network.cut_off(*recorders.keys().find(|other| **other != node).unwrap());
    // That follower has responded by then. Until the leader knows where a follower is, it sends one message at a time.
    commit(&network, 1).await;
    let (_, leader, term) = network.leader().await;

    network.0.hold_answers.send_replace(true);
    let (done, mut outcomes) = mpsc::unbounded_channel();
    for seq in 2..=5 {
        let before = network.0.appends.load(Ordering::Relaxed);
        let done = done.clone();
        leader.propose(term, command(seq), move |outcome| {
            done.send((seq, outcome)).unwrap()
        });
        wait_until(|| (network.0.appends.load(Ordering::Relaxed) > before).then_some(())).await;
    }
    drop(done);
    assert!(outcomes.try_recv().is_err(), "nothing was answered");
    network.0.hold_answers.send_replace(false);
    for expected in 2..=5 {
        let (seq, outcome) = outcomes.recv().await.unwrap();
        assert_eq!(seq, expected);
        index(&outcome);
    }
    network.heal();
    for recorder in recorders.values() {
        wait_until(|| (recorder.seqs() == [1, 2, 3, 4, 5]).then_some(())).await;
    }
    stop(&network).await;
}

/// More than is let in flight, over a connection that breaks again and again.
#[tokio::test(flavor = "multi_thread")]
async fn a_broken_connection_loses_and_repeats_nothing() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    let mut seq = 0;
    for _ in 0..5 {
        let (node, ..) = network.leader().await;
        let other = *recorders.keys().find(|other| **other != node).unwrap();
        for _ in 0..40 {
            seq += 1;
            commit(&network, seq).await;
        }
        network.cut_off(other);
        for _ in 0..40 {
            seq += 1;
            commit(&network, seq).await;
        }
        network.heal();
    }
    let expected: Vec<_> = (1..=seq).collect();
    for recorder in recorders.values() {
        wait_until(|| (recorder.seqs() == expected).then_some(())).await;
    }
    stop(&network).await;
}

/// Time that openraft gives a heartbeat.
const INTERVAL: Duration = Duration::from_millis(100);
/// Time to open a connection with TLS at 80 ms.
const OPENING: Duration = Duration::from_millis(240);

/// A transport with one connection, whose other end the test has. It takes [`OPENING`] to open.
struct OneChannel(Mutex<Option<Channel>>);

impl Transport for OneChannel {
    fn call(
        &self,
        _node: NodeId,
        _member: &Member,
        _request: Bytes,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        unreachable!("appends have a connection")
    }

    fn open(
        &self,
        _node: NodeId,
        _member: &Member,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Channel, TransportError>> {
        let channel = self.0.lock().take();
        Box::pin(sleep(OPENING).map(|()| Ok(channel.expect("only one connection is opened"))))
    }
}

fn peer(to_open: Option<Channel>, connection: Connection) -> Peer {
    Peer {
        transport: Arc::new(OneChannel(Mutex::new(to_open))),
        node: NodeId(2),
        member: member(NodeId(2)),
        purge_mark: PurgeMark::default(),
        sent_bytes: Default::default(),
        connection,
    }
}

/// Sends one heartbeat as openraft does. Returns whether it was answered in time.
async fn heartbeat(peer: &mut Peer) -> bool {
    let heartbeat = AppendEntriesRequest::<Cell> {
        vote: CellVote::new_committed(1, 1),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let answers = async {
        let answers = peer.stream_append(stream::iter([heartbeat]), RPCOption::new(INTERVAL));
        answers.await.unwrap().collect::<Vec<_>>().await
    };
    let Ok(answers) = timeout(INTERVAL, answers).await else {
        return false;
    };
    assert!(matches!(answers[..], [Ok(Ok(None))]), "{answers:?}");
    true
}

/// A follower that answers its n-th heartbeat after the n-th of these times, in milliseconds.
fn follower(round_trips_ms: &'static [u64]) -> Channel {
    let (requests, mut sent) = mpsc::channel::<Bytes>(8);
    let (answer, answers) = mpsc::channel(8);
    tokio::spawn(async move {
        for ms in round_trips_ms {
            sent.recv().await.unwrap();
            let answer = answer.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(*ms)).await;
                let success = Response::Append(AppendEntriesResponse::Success);
                answer.send(success.encode().unwrap()).await
            });
        }
        std::future::pending::<()>().await;
    });
    Channel {
        requests,
        answers,
        encoder: Default::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_get_a_connection_that_takes_longer_to_open_than_they_wait() {
    let mut peer = peer(Some(follower(&[80; 3])), Connection::default());
    // The third leaves after 240 ms, and is answered after 320.
    for answered in [false, false, false, true, true] {
        assert_eq!(heartbeat(&mut peer).await, answered);
    }
}

/// The lease runs from when the answered heartbeat was sent: an older answer would make it too long.
#[tokio::test(start_paused = true)]
async fn a_late_answer_keeps_the_connection_and_does_not_count_for_the_next_heartbeat() {
    let mut peer = peer(None, follower(&[130, 130, 80, 80]).into());
    for answered in [false, false, true, true] {
        assert_eq!(heartbeat(&mut peer).await, answered);
    }
}

/// A leader that was paused sends a commit notice, and then finds the response to its earlier append. It must not
/// conclude that the follower got the notice.
#[tokio::test]
async fn an_answer_is_not_taken_for_one_to_a_later_message_without_entries() {
    let at = |index| LogId::new(CommittedLeaderId::new(1), index);
    let append = |before, entries: &[u64]| AppendEntriesRequest::<Cell> {
        vote: CellVote::new_committed(1, 1),
        prev_log_id: Some(at(before)),
        entries: entries
            .iter()
            .map(|index| CellEntry {
                log_id: at(*index),
                payload: CellPayload::Blank,
            })
            .collect(),
        leader_commit: None,
    };
    let answer = |upto| {
        let answer = Response::Append(AppendEntriesResponse::PartialSuccess(Some(at(upto))));
        answer.encode().unwrap()
    };

    let (requests, mut sent) = mpsc::channel(8);
    let (answers, received) = mpsc::channel(8);
    let channel = Channel {
        requests,
        answers: received,
        encoder: Default::default(),
    };
    let mut peer = peer(None, channel.into());
    let messages = [append(3, &[4]), append(4, &[5]), append(5, &[])];
    let input = stream::iter(messages).chain(stream::pending());
    let option = RPCOption::new(Duration::from_secs(1));
    let mut appended = peer.stream_append(input, option).await.unwrap();

    assert!(appended.next().now_or_never().is_none());
    for _ in 0..3 {
        sent.try_recv().unwrap();
    }
    answers.try_send(answer(4)).unwrap();
    let first = appended.next().now_or_never().flatten();
    assert_eq!(first.unwrap().unwrap().unwrap(), Some(at(4)));
    answers.try_send(answer(5)).unwrap();
    let second = appended.next().now_or_never();
    assert!(second.is_none(), "{second:?} would vouch for the third");
    answers.try_send(answer(5)).unwrap();
    let both = appended.next().now_or_never().flatten();
    assert_eq!(both.unwrap().unwrap().unwrap(), Some(at(5)));
}
