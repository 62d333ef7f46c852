//! A cell across three regions loses one of them, with its disk.

use std::time::{Duration, Instant};

use tidemark_tests::{Layout, wait};

use super::{PATIENCE, PROGRESS, at_work};

/// A cell whose heartbeats do not arrive elects twice in this time.
const CALM: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn silent_loss_of_the_leaders_region_loses_no_write_and_the_rest_calms_down() {
    let test = "silent_loss_of_the_leaders_region_loses_no_write_and_the_rest_calms_down";
    let layout = Layout {
        voters: 3,
        replicas: 0,
        relays: true,
    };
    let (mut cell, mut workload, _) = at_work(test, layout).await;
    let lost = cell.leader().await;
    let (near, far) = ((lost + 1) % 3, (lost + 2) % 3);
    cell.links.set_round_trip(lost, near, 24);
    cell.links.set_round_trip(lost, far, 71);
    cell.links.set_round_trip(near, far, 80);
    workload.progress(PROGRESS / 4, PATIENCE).await;

    workload.fault(Some(lost));
    cell.links.isolate(lost);
    cell.mark_removed(lost);
    cell.voters[lost].lose_disk();
    cell.successor(lost).await;
    workload.progress(PROGRESS / 4, PATIENCE).await;
    workload.check(&cell, PATIENCE).await;

    // A busy machine may cause an election. That only makes this wait longer.
    let api = cell.voters[near].api();
    let mut since = (None, Instant::now());
    wait::until("the idle cell keeps its leader", PATIENCE, async || {
        let seen = api.status().await.ok()?.cell?;
        let led = seen.leader.map(|_| seen.term);
        if led.is_none() || led != since.0 {
            since = (led, Instant::now());
        }
        (since.1.elapsed() >= CALM).then_some(())
    })
    .await;
    cell.stop().await;
}
