//! A node crashes at each fail point of the product, restarts, and loses nothing.
//!
//! Each test runs a workload and goes through its points. It sets the node to crash at a point's nth hit, triggers it, waits until
//! the node has crashed at that point, and restarts it. At the end it checks the whole history. [`every_point_has_its_test`] compares
//! the lists of points with the source.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidemark_tests::{Cell, ChangingCell, Layout, Load, Node, Point, Seed, Workload, signal, wait};

use super::move_points::{CANCEL, SOURCE, TARGET};
use super::name_points::{CLAIMING, GRANTING, JOINING};
use super::segments::{spares, with_small_segments, write_until};
use super::{PATIENCE, rounds};
use crate::node_program;

/// Fail points on a leader's write path.
const LEADER: &[&str] = &[
    "primary::before_execute",
    "primary::before_propose",
    "primary::before_answer",
];
/// Fail points where any voter appends to its log.
const VOTER: &[&str] = &["log::before_append", "log::after_flush"];
/// Fail points where a voter writes applied pages to the WAL. A busy voter does so at shutdown at the latest.
const WAL: &[&str] = &[
    "engine-before-journal",
    "engine-before-inject",
    "engine-after-inject",
];
/// Fail points where a voter persists its vote.
const ELECTION: &[&str] = &["log::before_vote", "log::after_vote"];
/// Fail points in a voter's WAL checkpoint.
const CHECKPOINT: &[&str] = &[
    "primary::before_checkpoint",
    "engine-before-copy",
    "engine-after-copy",
    "engine-before-checkpoint",
    "engine-after-checkpoint",
    "engine-after-rewrite",
];
/// Fail points where a voter compacts its log.
const CUT: &[&str] = &[
    "primary::before_requests",
    "primary::before_cut",
    "log::before_purge",
];
/// Fail points where a voter starts a new log segment.
const SEGMENT: &[&str] = &["log::before_segment", "log::after_segment"];
/// Fail points where a voter that is behind the log's start installs a snapshot.
const INSTALL: &[&str] = &[
    "primary::image_page",
    "primary::before_adopt",
    "primary::before_install",
    "primary::before_chain",
];
/// Fail points where a replica applies transactions.
const REPLICA: &[&str] = &["replica::before_apply", "replica::after_apply"];
/// Fail points where a replica resyncs from scratch.
const RESYNC: &[&str] = &[
    "replica::before_term",
    "replica::image_page",
    "replica::before_install",
    "replica::after_install",
];
/// Fail points where a leader adds a member.
const MEMBERS: &[&str] = &[
    "primary::before_join",
    "primary::before_learner",
    "primary::before_voter",
    "primary::after_voter",
];

/// Fail points where a leader removes a member.
const REMOVAL: &[&str] = &[
    "primary::before_leave",
    "primary::before_removal",
    "primary::after_removal",
];
/// Fail points where a voter bootstraps the cell.
const BEGIN: &[&str] = &["primary::before_begin", "primary::after_begin"];
/// The fail point where a leader writes a branch's content. Its tests are in `history::branch`.
const BRANCH: &[&str] = &[crate::history::branch::BEFORE_FILL];
/// Fail points of templates, erasures and apps. Their tests are in the suites `cells` and `changes`.
const TENANTS: &[&str] = &[
    "primary::after_template",
    "primary::record_replicas",
    "sabotage::precondition",
    "sabotage::template",
];
/// The simulation has the test of this point.
const CLOCK: &[&str] = &["sabotage::clock"];
/// The workload of `tidemark-model` finds these points in the suite `simulation`, those of backups under `assume::frequent_uploads`.
const MODEL: &[&str] = &[
    "assume::frequent_uploads",
    "sabotage::backup_catch_up",
    "sabotage::backup_read_index",
    "sabotage::reader_schema",
    "sabotage::rollback_schema",
    "sabotage::setting_statements",
    "sabotage::writer_schema",
    "sabotage::writer_statistics",
];
/// The same workload finds this point on real processes, in a run of `model` with `TIDEMARK_BREAK`.
const REPLACED: &[&str] = &["sabotage::replaced_cell"];
/// The test of a restart in `cells::on_demand` slows a replica down at this point.
const OPENING: &[&str] = &["replica::before_begin"];
/// The test of a handover in `failover` keeps a follower from applying at this point.
const APPLYING: &[&str] = &["primary::before_apply"];
/// Fail points that lengthen a node's timeouts at its start. `large` and `overload` use them.
const TIMEOUTS: &[&str] = &[
    "primary::long_timeouts",
    "replica::long_timeouts",
    "server::long_timeouts",
];

