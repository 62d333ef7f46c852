//! Power loss under real processes. Synced data survives; each unsynced write may be complete, torn or lost.
//!
//! A voter syncs its log before it acknowledges an entry, and little else: it identifies its databases' states by their checksums. A
//! replica serves data without syncing it, and can fetch all of it again.

use std::time::Duration;

use tidemark_tests::{Layout, Load, Lost, Node, PoweredCell, Seed, Workload, wait};

use super::segments::{is_reused, with_small_segments, write_until};
use super::{PATIENCE, PROGRESS, rounds};
use crate::node_program;

const LAYOUT: Layout = Layout {
    voters: 3,
    replicas: 1,
    relays: false,
};
/// A light load, because each emulated file system has only one thread and shares the CPU with the nodes.
const LOAD: Load = Load {
    writers: 16,
    sessions: 4,
    readers: 4,
    transactors: 0,
    rest: Duration::from_millis(20),
};

#[tokio::test(flavor = "multi_thread")]
async fn nodes_whose_power_fails_lose_nothing_that_was_acknowledged() {
    if !PoweredCell::available() {
        return;
    }
    let seed = Seed::of("nodes_whose_power_fails_lose_nothing_that_was_acknowledged");
    let mut random = seed.stream(0);
    let mut powered = PoweredCell::start(node_program(), LAYOUT).await;
    // A majority has keys, so that encrypted files alone may have an acknowledged write.
    for voter in &mut powered.cell.voters[1..] {
        voter.restart_with_key().await;
    }
    let mut workload = Workload::start(&powered.cell, seed, LOAD).await;
    let mut lost = Lost::default();
    for round in 0..rounds(4) {
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        if round % 2 == 0 {
            workload.fault(None);
            for of_one in powered.fail_all(&mut random) {
                lost.add(of_one);
            }
            powered.cell.nodes_mut().for_each(Node::start);
            for node in powered.cell.nodes_mut() {
                node.ready().await;
            }
        } else {
            let leader = powered.cell.leader().await;
            let at = random.usize(..LAYOUT.voters);
            workload.fault((at == leader).then_some(leader));
            lost.add(powered.fail(at, &mut random));
            workload.progress(random.usize(..PROGRESS), PATIENCE).await;
            powered.cell.voters[at].start();
            powered.cell.voters[at].ready().await;
        }
    }
    workload.progress(PROGRESS, PATIENCE).await;
    eprintln!("lost: {lost:?}");
    assert!(lost.changes > 0, "nothing was lost that was not synced");
    workload.check(&powered.cell, PATIENCE).await;
    powered.cell.stop().await;
}

/// A new voter writes many small databases before it syncs any.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_power_fails_while_it_joins_gets_all_databases_whole() {
    const DATABASES: usize = 110;
    if !PoweredCell::available() {
        return;
    }
    let seed = Seed::of("a_voter_whose_power_fails_while_it_joins_gets_all_databases_whole");
    let mut random = seed.stream(0);
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let mut powered = PoweredCell::start(node_program(), layout).await;
    let (api, client) = (powered.cell.voters[0].api(), powered.cell.client(0));
    let fill = |node: &Node, number: usize| {
        let sql = "CREATE TABLE t(n); INSERT INTO t VALUES (1)";
        let id = format!("11111111-2222-4333-8444-{number:012}");
        let query = node.api().query(&format!("tenant-{number}"), sql);
        query.header("tidemark-request-id", &id).ok()
    };
    for number in 0..=DATABASES {
        api.create(&format!("tenant-{number}")).await;
        fill(&powered.cell.voters[0], number).await;
    }
    // An erasure purges the log, so the new voter needs a snapshot.
    let last = format!("tenant-{DATABASES}");
    client.erase_database(&last, None).await.expect("erase");
    let purged = async || {
        api.metric("tidemark_log_purged_index")
            .await
            .expect("metrics")
    };
    let is_purged = async || purged().await.filter(|it| *it > 2.0 * DATABASES as f64);
    wait::until("the log is purged", PATIENCE, is_purged).await;

    powered.join();
    let folder = powered.cell.voters[1].data().join("databases");
    let count = |is_incoming: bool| {
        let all = std::fs::read_dir(&folder).into_iter().flatten().flatten();
        let all = all.filter(|it| it.path().extension().is_some() == is_incoming);
        all.count()
    };
    // The power fails while the copies arrive, when the first has its name, and when all have.
    for (is_incoming, least) in [
        (true, random.usize(1..DATABASES / 2)),
        (false, 2),
        (false, DATABASES),
    ] {
        let has_come = async || (count(is_incoming) >= least).then_some(());
        wait::until("the copies arrive", PATIENCE, has_come).await;
        let lost = powered.fail(1, &mut random);
        eprintln!("lost: {lost:?}");
        powered.cell.voters[1].start();
    }
    powered.cell.all_vote(PATIENCE).await;
    powered.cell.verified(PATIENCE).await;
    let joined = &powered.cell.voters[1];
    let damaged = joined
        .api()
        .metric("tidemark_primary_damaged_databases_total")
        .await;
    assert_eq!((damaged.expect("metrics"), count(true)), (Some(0.0), 0));

    // The new voter also knows which requests have taken effect.
    assert!(powered.cell.remove(0).await.status.success());
    powered.cell.mark_removed(0);
    for number in 0..DATABASES {
        let retry = fill(&powered.cell.voters[1], number).await;
        assert_eq!(retry.header("tidemark-repeated"), Some("true"));
    }
    powered.cell.stop().await;
}

/// No other voter has the lost entries, and a reused segment has stale records where the new ones were not written.
#[tokio::test(flavor = "multi_thread")]
async fn a_lone_voter_whose_power_fails_in_a_reused_segment_loses_nothing() {
    if !PoweredCell::available() {
        return;
    }
    let seed = Seed::of("a_lone_voter_whose_power_fails_in_a_reused_segment_loses_nothing");
    let mut random = seed.stream(0);
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let mut powered = PoweredCell::start(node_program(), layout).await;
    with_small_segments(&mut powered.cell.voters[0]).await;
    let mut workload = Workload::start(&powered.cell, seed, LOAD).await;
    for _ in 0..rounds(2) {
        write_until(&mut workload, || is_reused(&powered.cell.voters[0])).await;
        workload.fault(Some(0));
        powered.fail(0, &mut random);
        powered.cell.voters[0].start();
        powered.cell.voters[0].ready().await;
    }
    workload.progress(PROGRESS, PATIENCE).await;
    workload.check(&powered.cell, PATIENCE).await;
    powered.cell.stop().await;
}
