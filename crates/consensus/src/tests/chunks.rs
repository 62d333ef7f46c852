//! Commands that are larger than an entry take effect whole or not at all, on every voter alike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::Mutex;
use tidemark_host::budget::{Budget, Sizes};
use tidemark_host::{DiskPath, TempDir};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::harness::*;
use super::network::*;
use crate::entry::Proposal;
use crate::entry::chunk::{Chunk, split};
use crate::state_machine::adapter::MachineAdapter;
use crate::types::{CellEntry, CommittedLeaderId, LogId};
use crate::*;

/// Every command of the tests is larger than this.
const ENTRY_BYTES_MAX: usize = 1000;

fn in_chunks(config: ConsensusConfig) -> ConsensusConfig {
    ConsensusConfig {
        entry_bytes_max: ENTRY_BYTES_MAX,
        ..config
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_larger_than_an_entry_arrives_whole() {
    let directory = TempDir::new().unwrap();
    let config = in_chunks(config(directory.path()));
    let (consensus, recorder, term) = start_with(config.clone()).await;
    let before = consensus.metrics().appended.unwrap();
    let committed = index(&propose(&consensus, term, command(1)).await);
    assert!(committed.0 > before.0 + 3, "{before} and then {committed}");
    let large = Command::Transaction(transaction(2, 100));
    index(&propose(&consensus, term, large.clone()).await);
    let applied = recorder.applied();
    assert_eq!(applied[0].index, committed, "at its last part");
    assert_eq!(applied[0].command, command(1));
    assert_eq!(applied[1].command, large);
    let metrics = consensus.metrics();
    assert_eq!((metrics.in_flight, metrics.in_flight_bytes), (0, 0));
    consensus.stop().await;

    let (consensus, again, _) = start_with(config).await;
    assert_eq!(again.applied(), applied);
    let durable = consensus.snapshot(DEADLINE).await.unwrap();
    assert!(durable >= Some(applied[1].index));
    consensus.stop().await;
}

fn state_machine(directory: &DiskPath) -> (MachineAdapter, Recorder) {
    let recorder = Recorder::default();
    (
        super::harness::state_machine(directory, recorder.clone()),
        recorder,
    )
}

async fn apply(machine: &mut MachineAdapter, entries: &[CellEntry]) {
    let entries = entries.iter().map(|entry| Ok((entry.clone(), None)));
    let entries = stream::iter(entries.collect::<Vec<_>>());
    machine.apply(entries).await.unwrap();
}

/// The node dies after a persist between two chunks. The log must still have all of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_persist_within_a_command_is_one_before_its_first_chunk() {
    let directory = TempDir::new().unwrap();
    let mut proposals = vec![Proposal::Whole(command(1))];
    proposals.extend(split(command(2), ENTRY_BYTES_MAX, 1));
    proposals.push(Proposal::Whole(command(3)));
    let entry = |(index, proposal)| CellEntry {
        log_id: LogId::new(CommittedLeaderId::new(1), index),
        payload: EntryPayload::Normal(proposal),
    };
    let entries: Vec<_> = (0..).zip(proposals).map(entry).collect();

    let (mut machine, recorder) = state_machine(directory.path());
    apply(&mut machine, &entries[..3]).await;
    assert_eq!(recorder.seqs(), [1]);
    let mut builder = machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(entries[0].log_id));
    // The applied index that Raft sees is ahead of the snapshot's.
    let (applied, _) = machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(entries[2].log_id));

    let (mut machine, recorder) = state_machine(directory.path());
    let (applied, _) = machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(entries[0].log_id));
    apply(&mut machine, &entries[1..]).await;
    assert_eq!(recorder.seqs(), [2, 3]);
    let mut builder = machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(entries.last().unwrap().log_id));
}

/// Returns the interleaved chunks of a command.
fn interleave(seq: u64, number: u64, size: usize) -> Vec<Proposal> {
    let command = Command::Transaction(transaction(seq, 3));
    let body = command.body().clone();
    let data = |begin: usize| {
        let data = body.slice(begin..(begin + size).min(body.len()));
        Proposal::Interleaved(Chunk::cut(&command, number, begin, data))
    };
    (0..body.len()).step_by(size).map(data).collect()
}