const LOAD: Load = Load {
    writers: 16,
    sessions: 4,
    readers: 4,
    transactors: 0,
    rest: Duration::from_millis(20),
};
const ALONE: Layout = Layout {
    voters: 1,
    replicas: 1,
    relays: false,
};
/// The number of writes that counts as progress, before and after each crash.
const PROGRESS: usize = 30;
/// A fail point that every write passes crashes the node after at most this many hits.
const HITS_MAX: u32 = 20;
/// Bytes of a row that make a WAL due for a checkpoint.
const LARGE: usize = 18_000_000;

async fn at_work(test: &str, layout: Layout) -> (Cell, Workload, fastrand::Rng) {
    let seed = Seed::of(test);
    let cell = Cell::of(node_program(), layout).await;
    let workload = Workload::start(&cell, seed, LOAD).await;
    (cell, workload, seed.stream(0))
}

/// Restarts a crashed node, and waits until it is ready.
async fn revive(node: &mut Node) {
    node.start();
    node.ready().await;
}

async fn check_run(mut workload: Workload, mut cell: Cell) {
    workload.progress(PROGRESS, PATIENCE).await;
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// Writes large rows until voter `at` has crashed at the fail point `name`. Whether the writes commit does not matter, but none is
/// left under way: a follower would send it on after the election, while the nodes are compared.
async fn dies_of_large_writes(cell: &mut Cell, at: usize, name: &str) {
    let writers: Vec<_> = cell.voters.iter().map(Node::api).collect();
    let sql = format!("INSERT OR REPLACE INTO large VALUES (1, randomblob({LARGE}))");
    let has_died = AtomicBool::new(false);
    let writing = async {
        for api in (writers.iter().cycle()).take_while(|_| !has_died.load(Ordering::Relaxed)) {
            // Ignore the result: followers forward the write, and a crashed node does not respond.
            let query = api.query("large", &sql);
            drop(tokio::time::timeout(PATIENCE, query.send()).await);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let dying = async {
        cell.voters[at].dies_at(name, PATIENCE).await;
        has_died.store(true, Ordering::Relaxed);
    };
    tokio::join!(writing, dying);
}

async fn make_large(cell: &Cell) {
    let api = cell.voters[cell.leader().await].api();
    api.create("large").await;
    let table = "CREATE TABLE large (n INTEGER PRIMARY KEY, content BLOB)";
    api.query("large", table).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_that_die_anywhere_on_the_path_of_a_write_lose_nothing() {
    let test = "voters_that_die_anywhere_on_the_path_of_a_write_lose_nothing";
    let (mut cell, mut workload, mut random) = at_work(test, Layout::default()).await;
    for _ in 0..rounds(1) {
        for name in LEADER.iter().chain(VOTER) {
            workload.progress(PROGRESS, PATIENCE).await;
            let leader = cell.leader().await;
            let at = if LEADER.contains(name) {
                leader
            } else {
                random.usize(..3)
            };
            workload.fault((at == leader).then_some(leader));
            let nth = random.u32(1..=HITS_MAX);
            cell.voters[at].set_point(&Point::Crash { name, nth }).await;
            cell.voters[at].dies_at(name, PATIENCE).await;
            workload.progress(PROGRESS, PATIENCE).await;
            revive(&mut cell.voters[at]).await;
        }
        for name in WAL {
            workload.progress(PROGRESS, PATIENCE).await;
            let (leader, at) = (cell.leader().await, random.usize(..3));
            workload.fault((at == leader).then_some(leader));
            let voter = &mut cell.voters[at];
            voter.set_point(&Point::Crash { name, nth: 1 }).await;
            workload.progress(PROGRESS, PATIENCE).await;
            applies_or_dies(voter).await;
            signal(voter.pid(), "TERM");
            voter.dies_at(name, PATIENCE).await;
            revive(voter).await;
        }
        for name in ELECTION {
            workload.progress(PROGRESS, PATIENCE).await;
            let leader = cell.leader().await;
            let at = (leader + random.usize(1..3)) % 3;
            workload.fault(Some(leader));
            cell.voters[at]
                .set_point(&Point::Crash { name, nth: 1 })
                .await;
            cell.voters[leader].kill();
            cell.voters[at].dies_at(name, PATIENCE).await;
            revive_both(&mut cell, leader, at).await;
        }
    }
    check_run(workload, cell).await;
}

/// Waits until a voter has applied another write, or has crashed. One that has just started may lag while the others make progress.
async fn applies_or_dies(voter: &Node) {
    let (api, mut first) = (voter.api(), None);
    wait::until("the voter applies a write", PATIENCE, async || {
        let Ok(status) = api.status().await else {
            return Some(());
        };
        let all = status.databases.iter();
        let applied: u64 = all.map(|it| it.position.seq.0).sum();
        (*first.get_or_insert(applied) < applied).then_some(())
    })
    .await;
}

/// Restarts two voters together, because neither becomes ready without the other.
async fn revive_both(cell: &mut Cell, one: usize, other: usize) {
    cell.voters[one].start();
    cell.voters[other].start();
    cell.voters[one].ready().await;
    cell.voters[other].ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_that_die_in_a_checkpoint_lose_nothing() {
    let test = "voters_that_die_in_a_checkpoint_lose_nothing";
    let (mut cell, mut workload, mut random) = at_work(test, Layout::default()).await;
    make_large(&cell).await;
    for _ in 0..rounds(1) {
        for name in CHECKPOINT {
            workload.progress(PROGRESS, PATIENCE).await;
            let leader = cell.leader().await;
            let at = random.usize(..3);
            workload.fault((at == leader).then_some(leader));
            cell.voters[at]
                .set_point(&Point::Crash { name, nth: 1 })
                .await;
            dies_of_large_writes(&mut cell, at, name).await;
            revive(&mut cell.voters[at]).await;
        }
    }
    check_run(workload, cell).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_dies_while_it_reuses_a_segment_loses_nothing() {
    let test = "a_voter_that_dies_while_it_reuses_a_segment_loses_nothing";
    let (mut cell, mut workload, _) = at_work(test, ALONE).await;
    workload.fault(Some(0));
    with_small_segments(&mut cell.voters[0]).await;
    for _ in 0..rounds(1) {
        for name in SEGMENT {
            write_until(&mut workload, || spares(&cell.voters[0]) > 0).await;
            workload.fault(Some(0));
            let voter = &mut cell.voters[0];
            voter.set_point(&Point::Crash { name, nth: 1 }).await;
            voter.dies_at(name, PATIENCE).await;
            revive(voter).await;
        }
    }
    check_run(workload, cell).await;
}

/// A single voter keeps no log entries that its database files already have, and compacts its log at shutdown.
#[tokio::test(flavor = "multi_thread")]
async fn voters_that_die_cutting_their_log_or_taking_over_anothers_files_lose_nothing() {
    let test = "voters_that_die_cutting_their_log_or_taking_over_anothers_files_lose_nothing";
    let (mut cell, mut workload, _) = at_work(test, ALONE).await;
    for _ in 0..rounds(1) {
        for name in CUT {
            workload.progress(PROGRESS, PATIENCE).await;
            workload.fault(Some(0));
            let voter = &mut cell.voters[0];
            voter.set_point(&Point::Crash { name, nth: 1 }).await;
            signal(voter.pid(), "TERM");
            voter.dies_at(name, PATIENCE).await;
            revive(voter).await;
        }
    }
    workload.progress(PROGRESS, PATIENCE).await;
    workload.fault(Some(0));
    cell.voters[0].stop().await;
    revive(&mut cell.voters[0]).await;
    workload.progress(PROGRESS, PATIENCE).await;
    // The new voter must install a snapshot of pages, because the log has been compacted.
    cell.join(0, None);
    for name in INSTALL {
        cell.voters[1]
            .set_point(&Point::Crash { name, nth: 1 })
            .await;
        cell.voters[1].dies_at(name, PATIENCE).await;
        cell.voters[1].start();
    }
    cell.all_vote(PATIENCE).await;
    check_run(workload, cell).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_dies_anywhere_catches_up() {
    let test = "replica_that_dies_anywhere_catches_up";
    let (mut cell, mut workload, mut random) = at_work(test, ALONE).await;
    for _ in 0..rounds(1) {
        for name in REPLICA {
            workload.progress(PROGRESS, PATIENCE).await;
            workload.fault(None);
            let nth = random.u32(1..=HITS_MAX);
            cell.replicas[0]
                .set_point(&Point::Crash { name, nth })
                .await;
            cell.replicas[0].dies_at(name, PATIENCE).await;
            workload.progress(PROGRESS, PATIENCE).await;
            revive(&mut cell.replicas[0]).await;
        }
        for name in RESYNC {
            workload.progress(PROGRESS, PATIENCE).await;
            workload.fault(None);
            let replica = &mut cell.replicas[0];
            replica.kill();
            replica.lose_disk();
            // Restart the voter to force a resync: it then has no transactions in memory, and has compacted its log.
            cell.voters[0].stop().await;
            revive(&mut cell.voters[0]).await;
            let replica = &mut cell.replicas[0];
            replica.start();
            replica.set_point(&Point::Crash { name, nth: 1 }).await;
            replica.dies_at(name, PATIENCE).await;
            workload.progress(PROGRESS, PATIENCE).await;
            revive(&mut cell.replicas[0]).await;
        }
    }
    check_run(workload, cell).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_dies_while_a_node_joins_takes_it_in_all_the_same() {
    let test = "leader_that_dies_while_a_node_joins_takes_it_in_all_the_same";
    let (mut cell, mut workload, _) = at_work(test, ALONE).await;
    for name in MEMBERS {
        workload.progress(PROGRESS, PATIENCE).await;
        let leader = cell.leader().await;
        workload.fault(Some(leader));
        cell.voters[leader]
            .set_point(&Point::Crash { name, nth: 1 })
            .await;
        cell.join(leader, None);
        cell.voters[leader].dies_at(name, PATIENCE).await;
        revive(&mut cell.voters[leader]).await;
        cell.all_vote(PATIENCE).await;
        workload.progress(PROGRESS, PATIENCE).await;
    }
    check_run(workload, cell).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_dies_while_a_node_leaves_lets_it_go_all_the_same() {
    let test = "leader_that_dies_while_a_node_leaves_lets_it_go_all_the_same";
    let (mut cell, mut workload, _) = at_work(test, Layout::default()).await;
    for _ in 0..rounds(1) {
        for name in REMOVAL {
            workload.progress(PROGRESS, PATIENCE).await;
            let leaving = cell.voters.len();
            let leader = cell.leader().await;
            cell.join(leader, None);
            cell.all_vote(PATIENCE).await;
            let mut leader = cell.leader().await;
            // A leader does not remove itself but transfers leadership first, so make another voter lead.
            while leader == leaving {
                cell.voters[leader].kill_and_restart().await;
                leader = cell.leader().await;
            }
            workload.fault(Some(leader));
            cell.voters[leader]
                .set_point(&Point::Crash { name, nth: 1 })
                .await;
            // This request crashes the leader. The next leader may finish the removal before the retry.
            drop(cell.remove(leaving).await);
            cell.voters[leader].dies_at(name, PATIENCE).await;
            revive(&mut cell.voters[leader]).await;
            wait::until("the node is let go", PATIENCE, async || {
                cell.remove(leaving).await.status.success().then_some(())
            })
            .await;
            cell.mark_removed(leaving);
            cell.all_vote(PATIENCE).await;
        }
    }
    check_run(workload, cell).await;
}

/// An interrupted bootstrap must complete, exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn voter_that_dies_beginning_a_cell_begins_it() {
    for name in BEGIN {
        let mut cell = ChangingCell::new(node_program());
        for id in 1..=3 {
            cell.add(id);
        }
        let list = cell.list(&[1, 2, 3]);
        for id in 1..=3 {
            cell.set_flags(id, &["--voter", &list]);
        }
        // Voter 1 has the lowest id, so it bootstraps the cell, but only once the others are up.
        cell.node(1).start();
        cell.node(1).set_point(&Point::Crash { name, nth: 1 }).await;
        cell.node(2).start();
        cell.node(3).start();
        cell.node(1).dies_at(name, PATIENCE).await;
        cell.node(1).start();
        for id in 1..=3 {
            cell.node(id).ready().await;
        }
        cell.has_voters(&[1, 2, 3]).await;
        cell.verified(&[1, 2, 3]).await;
    }
}

/// Compares the fail points in the source code with the lists in this file.
#[test]
fn every_point_has_its_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = Vec::new();
    let inner = std::fs::read_dir(root.join("crates")).expect("the inner crates");
    let inner = inner.map(|entry| entry.expect("a crate").path());
    let inner = inner.filter(|path| path.is_dir());
    for part in inner.chain(["primary", "replica"].map(|part| root.join(part))) {
        names(&part.join("src"), &mut found);
    }
    found.sort_unstable();
    found.dedup();
    let lists = [
        LEADER, VOTER, WAL, ELECTION, CHECKPOINT, CUT, SEGMENT, INSTALL, REPLICA, RESYNC, MEMBERS,
        REMOVAL, BEGIN, BRANCH, JOINING, GRANTING, CLAIMING, SOURCE, TARGET, CANCEL, TENANTS,
        CLOCK, MODEL, REPLACED, OPENING, APPLYING, TIMEOUTS,
    ];
    let mut known: Vec<_> = lists.concat().into_iter().map(str::to_owned).collect();
    known.extend(
        super::sabotage::POINTS
            .iter()
            .map(|name| (*name).to_owned()),
    );
    known.sort_unstable();
    assert_eq!(found, known);
}

/// Adds the names of the points in the files below `directory`.
fn names(directory: &Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(directory).expect("the source is there") {
        let path = entry.expect("a readable directory").path();
        if path.is_dir() {
            names(&path, found);
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("source is text");
        let calls = text.split("fail_point!(").skip(1);
        found.extend(calls.map(|call| {
            let name = call.trim_start().strip_prefix('"').expect("a name");
            name.split('"').next().expect("a name").to_owned()
        }));
    }
}
