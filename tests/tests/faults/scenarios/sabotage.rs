//! Tests of the checkers, with nodes that are broken on purpose.
//!
//! Each test makes nodes break one guarantee (a `sabotage` point) under a usual workload. The check that is meant for that
//! guarantee must find the violation. Where values can show it, the checker of values must find it too.

use std::time::Duration;

use tidemark_tests::history::{Check, Contradiction};
use tidemark_tests::{Cell, Layout, Load, Node, Point, Seed, Workload, wait};

use super::{PATIENCE, PROGRESS};
use crate::node_program;

/// The sabotage points (deliberate bugs). `sabotage::term` needs a source that was deposed and ships what was never committed, which
/// no primary does: `replica/tests/saboteur.rs`. The points of parents and children are in that file too. The simulation finds
/// `sabotage::snapshot`, `sabotage::name`, `sabotage::old_voters`, `sabotage::earlier_leases` and the points of moves. The test of
/// `sabotage::holders` is in `reads.rs`. The engine's tests find the points of the connection pool and of table rights, and the simulation finds
/// `sabotage::listed_sync` under `assume::many_databases`.
pub(super) const POINTS: &[&str] = &[
    "assume::many_databases",
    "sabotage::bookmark",
    "sabotage::earlier_leases",
    "sabotage::fsync",
    "sabotage::gate",
    "sabotage::holders",
    "sabotage::lease",
    "sabotage::listed_sync",
    "sabotage::frames",
    "sabotage::older_image",
    "sabotage::parent_answers",
    "sabotage::move_drop",
    "sabotage::move_early",
    "sabotage::move_hold",
    "sabotage::move_requests",
    "sabotage::move_writer",
    "sabotage::name",
    "sabotage::old_voters",
    "sabotage::pool_pages",
    "sabotage::pool_schema",
    "sabotage::retry",
    "sabotage::snapshot",
    "sabotage::table_rights",
    "sabotage::term",
    "sabotage::transaction",
    "sabotage::wait",
];

const LOAD: Load = Load {
    writers: 16,
    sessions: 16,
    readers: 8,
    transactors: 0,
    rest: Duration::from_millis(20),
};
const RELAYED: Layout = Layout {
    voters: 3,
    replicas: 1,
    relays: true,
};

fn broken(name: &'static str) -> Point {
    Point::Set {
        name,
        actions: "return",
    }
}

async fn at_work(test: &str, layout: Layout) -> (Cell, Workload) {
    let cell = Cell::of(node_program(), layout).await;
    let workload = Workload::start(&cell, Seed::of(test), LOAD).await;
    (cell, workload)
}

/// Runs a lagging replica with the sabotage point `name` for some seconds. Returns the checkers' findings.
async fn of_late_replica(test: &str, name: &'static str) -> (Vec<Check>, Vec<Contradiction>) {
    let late = Point::Set {
        name: "replica::before_apply",
        // Longer than a session's pause between requests, even on a busy machine.
        actions: "sleep(1000)",
    };
    of_replica(test, &[late, broken(name)], 4.0).await
}

/// Runs a replica with these fail points until it has applied `times` batches. Returns the checkers' findings.
async fn of_replica(test: &str, set: &[Point], times: f64) -> (Vec<Check>, Vec<Contradiction>) {
    let (mut cell, mut workload) = at_work(test, Layout::default()).await;
    workload.progress(PROGRESS, PATIENCE).await;
    answers_itself(&cell.replicas[0]).await;
    let replica = &mut cell.replicas[0];
    for point in set {
        replica.set_point(point).await;
    }
    // Count batches, not writes: a fast disk commits hundreds of writes before the first is visible on the replica.
    let goal = batches(replica).await.expect("counted") + times;
    wait::until("the replica applies more", PATIENCE, async || {
        (batches(replica).await? >= goal).then_some(())
    })
    .await;
    let leader = cell.leader().await;
    workload.findings(&cell.voters[leader]).await
}

