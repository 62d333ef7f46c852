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
mod region;
mod restarts;
mod sabotage;
mod segments;
mod storm;
mod transactions;

/// Time for anything that must come about under load on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Writes that show that a cell is at work.
const PROGRESS: usize = 100;

/// A cell at work, and where the scenario's choices come from.
async fn at_work(test: &str, layout: Layout) -> (Cell, Workload, fastrand::Rng) {
    at_such_work(test, layout, Load::default()).await
}

async fn at_such_work(test: &str, layout: Layout, load: Load) -> (Cell, Workload, fastrand::Rng) {
    let seed = Seed::of(test);
    let cell = Cell::of(node_program(), layout).await;
    let workload = Workload::start(&cell, seed, load).await;
    (cell, workload, seed.stream(0))
}

/// Hits whoever leads, round after round, at any time of the work: writes go on without it and with it.
/// `progress`: most writes before and after each fault.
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
        // One that comes back must find that others have acted meanwhile.
        cell.successor(leader).await;
        workload
            .progress(random.usize(1..=progress), PATIENCE)
            .await;
        fault.undo(cell, leader).await;
        workload.progress(progress, PATIENCE).await;
    }
}
