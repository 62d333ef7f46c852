//! Short simulations. The test `simulation` has the longer ones.

mod half_broken;
mod model;
mod program;
mod reads;

#[test]
fn cluster_keeps_its_promises_in_a_short_run_under_faults() {
    let (succeeded, text) = program::sim(&["--once", "--seed", "3", "--work", "15"]);
    assert!(succeeded, "{text}");
}
