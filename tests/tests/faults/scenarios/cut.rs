//! One-way partitions of one voter of three. A partitioned follower must not disrupt the others, and a partitioned leader must not
//! block them.
//!
//! With either direction cut, TCP cannot open new connections. Existing ones carry data the other way until a timeout.

use tidemark_tests::{Layout, Links, wait};

use super::{PATIENCE, PROGRESS, at_work, rounds};

const RELAYED: Layout = Layout {
    voters: 3,
    replicas: 1,
    relays: true,
};

/// Cuts a voter off by `cut`, again and again, and demands progress each time.
async fn check(test: &str, leads: bool, cut: fn(&Links, usize)) {
    let (mut cell, mut workload, mut random) = at_work(test, RELAYED).await;
    for _ in 0..rounds(2) {
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        let leader = cell.leader().await;
        let at = if leads {
            leader
        } else {
            (leader + random.usize(1..3)) % 3
        };
        workload.fault(leads.then_some(leader));
        cut(&cell.links, at);
        if leads {
            cell.successor(leader).await;
        }
        workload.progress(PROGRESS, PATIENCE).await;
        let alone = cell.voters[at].api();
        wait::until("the one that is cut off notices", PATIENCE, async || {
            let ready = alone.get("/ready").await;
            ready.is_ok_and(|reply| reply.status == 503).then_some(())
        })
        .await;
        cell.links.heal();
        workload.progress(PROGRESS, PATIENCE).await;
    }
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_hears_nobody_holds_up_nobody() {
    let test = "follower_that_hears_nobody_holds_up_nobody";
    check(test, false, Links::block_inbound).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_nobody_hears_holds_up_nobody() {
    let test = "follower_that_nobody_hears_holds_up_nobody";
    check(test, false, Links::mute).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_hears_nobody_is_succeeded() {
    let test = "leader_that_hears_nobody_is_succeeded";
    check(test, true, Links::block_inbound).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_nobody_hears_is_succeeded() {
    let test = "leader_that_nobody_hears_is_succeeded";
    check(test, true, Links::mute).await;
}
