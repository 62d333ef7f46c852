//! A voter that lacks purged entries gets a snapshot, and the cell does not wait for it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{NodeId, Term};
use tokio::sync::mpsc;

use super::harness::*;
use super::network::*;
use crate::rpc::message::{Request, Response};
use crate::state_machine::snapshot_receiver::InstallStatus;
use crate::types::{
    CellSnapshot, CellVote, CommittedLeaderId, LogId, SnapshotContent, SnapshotMeta,
};
use crate::*;

/// Bytes of log kept for a voter that is away.
const KEPT: u64 = 2 << 20;
const SEGMENT: u64 = 1 << 20;

/// A cell that has written more than its logs keep.
struct World {
    root: TempDir,
    network: TestNetwork,
    recorders: BTreeMap<NodeId, Recorder>,
    written: u64,
}

fn change(config: ConsensusConfig) -> ConsensusConfig {
    ConsensusConfig {
        log_segment_bytes: SEGMENT,
        log_bytes_kept: KEPT,
        ..config
    }
}

impl World {
    async fn new() -> Self {
        let root = TempDir::new().unwrap();
        let (network, recorders) = cell_with(3, root.path(), change).await;
        let mut world = Self {
            root,
            network,
            recorders,
            written: 0,
        };
        world.write(3).await;
        world.settled().await;
        world
    }

