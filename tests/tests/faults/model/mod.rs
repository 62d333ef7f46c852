//! The generated workload of `tidemark-model`, on real processes.
//!
//! | variable | effect |
//! |---|---|
//! | `TIDEMARK_ROUNDS` | The number of runs. Each has the seed after that of the last one. |
//! | `TIDEMARK_OLD_PROGRAM` | All nodes begin on this program, and are upgraded in the first half of the run. |
//! | `TIDEMARK_ONLY` | The operations and faults to which the runs are limited, separated by commas. |
//! | `TIDEMARK_BREAK` | The sabotage points to set in all nodes, separated by commas. The test should then fail. |

mod backups;
mod cluster;
mod faults;
mod processes;
mod replacements;
mod setup;
mod shape;
mod upgrade;

use std::time::Duration;

use tidemark_model::Report;
use tidemark_tests::{ROUNDS, Seed, rounds};

use self::cluster::RealCluster;
use self::processes::Processes;
use self::shape::Shape;

/// How long the faults of a run last. A run with an upgrade takes twice as long.
const WORK: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_meets_every_fault() {
    let first = Seed::of("every_operation_meets_every_fault").number();
    let mut sum = Report::default();
    for round in 0..rounds(2) {
        sum.add(&run(Seed::given(first.wrapping_add(round as u64))).await);
    }
    eprintln!("{sum}{} faults", sum.faults.values().sum::<u64>());
}

/// Runs the workload on a new cluster. After a violation it panics, and keeps the nodes' files.
async fn run(seed: Seed) -> Report {
    let (shape, number) = (Shape::of(seed), seed.number());
    eprintln!("seed {number}: {shape:?}");
    let mut processes = Processes::start(&shape, seed).await;
    let files = processes.cells.keep_files(true).to_owned();
    let work = WORK * if processes.upgrade.is_over() { 1 } else { 2 };
    let cluster = RealCluster::new(processes, &shape);
    let only = std::env::var("TIDEMARK_ONLY").unwrap_or_default();
    let only = Vec::from_iter(only.split_terminator(',').map(str::to_owned));
    let (report, verdict) = tokio::select! {
        outcome = tidemark_model::run(&cluster, number, work, &only) => outcome,
        failure = cluster.supervise() => (Report::default(), Err(failure)),
    };
    let mut processes = cluster.into_processes();
    // A panic is the likely cause of any other violation.
    if let Err(violation) = processes.check_logs().and(verdict) {
        panic!(
            "{violation}\nThe nodes' files are in {}. To repeat the run, set TIDEMARK_SEED={number} {ROUNDS}=1.",
            files.display()
        );
    }
    assert!(processes.upgrade.is_over(), "a node was never upgraded");
    processes.cells.keep_files(false);
    report
}
