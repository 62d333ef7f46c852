//! A voter that has answered a leader votes for no other candidate during the lease, and the leader reads only while that holds.

use std::time::Duration;

use futures_util::FutureExt;
use tidemark_host::TempDir;
use tidemark_protocol::{NodeId, Term};

use super::harness::*;
use super::network::*;
use crate::Consensus;
use crate::rpc::message::{Candidacy, Request, Response};
use crate::types::{CellVote, CommittedLeaderId, LogId};

/// Whether the voter votes for node 3, whose log lacks nothing, in this term.
async fn grants(voter: &Consensus, term: u64, is_transfer: bool) -> bool {
    let request = Request::Vote(Candidacy {
        vote: CellVote::new(term, 3),
        last_log_id: Some(LogId::new(CommittedLeaderId::new(term - 1), 1000)),
        is_transfer,
    });
    let answer = voter.handle_message(&request.encode().unwrap()).await;
    let Response::Vote(vote) = Response::decode(&answer.unwrap()).unwrap() else {
        panic!("it answered another question");
    };
    vote.vote_granted
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_transfer_from_the_leader_that_holds_the_lease_overrides_it() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    commit(&network, 1).await;
    wait_until(|| (recorders[&NodeId(2)].seqs() == [1]).then_some(())).await;
    let (_, leader, term) = network.leader().await;
    network.cut_off(NodeId(2));
    for voter in [network.voter(NodeId(2)), leader] {
        assert!(!grants(&voter, term.0 + 1, false).await);
        assert!(!grants(&voter, term.0, true).await);
        assert!(!grants(&voter, term.0 + 2, true).await);
        assert!(grants(&voter, term.0 + 1, true).await);
    }
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_holds_over_a_restart_of_the_follower() {
    let (root, node) = (TempDir::new().unwrap(), NodeId(2));
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    commit(&network, 1).await;
    wait_until(|| (recorders[&node].seqs() == [1]).then_some(())).await;
    let (.., term) = network.leader().await;
    network.cut_off(node);
    network.voter(node).stop().await;

    start_voter(&network, without_timeouts(voter_config(root.path(), node))).await;
    assert!(!grants(&network.voter(node), term.0 + 1, false).await);
    stop(&network).await;
}

/// Waits until the leader has published its lease.
async fn leased(network: &TestNetwork) -> (NodeId, Consensus, Term) {
    let (node, leader, term) = network.leader().await;
    assert_eq!(wait_until(|| leader.leased_term()).await, term);
    (node, leader, term)
}

/// Checks that `event` ends a lease that would last for hours. The leader is cut off, so it learns of no successor.
async fn check_withdrawn_by(event: impl AsyncFnOnce(&Consensus, Term)) {
    let root = TempDir::new().unwrap();
    let (network, _) = cell_with(3, root.path(), without_timeouts).await;
    let (node, leader, term) = leased(&network).await;
    network.cut_off(node);
    let at_once = leader.confirm_by_lease(DEADLINE).now_or_never();
    assert_eq!(at_once, Some(Ok(())));
    assert_eq!(network.voter(NodeId(2)).leased_term(), None);

    event(&leader, term).await;
    assert_eq!(leader.leased_term(), None);
    assert!(leader.confirm_by_lease(DEADLINE).await.is_err());
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resignation_withdraws_the_lease() {
    check_withdrawn_by(async |leader, term| leader.resign(term, "a test").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_granted_vote_withdraws_the_lease() {
    check_withdrawn_by(async |leader, term| assert!(grants(leader, term.0 + 1, true).await)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_withdraws_the_lease() {
    check_withdrawn_by(async |leader, _| leader.stop().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_withdraws_the_lease_even_if_openraft_begins_it() {
    check_withdrawn_by(async |leader, _| {
        leader
            .inner
            .raft
            .trigger()
            .transfer_leader(2)
            .await
            .unwrap();
        wait_until(|| leader.leased_term().is_none().then_some(())).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_ends_when_no_majority_has_answered_for_its_length() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of_three(root.path()).await;
    let voters = || recorders.keys().map(|node| network.voter(*node));
    let leader = wait_until(|| voters().find(|it| it.leased_term().is_some())).await;
    network.cut_off(leader.inner.node);
    tokio::time::sleep(leader.inner.lease).await;
    assert_eq!(leader.leased_term(), None);
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_waits_for_an_entry_that_a_follower_has_applied() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    let (node, leader, term) = leased(&network).await;
    recorders[&node].0.hold_apply.send_replace(true);
    leader.propose(term, command(1), drop);
    wait_until(|| (recorders[&NodeId(2)].seqs() == [1]).then_some(())).await;
    assert!(
        leader
            .confirm_by_lease(Duration::from_millis(20))
            .await
            .is_err()
    );

    recorders[&node].0.hold_apply.send_replace(false);
    leader.confirm_by_lease(DEADLINE).await.unwrap();
    assert_eq!(recorders[&node].seqs(), [1]);
    assert_eq!(leader.leased_term(), Some(term));
    stop(&network).await;
}
