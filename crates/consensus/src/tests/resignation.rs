//! A leader that has resigned never serves its term again, and the cell finds a leader afterwards.

use tidemark_host::TempDir;
use tidemark_protocol::Term;

use super::harness::*;
use super::network::*;
use crate::*;

async fn check_ended(voter: &Consensus, term: Term) {
    let leadership = voter.leadership();
    wait_until(|| leadership.borrow().leader.is_none().then_some(())).await;
    assert!(!leadership.borrow().leading);
    let refused = Proposed::Refused(Refusal::NotLeader { leader: None });
    assert_eq!(propose(voter, term, command(9)).await, refused);
    assert!(voter.confirm_by_lease(DEADLINE).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_resigns_gives_up_its_lease_though_a_majority_answers() {
    let root = TempDir::new().unwrap();
    let (network, _) = cell_with(3, root.path(), without_timeouts).await;
    commit(&network, 1).await;
    let (_, leader, term) = network.leader().await;
    leader.resign(Term(term.0 - 1), "a test").await;
    leader.confirm_by_lease(DEADLINE).await.unwrap();

    leader.resign(term, "a test").await;
    check_ended(&leader, term).await;
    assert!(!leader.inner.raft.runtime_config().is_elect_enabled());
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_resigns_and_its_term_does_not_resume() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of_three(root.path()).await;
    let (_, leader, term) = network.leader().await;
    recorders.keys().for_each(|node| network.cut_off(*node));
    check_ended(&leader, term).await;
    network.heal();
    assert!(network.leader().await.2 > term);
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_resigned_stands_again_if_no_other_voter_is_elected() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of_three(root.path()).await;
    let (node, leader, term) = network.leader().await;
    for other in recorders.keys().filter(|other| **other != node) {
        let other = network.voter(*other);
        other.inner.raft.runtime_config().elect(false);
    }
    leader.resign(term, "a test").await;
    wait_until(|| (leader.led_term() > Some(term)).then_some(())).await;
    stop(&network).await;
}
