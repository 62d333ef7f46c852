//! While the links of one voter are half broken, the other nodes serve, and that voter serves or says that it is stuck.

use crate::program::check_link_fault;

#[test]
fn cell_serves_when_only_small_messages_pass_at_a_follower() {
    check_link_fault("small-messages", "follower");
}

#[test]
fn cell_serves_when_no_node_can_connect_to_the_leader() {
    check_link_fault("outbound-only", "leader");
}

#[test]
fn cell_serves_when_no_node_can_connect_to_a_follower() {
    check_link_fault("outbound-only", "follower");
}

#[test]
fn cell_serves_when_the_leader_can_connect_to_no_node() {
    check_link_fault("inbound-only", "leader");
}

#[test]
fn cell_serves_when_a_follower_can_connect_to_no_node() {
    check_link_fault("inbound-only", "follower");
}

#[test]
fn cell_serves_when_the_leader_silently_loses_its_connections() {
    check_link_fault("lost-connections", "leader");
}

#[test]
fn cell_serves_when_a_follower_silently_loses_its_connections() {
    check_link_fault("lost-connections", "follower");
}

#[test]
fn cell_serves_when_a_follower_reaches_only_replicas() {
    check_link_fault("partial-cut", "follower");
}
