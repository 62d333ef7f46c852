//! Three voters have the same log, and report no false outcome.

use std::time::Duration;

use tidemark_host::TempDir;
use tidemark_protocol::NodeId;
use tokio::sync::mpsc;

use super::harness::*;
use super::network::*;
use crate::*;

#[tokio::test(flavor = "multi_thread")]
async fn three_voters_apply_the_same_log() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    for seq in 1..=30 {
        commit(&network, seq).await;
    }
    let expected: Vec<_> = (1..=30).collect();
    for recorder in recorders.values() {
        wait_until(|| (recorder.seqs() == expected).then_some(())).await;
    }
    let (node, leader, term) = network.leader().await;
    leader.confirm(DEADLINE).await.unwrap();
    for other in recorders.keys().filter(|other| **other != node) {
        let follower = network.voter(*other);
        let refused = propose(&follower, term, command(31)).await;
        let Proposed::Refused(Refusal::NotLeader { leader: Some(hint) }) = refused else {
            panic!("{refused:?}");
        };
        assert_eq!(
            hint,
            LeaderInfo {
                node,
                address: format!("http://voter-{node}")
            }
        );
        let confirmed = follower.confirm(DEADLINE).await;
        assert!(
            matches!(confirmed, Err(ConfirmError::NotLeader { .. })),
            "{confirmed:?}"
        );
    }
    stop(&network).await;
}

/// The leader's last proposals are on its disk only. They were never acknowledged, and never appear.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_cut_off_loses_its_tail_and_says_that_it_does_not_know() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of_three(root.path()).await;
    commit(&network, 1).await;
    let (old, deposed, old_term) = network.leader().await;

    network.cut_off(old);
    let (done, mut outcomes) = mpsc::unbounded_channel();
    for seq in 100..110 {
        let done = done.clone();
        deposed.propose(old_term, command(seq), move |outcome| {
            done.send(outcome).unwrap()
        });
    }
    drop(done);
    let (new, _, new_term) = network.leader().await;
    assert!(new != old && new_term > old_term);
    commit(&network, 2).await;
    assert!(
        deposed.confirm(Duration::from_millis(300)).await.is_err(),
        "no quorum"
    );

    network.heal();
    wait_until(|| (!deposed.fence().holds(old_term)).then_some(())).await;
    while let Some(outcome) = outcomes.recv().await {
        assert!(
            matches!(outcome, Proposed::Unknown | Proposed::Refused(_)),
            "{outcome:?}"
        );
    }
    commit(&network, 3).await;
    for recorder in recorders.values() {
        wait_until(|| (recorder.seqs() == [1, 2, 3]).then_some(())).await;
    }
    let refused = propose(&deposed, old_term, command(4)).await;
    assert!(
        matches!(refused, Proposed::Refused(Refusal::NotLeader { .. })),
        "{refused:?}"
    );
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_keeps_in_its_log_what_a_voter_lacks() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_with(3, root.path(), without_timeouts).await;
    commit(&network, 1).await;
    let (node, leader, _) = network.leader().await;
    let behind = *recorders.keys().find(|other| **other != node).unwrap();
    network.cut_off(behind);
    let mut last = LogIndex(0);
    for seq in 2..=40 {
        last = commit(&network, seq).await;
    }
    let durable = leader.snapshot(DEADLINE).await.unwrap();
    assert!(durable >= Some(last));
    assert!(
        leader.metrics().purged < Some(LogIndex(10)),
        "{:?}",
        leader.metrics()
    );
    network.heal();
    let expected: Vec<_> = (1..=40).collect();
    wait_until(|| (recorders[&behind].seqs() == expected).then_some(())).await;
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deltas_are_sent_and_stored() {
    let (root, network) = (TempDir::new().unwrap(), TestNetwork::default());
    let nodes = [1, 2, 3].map(NodeId);
    for node in nodes {
        start_voter(&network, voter_config(root.path(), node)).await;
    }
    let members = nodes.map(|node| (node, member(node))).into();
    network.voter(nodes[0]).initialize(members).await.unwrap();
    // The pages of these commands are equal.
    for seq in 0..50 {
        commit(&network, seq * 251).await;
    }
    let sent = network.leader().await.1.inner.sent_bytes.get();
    assert!((2 * 4096..100 * 1000).contains(&sent), "{sent} bytes");
    let has_deltas = |node: &NodeId| network.voter(*node).inner.log.has_deltas();
    wait_until(|| nodes.iter().all(has_deltas).then_some(())).await;
    stop(&network).await;
}

/// The other follower never stands here, so the one that applies wins as soon as it asks.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_still_applies_stands_late_but_is_elected_if_no_other_is() {
    let root = TempDir::new().unwrap();
    let (network, recorders) = cell_of_three(root.path()).await;
    commit(&network, 1).await;
    let may_stand = |node, may| network.voter(node).inner.raft.runtime_config().elect(may);
    recorders.keys().for_each(|node| may_stand(*node, false));
    let (old, ..) = network.leader().await;
    let slow = *recorders.keys().find(|node| **node != old).unwrap();
    let (voter, recorder) = (network.voter(slow), &recorders[&slow]);
    wait_until(|| (recorder.seqs() == [1]).then_some(())).await;
    recorder.0.hold_apply.send_replace(true);
    let last = Some(commit(&network, 2).await);
    let is_applying = || voter.metrics().committed >= last && voter.inner.read_lease.is_applying();
    wait_until(|| is_applying().then_some(())).await;

    network.cut_off(old);
    let begun = tokio::time::Instant::now();
    may_stand(slow, true);
    wait_until(|| voter.led_term()).await;
    assert!(begun.elapsed() >= voter.inner.lease * 4, "it did not wait");
    recorder.0.hold_apply.send_replace(false);
    commit(&network, 3).await;
    stop(&network).await;
}
