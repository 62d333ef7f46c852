//! While the links of one voter are half broken, the other nodes serve, and that voter serves or says that it is stuck.

use crate::program::sim;

/// The seed has three voters and two replicas.
#[track_caller]
fn check(fault: &str, victim: &str) {
    let args = format!("--once --seed 1009 --link-fault {fault} --victim {victim}");
    let (succeeded, text) = sim(&Vec::from_iter(args.split(' ')));
    assert!(succeeded, "{text}");
}

#[test]
fn cell_serves_when_only_small_messages_pass_at_the_leader() {
    check("small-messages", "leader");
}

#[test]
fn cell_serves_when_only_small_messages_pass_at_a_follower() {
    check("small-messages", "follower");
}

#[test]
fn cell_serves_when_no_node_can_connect_to_the_leader() {
    check("outbound-only", "leader");
}

#[test]
fn cell_serves_when_no_node_can_connect_to_a_follower() {
    check("outbound-only", "follower");
}

#[test]
fn cell_serves_when_the_leader_can_connect_to_no_node() {
    check("inbound-only", "leader");
}

#[test]
fn cell_serves_when_a_follower_can_connect_to_no_node() {
    check("inbound-only", "follower");
}

#[test]
fn cell_serves_when_the_leader_silently_loses_its_connections() {
    check("lost-connections", "leader");
}

#[test]
fn cell_serves_when_a_follower_silently_loses_its_connections() {
    check("lost-connections", "follower");
}

#[test]
fn cell_serves_when_the_leader_reaches_only_replicas() {
    check("partial-cut", "leader");
}

#[test]
fn cell_serves_when_a_follower_reaches_only_replicas() {
    check("partial-cut", "follower");
}