/// How often a replica has applied transactions.
async fn batches(replica: &Node) -> Option<f64> {
    let name = "tidemark_replica_applied_batches_total";
    replica.api().metric(name).await.ok()?
}

fn session(guarantee: &str) -> impl Fn(&Contradiction) -> bool + '_ {
    move |one| matches!(one, Contradiction::Session { guarantee: broken, .. } if broken.name() == guarantee)
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_is_late_and_sound_passes() {
    let (found, values) = of_late_replica("replica_that_is_late_and_sound_passes", "none").await;
    assert_eq!(found, []);
    assert_eq!(values, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_does_not_wait_is_found() {
    let test = "replica_that_does_not_wait_is_found";
    let (found, values) = of_late_replica(test, "sabotage::wait").await;
    assert!(found.contains(&Check::Behind), "{found:?}");
    assert!(found.contains(&Check::ReadYourWrites), "{found:?}");
    assert!(values.iter().any(session("read your writes")));
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_loses_bookmarks_is_found() {
    let test = "replica_that_loses_bookmarks_is_found";
    let (found, values) = of_late_replica(test, "sabotage::bookmark").await;
    assert!(found.contains(&Check::Behind), "{found:?}");
    assert!(found.contains(&Check::MonotonicReads), "{found:?}");
    assert!(values.iter().any(session("monotonic reads")));
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_loses_frames_it_has_checked_is_found() {
    let test = "replica_that_loses_frames_it_has_checked_is_found";
    // No added lag: a lagging replica soon forwards the reads of sessions that wrote, so only others would see its rows.
    let (found, values) = of_replica(test, &[broken("sabotage::frames")], 100.0).await;
    assert!(found.contains(&Check::Count), "{found:?}");
    assert!(!values.is_empty());
}

/// The replica's own checksum check detects the loss, and the copy is repaired.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_loses_a_transaction_finds_it_itself() {
    let test = "replica_that_loses_a_transaction_finds_it_itself";
    let (mut cell, mut workload) = at_work(test, Layout::default()).await;
    workload.progress(PROGRESS, PATIENCE).await;
    answers_itself(&cell.replicas[0]).await;
    cell.replicas[0]
        .set_point(&Point::Set {
            name: "sabotage::transaction",
            // Drop only one transaction. A later one might be the final one, whose loss no successor would reveal.
            actions: "1*return",
        })
        .await;
    workload.progress(3 * PROGRESS, PATIENCE).await;
    wait::until("the replica finds it", PATIENCE, async || {
        let log = cell.replicas[0].log();
        log.contains("a copy cannot be continued").then_some(())
    })
    .await;
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_answers_before_it_commits_is_found() {
    let test = "leader_that_answers_before_it_commits_is_found";
    let (mut cell, mut workload) = at_work(test, RELAYED).await;
    workload.progress(PROGRESS, PATIENCE).await;
    let leader = cell.leader().await;
    cell.voters[leader]
        .set_point(&broken("sabotage::gate"))
        .await;
    workload.fault(Some(leader));
    cell.links.isolate(leader);
    cell.successor(leader).await;
    cell.links.heal();
    let leader = settled(&cell).await;
    let (found, values) = workload.findings(&cell.voters[leader]).await;
    let missing = values
        .iter()
        .any(|one| matches!(one, Contradiction::Missing { .. }));
    assert!(found.contains(&Check::Lost), "{found:?}");
    assert!(missing, "{values:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_reads_without_its_lease_is_found() {
    let test = "leader_that_reads_without_its_lease_is_found";
    let (mut cell, mut workload) = at_work(test, RELAYED).await;
    workload.progress(PROGRESS, PATIENCE).await;
    let mut leader = cell.leader().await;
    // Repeat, because the clients may happen not to read from the partitioned leader.
    for _ in 0..3 {
        cell.voters[leader]
            .set_point(&broken("sabotage::lease"))
            .await;
        workload.fault(Some(leader));
        cell.links.isolate(leader);
        cell.successor(leader).await;
        workload.progress(PROGRESS, PATIENCE).await;
        workload.reads(3 * PROGRESS, PATIENCE).await;
        cell.links.heal();
        leader = settled(&cell).await;
    }
    let (found, values) = workload.findings(&cell.voters[leader]).await;
    let stale = values
        .iter()
        .any(|one| matches!(one, Contradiction::Stale { .. }));
    assert!(found.contains(&Check::Stale), "{found:?}");
    assert!(stale, "{values:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_that_forget_requests_are_found() {
    let test = "voters_that_forget_requests_are_found";
    let (mut cell, mut workload) = at_work(test, Layout::default()).await;
    workload.progress(PROGRESS, PATIENCE).await;
    for voter in &mut cell.voters {
        voter.set_point(&broken("sabotage::retry")).await;
    }
    // Lose the responses of committed writes. Repeat, because some clients give up instead of retrying.
    for _ in 0..4 {
        let leader = settled(&cell).await;
        workload.fault(Some(leader));
        let voter = &mut cell.voters[leader];
        let name = "primary::before_answer";
        voter.set_point(&Point::Crash { name, nth: 20 }).await;
        voter.dies_at(name, PATIENCE).await;
        workload.progress(PROGRESS, PATIENCE).await;
        let voter = &mut cell.voters[leader];
        voter.start();
        voter.ready_within(PATIENCE).await;
        voter.set_point(&broken("sabotage::retry")).await;
    }
    let leader = settled(&cell).await;
    let (found, values) = workload.findings(&cell.voters[leader]).await;
    let repeated = values
        .iter()
        .any(|one| matches!(one, Contradiction::Repeated { .. }));
    assert!(found.contains(&Check::Twice), "{found:?}");
    assert!(repeated, "{values:?}");
}

/// A power loss discards everything written since the last sync.
#[tokio::test(flavor = "multi_thread")]
async fn voters_that_forget_to_make_durable_are_found() {
    let test = "voters_that_forget_to_make_durable_are_found";
    let voters = Layout {
        replicas: 0,
        ..Layout::default()
    };
    let (mut cell, mut workload) = at_work(test, voters).await;
    workload.progress(PROGRESS, PATIENCE).await;
    for voter in &mut cell.voters {
        voter.set_point(&broken("sabotage::fsync")).await;
        voter.save_disk();
    }
    workload.progress(5 * PROGRESS, PATIENCE).await;
    workload.fault(None);
    cell.nodes_mut().for_each(Node::kill);
    for voter in &mut cell.voters {
        voter.roll_back_disk();
        voter.start();
    }
    let leader = settled(&cell).await;
    let (found, values) = workload.findings(&cell.voters[leader]).await;
    let missing = values
        .iter()
        .any(|one| matches!(one, Contradiction::Missing { .. }));
    assert!(found.contains(&Check::Lost), "{found:?}");
    assert!(missing, "{values:?}");
}

/// Waits until a replica serves reads locally. Before that it forwards everything, so a bug in it cannot show.
async fn answers_itself(replica: &Node) {
    wait::soon("the replica answers by itself", async || {
        let count = "SELECT count(*) FROM entries";
        let query = replica.api().query("history", count);
        let reply = query.bookmark("first-unconstrained").send().await.ok()?;
        let own = reply.status == 200 && reply.meta()["served_by_primary"] == false;
        own.then_some(())
    })
    .await;
}

/// Waits until a leader serves requests, and returns its index.
async fn settled(cell: &Cell) -> usize {
    wait::soon("a voter leads and answers", async || {
        let leader = cell.leader().await;
        let count = "SELECT count(*) FROM entries";
        let query = cell.voters[leader].api().query("history", count);
        let reply = query.bookmark("first-primary").send().await.ok()?;
        (reply.status == 200).then_some(leader)
    })
    .await
}
