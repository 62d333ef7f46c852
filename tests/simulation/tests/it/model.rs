//! About a minute of processor time for the workload in which every operation meets every fault.

use crate::program::sim;

#[track_caller]
fn check(args: &str) {
    let (succeeded, text) = sim(&Vec::from_iter(args.split(' ')));
    assert!(succeeded, "{text}");
}

#[test]
fn every_answer_of_one_cell_is_the_judges() {
    check("--model --backups --seed 1 --minutes 2");
}

#[test]
fn every_answer_of_several_cells_is_the_judges() {
    check("--model --cells --seed 8 --minutes 1 --work 25");
}