fn log(proposals: impl IntoIterator<Item = (u64, Proposal)>) -> Vec<CellEntry> {
    let entry = |(index, (term, proposal))| CellEntry {
        log_id: LogId::new(CommittedLeaderId::new(term), index),
        payload: EntryPayload::Normal(proposal),
    };
    (0..).zip(proposals).map(entry).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_interleaved_takes_effect_once_and_whole_or_not_at_all() {
    let [a, b, c, d]: [Proposal; 4] = interleave(7, 1, 4000).try_into().unwrap();
    let other = || interleave(8, 2, 4000);
    let small = |seq| Proposal::Whole(command(seq));
    let cases: [(&str, Vec<Proposal>, &[u64]); 7] = [
        (
            "others between them",
            vec![
                a.clone(),
                small(1),
                b.clone(),
                c.clone(),
                small(2),
                d.clone(),
            ],
            &[1, 2, 7],
        ),
        (
            "sent again from where one was refused",
            vec![
                a.clone(),
                c.clone(),
                d.clone(),
                b.clone(),
                b.clone(),
                c.clone(),
                d.clone(),
            ],
            &[7],
        ),
        (
            "without its last part",
            vec![a.clone(), b.clone(), c.clone(), small(1)],
            &[1],
        ),
        (
            "without its first part",
            vec![b.clone(), c.clone(), d.clone(), small(1)],
            &[1],
        ),
        (
            "the last part twice",
            vec![a.clone(), b.clone(), c.clone(), d.clone(), d.clone()],
            &[7],
        ),
        (
            "another takes its place",
            [
                vec![a.clone(), b.clone()],
                other(),
                vec![c.clone(), d.clone()],
            ]
            .concat(),
            &[8],
        ),
        (
            "among parts in a row",
            [
                vec![a.clone(), b.clone()],
                split(command(3), ENTRY_BYTES_MAX, 3),
                vec![c.clone(), d.clone()],
            ]
            .concat(),
            &[3, 7],
        ),
    ];
    for (name, proposals, expected) in cases {
        let directory = TempDir::new().unwrap();
        let (mut machine, recorder) = state_machine(directory.path());
        apply(&mut machine, &log(proposals.into_iter().map(|p| (1, p)))).await;
        assert_eq!(recorder.seqs(), expected, "{name}");
        let whole = |entry: &Committed| match seq_of(&entry.command) {
            seq @ (7 | 8) => entry.command == Command::Transaction(transaction(seq, 3)),
            _ => true,
        };
        assert!(recorder.applied().iter().all(whole), "{name}");
    }
    // A new term discards the incomplete command.
    let directory = TempDir::new().unwrap();
    let (mut machine, recorder) = state_machine(directory.path());
    let terms = [(1, a), (1, b), (2, small(1)), (2, c), (2, d)];
    apply(&mut machine, &log(terms)).await;
    assert_eq!(recorder.seqs(), [1]);
}

/// The node crashes between two chunks, after a persist. The log must still have all chunks, and the commands between them are replayed.
#[tokio::test(flavor = "multi_thread")]
async fn a_persist_within_a_command_that_is_interleaved_is_one_before_its_first_chunk() {
    let directory = TempDir::new().unwrap();
    let chunks = interleave(7, 1, 4000);
    let mut proposals = vec![Proposal::Whole(command(1))];
    for (chunk, seq) in chunks.into_iter().zip(2..) {
        proposals.extend([chunk, Proposal::Whole(command(seq))]);
    }
    let entries = log(proposals.into_iter().map(|proposal| (1, proposal)));
    let (mut machine, recorder) = state_machine(directory.path());
    apply(&mut machine, &entries[..5]).await;
    assert_eq!(recorder.seqs(), [1, 2, 3]);
    let mut builder = machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(entries[0].log_id));

    let (mut machine, recorder) = state_machine(directory.path());
    apply(&mut machine, &entries[1..]).await;
    assert_eq!(recorder.seqs(), [2, 3, 4, 7, 5]);
    let mut builder = machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(entries.last().unwrap().log_id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_command_lets_others_go_before_it() {
    let root = TempDir::new().unwrap();
    let change = |config| ConsensusConfig {
        interleave_from: 100_000,
        ..in_chunks(without_timeouts(config))
    };
    let (network, recorders) = cell_with(3, root.path(), change).await;
    let (_, leader, term) = network.leader().await;
    let large = Command::Transaction(transaction(1, 200));
    let (done, mut outcome) = oneshot::channel();
    leader.propose(term, large.clone(), move |proposed| {
        done.send(proposed).unwrap()
    });
    let mut others = Vec::new();
    let outcome = loop {
        others.push(index(&propose(&leader, term, command(2)).await));
        if let Ok(outcome) = outcome.try_recv() {
            break outcome;
        }
    };
    let at = index(&outcome);
    let before = others.iter().filter(|other| **other < at).count();
    assert!(before > 10, "{before} others went before it");
    let metrics = leader.metrics();
    assert_eq!((metrics.in_flight, metrics.in_flight_bytes), (0, 0));
    for recorder in recorders.values() {
        let applied = || {
            recorder
                .applied()
                .into_iter()
                .find(|entry| entry.index == at)
        };
        assert_eq!(wait_until(applied).await.command, large);
    }
    stop(&network).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_above_the_limit_in_flight_commits_while_a_voter_is_cut_off() {
    let root = TempDir::new().unwrap();
    let change = |config| ConsensusConfig {
        interleave_from: 100_000,
        budget: Budget::new(Sizes {
            proposal_bytes: 500_000,
            ..Sizes::default()
        }),
        ..in_chunks(without_timeouts(config))
    };
    let (network, recorders) = cell_with(3, root.path(), change).await;
    let (node, leader, term) = network.leader().await;
    network.cut_off(*recorders.keys().find(|it| **it != node).unwrap());
    let large = Command::Transaction(transaction(1, 200));
    let outcome = propose(&leader, term, large).await;
    assert!(matches!(outcome, Proposed::Committed { .. }), "{outcome:?}");
    stop(&network).await;
}

/// The outcome of each proposal, by its number.
type Outcomes = Arc<Mutex<BTreeMap<u64, Proposed>>>;

#[tokio::test(flavor = "multi_thread")]
async fn commands_in_chunks_outlive_their_leader_whole_or_not_at_all() {
    outlive_their_leader(usize::MAX).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_are_interleaved_outlive_their_leader_whole_or_not_at_all() {
    outlive_their_leader(20_000).await;
}

/// Leaders come and go while commands are in flight, some chunked and some whole.
async fn outlive_their_leader(interleave_from: usize) {
    const TASKS: u64 = 4;
    const ROUNDS: usize = 4;
    let root = TempDir::new().unwrap();
    // The commands of odd tasks fit an entry.
    let size = Command::body(&command(1)).len();
    let change = |config| ConsensusConfig {
        entry_bytes_max: size,
        interleave_from,
        ..config
    };
    let (network, recorders) = cell_with(3, root.path(), change).await;
    let outcomes = Outcomes::default();
    let stopping = CancellationToken::new();
    let tasks = (1..=TASKS).map(|task| {
        let (network, outcomes, stopping) = (network.clone(), outcomes.clone(), stopping.clone());
        tokio::spawn(async move {
            let pages = if task % 2 == 0 { 9 } else { 1 };
            for seq in task * 1_000_000.. {
                if stopping.is_cancelled() {
                    return;
                }
                let (_, leader, term) = network.leader().await;
                let large = Command::Transaction(transaction(seq, pages));
                let bytes = large.body().len();
                let noted = outcomes.clone();
                leader.propose(term, large, move |outcome| {
                    let before = noted.lock().insert(seq, outcome);
                    assert_eq!(before, None, "{seq} has two outcomes");
                });
                // A bounded number of commands is in flight. Interleaved ones go one by one.
                let pause = if leader.is_interleaved(bytes) {
                    Duration::from_millis(20)
                } else {
                    Duration::from_millis(5)
                };
                if leader.is_interleaved(bytes) || seq % 8 == 0 {
                    tokio::time::sleep(pause).await;
                }
            }
        })
    });
    let tasks: Vec<_> = tasks.collect();
    let committed = || {
        let outcomes = outcomes.lock();
        let committed = |outcome: &&Proposed| matches!(outcome, Proposed::Committed { .. });
        outcomes.values().filter(committed).count()
    };
    for _ in 0..ROUNDS {
        let goal = committed() + 40;
        wait_until(|| (committed() >= goal).then_some(())).await;
        let (leader, _, _) = network.leader().await;
        network.cut_off(leader);
        network.leader().await;
        let goal = committed() + 40;
        wait_until(|| (committed() >= goal).then_some(())).await;
        network.heal();
    }
    stopping.cancel();
    for task in tasks {
        task.await.unwrap();
    }
    // Wait for all pending proposals (each holds `outcomes`), or the last command could overtake an interleaved one.
    wait_until(|| (Arc::strong_count(&outcomes) == 1).then_some(())).await;
    // Every voter follows again once all have applied the same last command.
    let last = commit(&network, 1).await;
    for recorder in recorders.values() {
        let there = || recorder.applied().last().is_some_and(|e| e.index >= last);
        wait_until(|| there().then_some(())).await;
    }
    stop(&network).await;

    let all: Vec<_> = recorders.values().map(Recorder::applied).collect();
    assert!(all[0] == all[1] && all[1] == all[2], "all apply the same");
    let applied: BTreeMap<_, _> = all[0]
        .iter()
        .map(|entry| (seq_of(&entry.command), entry.index))
        .collect();
    assert_eq!(applied.len(), all[0].len(), "none twice");
    let outcomes = outcomes.lock();
    let mut unknown = 0;
    for (seq, outcome) in &*outcomes {
        match outcome {
            Proposed::Committed { index } => assert_eq!(applied.get(seq), Some(index)),
            Proposed::Refused(refusal) => assert_eq!(applied.get(seq), None, "{seq}: {refusal}"),
            Proposed::Unknown => unknown += 1,
        }
    }
    let chunks = all[0].iter().filter(|e| e.command.body().len() > size);
    let counts = (outcomes.len(), applied.len(), chunks.count(), unknown);
    eprintln!("proposed, applied, of these in parts, unknown: {counts:?}");
}
