//! Work of one term takes no effect in another, and an unacknowledged entry may vanish.

use std::time::Duration;

use tidemark_host::TempDir;
use tidemark_protocol::NodeId;
use tokio::sync::{mpsc, oneshot};

use super::harness::*;
use super::network::*;
use crate::entry::Proposal;
use crate::proposal::outcome::outcome;
use crate::types::{CommittedLeaderId, Completion};
use crate::*;

/// The fence would refuse the proposal first, but the log must too. The refusal names the node that was asked, since it
/// leads again. So a caller must retry in the new term.
#[tokio::test(flavor = "multi_thread")]
async fn work_of_a_term_is_not_appended_two_terms_later_by_the_same_leader() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of(3, root.path()).await;
    commit(&network, 1).await;
    let (node, leader, old) = network.leader().await;
    let between = leader.transfer(None, DEADLINE).await.unwrap().node;
    let other = network.voter(between);
    leading(&other).await;
    let back = other.transfer(Some(node), DEADLINE).await.unwrap();
    assert_eq!(back.node, node);
    let new = leading(&leader).await;
    assert!(new.0 >= old.0 + 2, "{old} -> {new}");

    let refused = propose(&leader, old, command(2)).await;
    assert!(
        matches!(refused, Proposed::Refused(Refusal::NotLeader { .. })),
        "{refused:?}"
    );
    let (done, answer) = oneshot::channel();
    let write = leader.inner.raft.write(Proposal::Whole(command(3)));
    let write = write.responder(Completion::new(|result| {
        done.send(outcome(result)).unwrap()
    }));
    let stale = CommittedLeaderId::new(old.0);
    write.with_leader(stale).await.unwrap();
    let Proposed::Refused(Refusal::NotLeader { leader: Some(hint) }) = answer.await.unwrap() else {
        panic!("appended in another term");
    };
    assert_eq!(hint.node, node);
    index(&propose(&leader, new, command(4)).await);
    for recorder in recorders.values() {
        wait_until(|| (recorder.seqs() == [1, 4]).then_some(())).await;
    }
    stop(&network).await;
}

/// Only the leader flushed these entries before it stopped. Its successor lacks them, so they are truncated after the restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_tail_that_a_majority_lacks_is_gone_after_the_leader_restarts() {
    let root = TempDir::new().unwrap();
    let (network, mut recorders) = cell_of(3, root.path()).await;
    commit(&network, 1).await;
    let (old, deposed, term) = network.leader().await;
    network.cut_off(old);
    let (done, mut outcomes) = mpsc::unbounded_channel();
    for seq in 100..110 {
        let done = done.clone();
        deposed.propose(term, command(seq), move |outcome| drop(done.send(outcome)));
    }
    drop(done);
    let appended = deposed.metrics().appended;
    let flushed = || (deposed.metrics().unflushed_bytes == 0).then_some(());
    wait_until(flushed).await;
    network.0.voters.lock().remove(&old);
    deposed.stop().await;
    drop(deposed);
    while let Some(outcome) = outcomes.recv().await {
        assert!(
            matches!(outcome, Proposed::Unknown | Proposed::Refused(_)),
            "{outcome:?}"
        );
    }
    assert!(appended > Some(LogIndex(0)));
    commit(&network, 2).await;

    network.heal();
    let recorder = start_voter(&network, voter_config(root.path(), old)).await;
    recorders.insert(old, recorder);
    commit(&network, 3).await;
    for recorder in recorders.values() {
        wait_until(|| (recorder.seqs() == [1, 2, 3]).then_some(())).await;
    }
    stop(&network).await;
}

/// This is why the machine checks each transaction's base: one proposal is refused, and the next is accepted in the
/// same term.
#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_is_refused_while_the_lease_is_old_and_the_next_accepted_in_the_same_term() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of(3, root.path()).await;
    let mut seq = 1;
    let seen = async {
        loop {
            commit(&network, seq).await;
            seq += 1;
            let (node, leader, term) = network.leader().await;
            let others = recorders.keys().copied().filter(|other| *other != node);
            others.for_each(|other: NodeId| {
                // Disable elections: a leader without a lease is silent for so long that the followers would always replace it.
                network
                    .voter(other)
                    .inner
                    .raft
                    .runtime_config()
                    .elect(false);
                network.cut_off(other);
            });
            leader.inner.raft.runtime_config().elect(true);
            let refused = loop {
                let (done, answer) = oneshot::channel();
                let send = move |proposed| drop(done.send(proposed));
                leader.propose(term, command(seq), send);
                seq += 1;
                // An accepted proposal has no outcome while the followers are disconnected.
                let answer = tokio::time::timeout(Duration::from_millis(10), answer).await;
                if let Ok(Ok(Proposed::Refused(refusal))) = answer {
                    break refusal;
                }
            };
            network.heal();
            if refused != Refusal::Lease {
                continue;
            }
            let accepted = loop {
                match propose(&leader, term, command(seq)).await {
                    Proposed::Committed { .. } => break true,
                    Proposed::Refused(Refusal::Lease) => {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    Proposed::Refused(_) | Proposed::Unknown => break false,
                }
                seq += 1;
            };
            seq += 1;
            // Another voter may have begun an election before it was cut off.
            if accepted {
                return;
            }
        }
    };
    tokio::time::timeout(DEADLINE, seen).await.unwrap();
    stop(&network).await;
}
