//! kill -9 of the leader.

use tidemark_tests::{Fault, Layout};

use super::{PATIENCE, PROGRESS, at_work, hit_leaders, rounds};

#[tokio::test(flavor = "multi_thread")]
async fn leaders_killed_under_64_writers_lose_nothing() {
    let test = "leaders_killed_under_64_writers_lose_nothing";
    let (mut cell, mut workload, mut random) = at_work(test, Layout::default()).await;
    let kills = (Fault::Kill, rounds(4), PROGRESS);
    hit_leaders(&mut cell, &mut workload, &mut random, kills).await;
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}
