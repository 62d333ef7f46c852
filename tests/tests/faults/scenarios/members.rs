//! Replaces voters while leaders are killed at any step, including the leader that runs the replacement. Replicas must find the cell
//! afterwards.

use tidemark_tests::Layout;

use super::{PATIENCE, PROGRESS, at_work, rounds};

/// Times that a leader is killed, at most, while one voter is replaced.
const KILLS_MAX: usize = 2;
/// The most writes between two kills.
const WRITES_MAX: usize = 60;

#[tokio::test(flavor = "multi_thread")]
async fn voters_are_replaced_while_leaders_die() {
    let test = "voters_are_replaced_while_leaders_die";
    let (mut cell, mut workload, mut random) = at_work(test, Layout::default()).await;
    for _ in 0..rounds(2) {
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        let leader = cell.leader().await;
        let members: Vec<_> = cell.members().collect();
        let victim = *random.choice(&members).expect("a cell has members");
        let other = members.iter().find(|at| **at != victim);
        let other = *other.expect("a cell of three has another");
        workload.fault((victim == leader).then_some(leader));
        cell.voters[victim].kill();
        cell.join(other, Some(victim));
        for _ in 0..random.usize(1..=KILLS_MAX) {
            workload
                .progress(random.usize(0..=WRITES_MAX), PATIENCE)
                .await;
            let leader = cell.leader().await;
            workload.fault(Some(leader));
            cell.voters[leader].kill_and_restart().await;
        }
        cell.mark_removed(victim);
        cell.all_vote(PATIENCE).await;
        workload.progress(PROGRESS, PATIENCE).await;
    }
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// The replica receives membership updates: none of its configured voters is left when the leader dies.
#[tokio::test(flavor = "multi_thread")]
async fn replica_finds_a_cell_whose_voters_were_all_replaced() {
    let test = "replica_finds_a_cell_whose_voters_were_all_replaced";
    let (mut cell, mut workload, _) = at_work(test, Layout::default()).await;
    let first: Vec<_> = cell.members().collect();
    for victim in first {
        workload.progress(1, PATIENCE).await;
        workload.fault((victim == cell.leader().await).then_some(victim));
        cell.voters[victim].kill();
        // Join through the next original voter, and finally through a replacement.
        cell.join(victim + 1, Some(victim));
        cell.mark_removed(victim);
        cell.all_vote(PATIENCE).await;
    }
    workload.progress(1, PATIENCE).await;
    let leader = cell.leader().await;
    workload.fault(Some(leader));
    cell.voters[leader].kill_and_restart().await;
    workload.progress(PROGRESS, PATIENCE).await;
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}
