//! A follower whose disk hangs: the leader keeps its lease, and nothing counts as written that is not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tidemark_host::{DiskPath, Flush, SlowDisk, TempDir};
use tidemark_protocol::{NodeId, Term};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use super::harness::*;
use super::network::*;
use crate::rpc::message::{AppendResponse, Request, Response};
use crate::types::{CellVote, CommittedLeaderId, LogId};
use crate::*;

/// A disk that flushes nothing while it is held.
struct HeldDisk {
    runtime: Handle,
    held: watch::Sender<bool>,
}

impl SlowDisk for HeldDisk {
    fn flush(&self, flush: Flush) {
        let mut held = self.held.subscribe();
        let runtime = self.runtime.clone();
        self.runtime.spawn(async move {
            // The wait fails only when the test ends and drops the disk.
            if held.wait_for(|held| !held).await.is_ok() {
                runtime.spawn_blocking(move || flush()());
            }
        });
    }
}

type Disks = BTreeMap<NodeId, Arc<HeldDisk>>;

async fn cell_on_disks(root: &DiskPath) -> (TestNetwork, Disks) {
    let nodes = [1, 2, 3].map(NodeId);
    let network = TestNetwork::default();
    let mut disks = Disks::new();
    for node in nodes {
        let held = Arc::new(HeldDisk {
            runtime: Handle::current(),
            held: watch::Sender::new(false),
        });
        let disk = Disk {
            slow: Some(held.clone()),
            ..disk()
        };
        start_voter_on(&network, without_timeouts(voter_config(root, node)), disk).await;
        disks.insert(node, held);
    }
    let members = nodes.map(|node| (node, member(node))).to_vec();
    network.voter(nodes[0]).initialize(members).await.unwrap();
    (network, disks)
}

/// A cell with a proposal in flight to the only reachable follower, whose disk hangs.
struct Hanging {
    network: TestNetwork,
    disk: Arc<HeldDisk>,
    leader: (NodeId, Consensus, Term),
    follower: Consensus,
    outcome: oneshot::Receiver<Proposed>,
    /// The last entry that the follower has on its disk.
    on_disk: LogIndex,
}

impl Hanging {
    async fn begin(root: &DiskPath) -> Self {
        let (network, disks) = cell_on_disks(root).await;
        let first = commit(&network, 1).await;
        let leader = network.leader().await;
        let mut others = disks.into_iter().filter(|(node, _)| *node != leader.0);
        let (cut_off, _) = others.next().unwrap();
        let (follower, disk) = others.next().unwrap();
        let follower = network.voter(follower);
        let has_first = || {
            let metrics = follower.metrics();
            (metrics.committed >= Some(first) && metrics.unflushed_bytes == 0).then_some(())
        };
        wait_until(has_first).await;
        network.cut_off(cut_off);
        disk.held.send_replace(true);
        let (done, outcome) = oneshot::channel();
        let propose = move |outcome| done.send(outcome).unwrap();
        leader.1.propose(leader.2, command(2), propose);
        let has_second = || (follower.metrics().appended > Some(first)).then_some(());
        wait_until(has_second).await;
        Self {
            network,
            disk,
            leader,
            follower,
            outcome,
            on_disk: first,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_hangs_costs_no_lease_and_nothing_is_committed_on_it() {
    let root = TempDir::new().unwrap();
    let mut hanging = Hanging::begin(root.path()).await;
    let (_, leader, term) = &hanging.leader;
    // Heartbeats alone renew the lease at both ends, again and again. One that waited for the disk would wait for ever.
    for _ in 0..20 {
        let since = Instant::now();
        for voter in [leader, &hanging.follower] {
            let renewed = async {
                loop {
                    let passed = since.elapsed();
                    if voter
                        .quorum_seen_ago()
                        .await
                        .is_some_and(|ago| ago < passed)
                    {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(DEADLINE, renewed).await.expect("a new lease");
        }
    }
    // Each confirmation takes a round of heartbeats.
    for _ in 0..200 {
        leader.confirm(DEADLINE).await.unwrap();
        leader.confirm_by_lease(DEADLINE).await.unwrap();
    }
    assert_eq!(hanging.network.leader().await.2, *term, "no election");
    assert!(hanging.outcome.try_recv().is_err(), "one disk of three");
    hanging.disk.held.send_replace(false);
    index(&timeout(DEADLINE, hanging.outcome).await.unwrap().unwrap());
    stop(&hanging.network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_is_answered_once_the_entry_that_it_names_is_on_disk() {
    let root = TempDir::new().unwrap();
    let hanging = Hanging::begin(root.path()).await;
    let (node, _, term) = &hanging.leader;
    let heartbeat = |at: LogIndex| {
        let before = LogId::new(CommittedLeaderId::new(term.0), at.0);
        let append = Request::Append(AppendEntriesRequest {
            vote: CellVote::new_committed(term.0, node.0),
            prev_log_id: Some(before),
            entries: Vec::new(),
            leader_commit: None,
        });
        let follower = hanging.follower.clone();
        async move {
            let requests = stream::iter([append.encode().unwrap()]);
            let mut answers = follower.handle_appends(requests).boxed();
            let answer = answers.next().await.unwrap().unwrap();
            Response::decode(&answer).unwrap()
        }
    };
    let is_success = |answer| matches!(answer, Response::Append(AppendResponse::CommitMayWait(_)));

    let known = timeout(DEADLINE, heartbeat(hanging.on_disk)).await;
    assert!(is_success(known.unwrap()));
    let accepted = hanging.follower.metrics().appended.unwrap();
    assert!(accepted > hanging.on_disk);
    let mut early = std::pin::pin!(heartbeat(accepted));
    let waited = timeout(Duration::from_millis(200), &mut early).await;
    assert!(waited.is_err(), "{waited:?}: it is not on disk");
    let missing = timeout(DEADLINE, heartbeat(LogIndex(accepted.0 + 1))).await;
    assert!(matches!(
        missing.unwrap(),
        Response::Append(AppendResponse::Conflict)
    ));
    hanging.disk.held.send_replace(false);
    assert!(is_success(timeout(DEADLINE, early).await.unwrap()));
    stop(&hanging.network).await;
}
