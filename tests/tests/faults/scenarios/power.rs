//! Power loss under real processes. Synced data survives; each unsynced write may be complete, torn or lost.
//!
//! A voter syncs its log before it acknowledges an entry, and little else: it identifies its databases' states by their checksums. A
//! replica serves data without syncing it, and can fetch all of it again.

use std::time::Duration;

use tidemark_tests::{Layout, Load, Lost, Node, PoweredCell, Seed, Workload};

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
