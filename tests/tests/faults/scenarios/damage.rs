//! Links that corrupt bytes in both directions and anywhere: HTTP headers and bodies, WebSocket frames and payloads. No corrupt
//! message is accepted, and the cluster keeps working.

use std::num::NonZeroU64;

use tidemark_tests::{Layout, Node, wait};

use super::{PATIENCE, PROGRESS, at_work, rounds};

const RELAYED: Layout = Layout {
    voters: 3,
    replicas: 1,
    relays: true,
};
/// At least this many bytes are corrupted before the links are repaired.
const DAMAGED_MIN: u64 = 40;
/// A mean distance between corrupt bytes at which a cell still makes progress. It must exceed the message size, or a message with the
/// whole backlog never gets through.
const WORKABLE_BYTES: u64 = 20_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_is_damaged_between_voters_is_taken_for_what_was_sent() {
    let test = "nothing_that_is_damaged_between_voters_is_taken_for_what_was_sent";
    let (mut cell, mut workload, mut random) = at_work(test, RELAYED).await;
    for _ in 0..rounds(2) {
        for mean in [1_000, 10_000, WORKABLE_BYTES] {
            let every = random.u64(mean / 2..mean * 2);
            workload
                .progress(random.usize(1..=PROGRESS), PATIENCE)
                .await;
            workload.fault(None);
            let before = cell.links.damaged();
            cell.links.damage(NonZeroU64::new(every));
            if mean == WORKABLE_BYTES {
                workload.progress(PROGRESS, PATIENCE).await;
            } else {
                let what = format!("bytes are damaged, one in {every}");
                wait::until(&what, PATIENCE, async || {
                    (cell.links.damaged() >= before + DAMAGED_MIN).then_some(())
                })
                .await;
            }
            cell.links.damage(None);
            workload.progress(PROGRESS, PATIENCE).await;
        }
    }
    let damaged = cell.links.damaged();
    let refused = refusals(cell.nodes());
    eprintln!("{damaged} bytes damaged, {refused} messages refused by their CRC");
    assert!(refused > 0, "no message was refused by its CRC");
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// Covers the replication stream, and the forwarded requests and their responses.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_is_damaged_between_a_replica_and_its_primary_is_taken_for_what_was_sent() {
    let test =
        "nothing_that_is_damaged_between_a_replica_and_its_primary_is_taken_for_what_was_sent";
    let layout = Layout {
        voters: 1,
        replicas: 2,
        relays: true,
    };
    let (mut cell, mut workload, mut random) = at_work(test, layout).await;
    for _ in 0..rounds(3) {
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        workload.fault(None);
        let every = random.u64(2_000..50_000);
        let before = cell.links.damaged();
        cell.links.damage(NonZeroU64::new(every));
        // Writes still make progress, because the primary itself is unaffected.
        workload.progress(PROGRESS, PATIENCE).await;
        let what = format!("bytes are damaged, one in {every}");
        wait::until(&what, PATIENCE, async || {
            (cell.links.damaged() >= before + DAMAGED_MIN).then_some(())
        })
        .await;
        cell.links.damage(None);
        workload.progress(PROGRESS, PATIENCE).await;
    }
    let damaged = cell.links.damaged();
    let refused = refusals(cell.nodes());
    eprintln!("{damaged} bytes damaged, {refused} messages, requests and answers refused");
    assert!(refused > 0, "nothing was refused by its CRC");
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// Counts the log lines in which nodes report a corrupt message.
fn refusals<'n>(nodes: impl Iterator<Item = &'n Node>) -> usize {
    let words = ["has CRC", "is not what"];
    let of_node = |node: &Node| {
        let log = node.log();
        let found = log
            .lines()
            .filter(|line| words.iter().any(|words| line.contains(words)));
        found.count()
    };
    nodes.map(of_node).sum()
}
