//! A voter that has answered a leader votes for no other candidate during the lease.

use tidemark_host::TempDir;
use tidemark_protocol::NodeId;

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