    /// Commits `count` more transactions of about 256 KiB each.
    async fn write(&mut self, count: u64) {
        for _ in 0..count {
            self.written += 1;
            let seq = self.written;
            loop {
                let (_, leader, term) = self.network.leader().await;
                let large = Command::Transaction(transaction(seq, 64));
                match propose(&leader, term, large).await {
                    Proposed::Committed { .. } => break,
                    Proposed::Refused(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                    Proposed::Unknown => panic!("the leader was lost"),
                }
            }
        }
    }

    /// Writes more log than a leader retains, persists and purges. A disconnected voter then needs a snapshot.
    async fn write_beyond_reach(&mut self) -> LogIndex {
        self.write(30).await;
        let (_, leader, _) = self.network.leader().await;
        let durable = leader.snapshot(DEADLINE).await.unwrap().unwrap();
        let (purged, bytes) = (leader.metrics().purged, leader.log_bytes());
        assert!(purged >= Some(LogIndex(10)), "purged up to {purged:?}");
        assert!(bytes <= KEPT + 2 * SEGMENT, "{bytes} bytes of log");
        durable
    }

    async fn some_follower(&self) -> NodeId {
        let (leader, _, _) = self.network.leader().await;
        let mut others = self.recorders.keys().filter(|node| **node != leader);
        *others.next().unwrap()
    }

    /// Waits until every voter has applied all committed entries.
    async fn settled(&self) {
        let expected: Vec<_> = (1..=self.written).collect();
        for (node, recorder) in &self.recorders {
            wait_until(|| (recorder.seqs().len() >= expected.len()).then_some(())).await;
            assert_eq!(recorder.seqs(), expected, "voter {node}");
        }
    }

    async fn kill(&self, node: NodeId) {
        let voter = self.network.0.voters.lock().remove(&node).unwrap();
        voter.stop().await;
    }

    async fn start(&mut self, node: NodeId) {
        let config = change(voter_config(self.root.path(), node));
        let recorder = start_voter(&self.network, config).await;
        self.recorders.insert(node, recorder);
    }

    fn home(&self, node: NodeId) -> DiskPath {
        self.root.path().join(node.to_string())
    }

    fn installs(&self, node: NodeId) -> Vec<String> {
        self.recorders[&node].0.installs.lock().clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_beyond_reach_of_the_log_installs_a_snapshot_and_follows() {
    let mut world = World::new().await;
    let behind = world.some_follower().await;
    world.network.cut_off(behind);
    world.write_beyond_reach().await;
    let (leader, _, _) = world.network.leader().await;
    world.network.heal();
    world.settled().await;
    assert_eq!(world.installs(behind), [format!("http://voter-{leader}")]);
    world.write(3).await;
    world.settled().await;
    assert_eq!(world.installs(behind).len(), 1);

    // The voter can now restart from the snapshot that it installed.
    world.kill(behind).await;
    world.write(1).await;
    world.start(behind).await;
    let written = world.written;
    let recorder = world.recorders[&behind].clone();
    wait_until(|| (recorder.seqs().last() == Some(&written)).then_some(())).await;
    assert!(recorder.seqs().len() < 15, "{:?}", recorder.seqs());
    assert!(world.installs(behind).is_empty());
    stop(&world.network).await;
}

/// Installing a snapshot can take minutes. The voter must still count towards the quorum during that time.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_installs_goes_on_following_and_voting() {
    let mut world = World::new().await;
    let behind = world.some_follower().await;
    world.network.cut_off(behind);
    world.write_beyond_reach().await;
    let held = &world.recorders[&behind].0.hold_install;
    held.send_replace(true);
    world.network.heal();
    wait_until(|| (!world.installs(behind).is_empty()).then_some(())).await;

    // The other follower is gone: a quorum is the leader and the one that installs.
    let (leader, _, term) = world.network.leader().await;
    let nodes: Vec<_> = world.recorders.keys().copied().collect();
    let other = nodes.into_iter().find(|n| *n != leader && *n != behind);
    world.network.cut_off(other.unwrap());
    for _ in 0..5 {
        let confirmed = world.network.voter(leader).confirm(DEADLINE).await;
        assert_eq!(confirmed, Ok(()));
    }
    assert_eq!(world.network.voter(leader).leadership().borrow().term, term);
    assert!(world.recorders[&behind].seqs().len() < 10);
    let held = &world.recorders[&behind].0.hold_install;
    held.send_replace(false);
    world.network.heal();
    world.settled().await;
    assert_eq!(world.installs(behind).len(), 1, "asked for once");
    stop(&world.network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_install_that_fails_is_tried_again() {
    let mut world = World::new().await;
    let behind = world.some_follower().await;
    world.network.cut_off(behind);
    world.write_beyond_reach().await;
    *world.recorders[&behind].0.fail_install.lock() = true;
    world.network.heal();
    wait_until(|| (world.installs(behind).len() >= 2).then_some(())).await;
    *world.recorders[&behind].0.fail_install.lock() = false;
    world.settled().await;
    world.write(2).await;
    world.settled().await;
    stop(&world.network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_does_not_wait_for_an_install() {
    let mut world = World::new().await;
    let behind = world.some_follower().await;
    world.network.cut_off(behind);
    world.write_beyond_reach().await;
    let held = world.recorders[&behind].0.hold_install.clone();
    held.send_replace(true);
    world.network.heal();
    wait_until(|| (!world.installs(behind).is_empty()).then_some(())).await;
    let stopping = tokio::time::timeout(DEADLINE, world.kill(behind));
    stopping.await.expect("it stops");
    // After a restart the voter catches up.
    world.start(behind).await;
    world.settled().await;
    stop(&world.network).await;
}

/// The old leader's last proposals are only in its own log, and a snapshot replaces that log while they are pending.
#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_pending_when_a_snapshot_replaces_the_log_is_unknown_once() {
    let mut world = World::new().await;
    let (old, deposed, old_term) = world.network.leader().await;
    world.network.cut_off(old);
    let (done, mut outcomes) = mpsc::unbounded_channel();
    for seq in 100..110 {
        let done = done.clone();
        deposed.propose(old_term, command(seq), move |outcome| {
            done.send((seq, outcome)).unwrap();
        });
    }
    drop(done);
    let appended = deposed.metrics().appended;
    world.write_beyond_reach().await;
    world.network.heal();
    let mut unknown = 0;
    while let Some((seq, outcome)) = outcomes.recv().await {
        match outcome {
            Proposed::Unknown => unknown += 1,
            Proposed::Refused(_) => {}
            Proposed::Committed { .. } => panic!("{seq} was in one log of three"),
        }
    }
    assert!(unknown > 0, "appended up to {appended:?}");
    world.settled().await;
    assert_eq!(world.installs(old).len(), 1);
    world.write(2).await;
    world.settled().await;
    stop(&world.network).await;
}

fn copy(from: &DiskPath, to: &DiskPath) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        if file.file_type().unwrap().is_file() {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
}

/// The state machine has installed the snapshot, and the node crashes before the `applied` file records it.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_between_install_and_the_note_of_it_installs_again() {
    let mut world = World::new().await;
    let behind = world.some_follower().await;
    world.kill(behind).await;
    world.write_beyond_reach().await;
    let before = TempDir::new().unwrap();
    let home = world.home(behind);
    copy(&home.join("log"), &before.path().join("log"));
    world.network.cut_off(behind);
    world.start(behind).await;
    let held = world.recorders[&behind].0.hold_install.clone();
    held.send_replace(true);
    world.network.heal();
    wait_until(|| (!world.installs(behind).is_empty()).then_some(())).await;
    // The leader must not receive the install's acknowledgement: a real crash never undoes what a voter acknowledged.
    world.network.cut_off(behind);
    held.send_replace(false);
    wait_until(|| (world.recorders[&behind].seqs().len() > 10).then_some(())).await;
    world.kill(behind).await;
    std::fs::remove_dir_all(&home).unwrap();
    copy(&before.path().join("log"), &home.join("log"));
    world.network.heal();
    world.start(behind).await;
    world.settled().await;
    assert_eq!(world.installs(behind).len(), 1);
    world.write(2).await;
    world.settled().await;
    stop(&world.network).await;
}

/// `applied` records the snapshot, and the log still holds a tail that contradicts it.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_between_the_note_of_an_install_and_the_log_starts_from_the_note() {
    let mut world = World::new().await;
    let (old, deposed, old_term) = world.network.leader().await;
    world.network.cut_off(old);
    // Append more entries than the other voters will have.
    for seq in 100..150 {
        deposed.propose(old_term, command(seq), |_| ());
    }
    let appended = || deposed.metrics().appended >= Some(LogIndex(50));
    wait_until(|| appended().then_some(())).await;
    world.kill(old).await;
    world.write_beyond_reach().await;
    let before = TempDir::new().unwrap();
    let home = world.home(old);
    copy(&home.join("log"), &before.path().join("log"));
    let synced = std::fs::read(home.join("log.synced")).unwrap();
    world.network.heal();
    world.start(old).await;
    world.settled().await;
    assert_eq!(world.installs(old).len(), 1);
    let manifest = world.recorders[&old].applied();
    world.kill(old).await;
    std::fs::remove_dir_all(home.join("log")).unwrap();
    copy(&before.path().join("log"), &home.join("log"));
    std::fs::write(home.join("log.synced"), synced).unwrap();

    world.start(old).await;
    // The restarted `Recorder` is empty. Give it the installed state, which a real state machine has on disk.
    let recorder = &world.recorders[&old];
    recorder.0.applied.lock().splice(0..0, manifest);
    world.write(2).await;
    world.settled().await;
    stop(&world.network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_older_than_what_is_applied_changes_nothing() {
    let world = World::new().await;
    let follower = world.some_follower().await;
    let (leader, _, term) = world.network.leader().await;
    let ask = async |term: Term| {
        let meta = SnapshotMeta {
            last_log_id: Some(LogId::new(CommittedLeaderId::new(1), 2)),
            ..SnapshotMeta::default()
        };
        let content = SnapshotContent {
            manifest: Bytes::from_static(b"0 1 77\n"),
            source: "http://nobody".to_owned(),
        };
        let request = Request::Snapshot {
            vote: CellVote::new_committed(term.0, leader.0),
            snapshot: CellSnapshot {
                meta,
                snapshot: content,
            },
        };
        let request = request.encode().unwrap();
        let answer = world
            .network
            .voter(follower)
            .handle_message(&request)
            .await
            .unwrap();
        Response::decode(&answer).unwrap()
    };
    let held = CellVote::new_committed(term.0, leader.0);
    let nothing = Response::Snapshot(InstallStatus::Installed { vote: held });
    assert_eq!(ask(term).await, nothing);
    assert_eq!(ask(Term(term.0 - 1)).await, nothing, "of a deposed leader");
    world.settled().await;
    assert!(world.installs(follower).is_empty());
    stop(&world.network).await;
}
