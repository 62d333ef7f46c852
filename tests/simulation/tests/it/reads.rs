//! A replica that holds a lease and is cut off misses no acknowledged write.

use crate::program::sim;

/// The seed has three voters and two replicas.
#[test]
fn holder_that_is_cut_off_with_its_leader_misses_no_write() {
    let (succeeded, text) = sim(&["--once", "--seed", "1009", "--cut-holder", "election"]);
    assert!(succeeded, "{text}");
}
