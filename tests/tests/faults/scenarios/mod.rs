//! Cells under faults. Whatever happens to the voters, every answer that a client got must hold.
//!
//! Each scenario runs a [`Workload`] through its faults, and then checks the history. It also demands progress: unless a fault
//! leaves no majority, writes must be acknowledged again while it lasts.
//!
//! `TIDEMARK_ROUNDS` sets how often each fault is repeated.

use std::time::Duration;

use tidemark_tests::{Cell, Fault, Layout, Load, Seed, Workload, rounds};

use crate::node_program;

mod clocks;
mod cut;
mod damage;
mod five;
mod flips;
mod kill;
mod large;
mod majority;
mod members;
mod move_points;
mod name_points;
mod pause;
mod points;
mod power;
mod reads;
mod region;
mod restarts;
mod sabotage;
mod segments;
mod storm;
mod suspended_machine;
mod transactions;

/// The timeout for each wait, under load on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// The number of acknowledged writes that counts as progress.
const PROGRESS: usize = 100;

/// Starts a cell with a running workload. Also returns the scenario's random generator.
async fn at_work(test: &str, layout: Layout) -> (Cell, Workload, fastrand::Rng) {
    with_load(test, layout, Load::default()).await
}

async fn with_load(test: &str, layout: Layout, load: Load) -> (Cell, Workload, fastrand::Rng) {
    let seed = Seed::of(test);
    let cell = Cell::of(node_program(), layout).await;
    let workload = Workload::start(&cell, seed, load).await;
    (cell, workload, seed.stream(0))
}

/// Repeatedly applies `fault` to the current leader at a random time, and checks that writes continue during and after it. `progress`
/// is the most writes to wait for before and after each fault.
async fn hit_leaders(
    cell: &mut Cell,
    workload: &mut Workload,
    random: &mut fastrand::Rng,
    (fault, rounds, progress): (Fault, usize, usize),
) {
    for _ in 0..rounds {
        workload
            .progress(random.usize(1..=progress), PATIENCE)
            .await;
        let leader = cell.leader().await;
        workload.fault(Some(leader));
        fault.inject(cell, leader);
        // Wait for a new leader and more writes, so that the old leader is stale when it returns.
        cell.successor(leader).await;
        workload
            .progress(random.usize(1..=progress), PATIENCE)
            .await;
        fault.undo(cell, leader).await;
        workload.progress(progress, PATIENCE).await;
    }
}
