//! While the links of one voter are half broken, the other nodes serve. The suite `simulation` has the other faults of links.

use crate::program::check_link_fault;

#[test]
fn cell_serves_when_only_small_messages_pass_at_the_leader() {
    check_link_fault("small-messages", "leader");
}

#[test]
fn cell_serves_when_the_leader_reaches_only_replicas() {
    check_link_fault("partial-cut", "leader");
}
