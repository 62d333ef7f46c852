//! Appends overlap, and one that is lost is sent again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use openraft::RaftNetworkV2;
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tidemark_host::TempDir;
use tidemark_protocol::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::harness::*;
use super::network::*;
use crate::log::purge_mark::PurgeMark;
use crate::rpc::message::{AppendResponse, Response};
use crate::rpc::network::Peer;
use crate::types::{Cell, CellVote};
use crate::{Channel, Member, Transport, TransportError};

#[tokio::test(flavor = "multi_thread")]
async fn a_second_append_leaves_before_the_first_is_answered() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    let (node, ..) = network.leader().await;
    // Disconnect one follower, so that commits depend on the other and only its appends are counted.
    network.cut_off(*recorders.keys().find(|other| **other != node).unwrap());
    // After this commit the leader knows the follower's match index. Until then it sends one message at a time.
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

/// Sends more than the in-flight limit, over a connection that breaks repeatedly.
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

/// Time between two heartbeats.
const INTERVAL: Duration = Duration::from_millis(100);
/// Time to open a TLS connection with a round trip of 80 ms.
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

pub(super) fn peer(to_open: Option<Channel>, channel: Option<Channel>) -> Peer {
    Peer {
        lease: std::sync::Arc::default(),
        candidacy: Arc::default(),
        transport: Arc::new(OneChannel(Mutex::new(to_open))),
        node: NodeId(2),
        member: member(NodeId(2)),
        purge_mark: PurgeMark::default(),
        sent_bytes: Default::default(),
        channel,
    }
}

/// Sends one heartbeat as openraft does. Returns the time until its answer.
async fn heartbeat(peer: &mut Peer) -> Duration {
    let heartbeat = AppendEntriesRequest::<Cell> {
        vote: CellVote::new_committed(1, 1),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let sent = Instant::now();
    let answers = peer.stream_append(stream::iter([heartbeat]), RPCOption::new(INTERVAL));
    let answers: Vec<_> = answers.await.unwrap().collect().await;
    assert!(matches!(answers[..], [Ok(Ok(None))]), "{answers:?}");
    sent.elapsed()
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
                let success = Response::Append(AppendResponse::Success);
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
async fn heartbeats_share_a_connection_though_it_takes_longer_than_their_interval() {
    let mut peer = peer(Some(follower(&[80, 130, 80])), None);
    for ms in [320, 130, 80] {
        assert_eq!(heartbeat(&mut peer).await.as_millis(), ms);
    }
}

/// The lease runs from when the answered heartbeat was sent: an older answer would make it too long.
#[tokio::test(start_paused = true)]
async fn the_answer_to_an_abandoned_heartbeat_does_not_count_for_the_next() {
    let mut peer = peer(Some(follower(&[80])), Some(follower(&[130])));
    assert!(timeout(INTERVAL, heartbeat(&mut peer)).await.is_err());
    assert_eq!(heartbeat(&mut peer).await.as_millis(), 320);
}
