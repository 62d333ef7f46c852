//! Recovery must not drop an acknowledged entry, or prefer one that a later leader replaced.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use openraft::EntryPayload;
use tidemark_host::TempDir;
use tidemark_protocol::NodeId;

use super::*;
use crate::codec::{StoredLogId, StoredPayload};
use crate::delta::Encoder;
use crate::delta::tests::update;
use crate::entry::chunk::split;
use crate::log::synced::SyncedFile;
use crate::log::{LogState, Record, Salt, segment};
use crate::offline::log_check::check_log;
use crate::state_machine::applied::Applied;
use crate::testing::transaction;
use crate::types::{CommittedLeaderId, LogId};

fn entry(term: u64, index: u64, proposal: Proposal) -> Record {
    let payload = StoredPayload(EntryPayload::Normal(proposal));
    Record::Entry(StoredLogId { term, index }, payload)
}

/// An entry whose transaction begins at `seq`. It has `term` pages, to distinguish it from conflicting entries.
fn write(term: u32, index: u64, seq: u64) -> Record {
    let command = Command::Transaction(transaction(seq, term));
    entry(term.into(), index, command.into())
}

/// A data directory whose manifest has the database at sequence number 1, as of entry 0.
fn voter(records: &[Record]) -> TempDir {
    let home = TempDir::new().unwrap();
    let chain = Manifest {
        index: Some(LogIndex(0)),
        positions: [(LocalId::CATALOGUE, transaction(1, 1).header().base)]
            .into_iter()
            .collect(),
    };
    std::fs::write(home.path().join("chain"), chain.encode()).unwrap();
    let mut bytes = Vec::new();
    for record in [Record::State(LogState::default())].iter().chain(records) {
        record.encode(Salt::default(), &mut bytes).unwrap();
    }
    let log = home.path().join("log");
    std::fs::create_dir(&log).unwrap();
    std::fs::write(segment::path(&log, 0), bytes).unwrap();
    home
}

fn change(voter: &TempDir, change: impl FnOnce(&mut Vec<u8>)) {
    let path = segment::path(&voter.path().join("log"), 0);
    let mut bytes = std::fs::read(&path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

fn replay(voters: &[&TempDir]) -> Replay {
    let read = |voter: &&TempDir| SalvagedLog::read(voter.path()).unwrap();
    let logs: Vec<_> = voters.iter().map(read).collect();
    Replay::of(&logs.iter().collect::<Vec<_>>(), voters[0].path()).unwrap()
}

/// The sequence number at which each replayed transaction begins, and its number of pages.
fn replayed(voters: &[&TempDir]) -> Vec<(u64, usize)> {
    let all = &replay(voters).transactions[&LocalId::CATALOGUE];
    let all = all.iter().map(|logged| logged.read().unwrap());
    all.map(|it| (it.header().base.seq.0, it.page_count()))
        .collect()
}

#[test]
fn lone_log_is_replayed_to_its_end_but_for_what_the_fence_refuses() {
    let committed = Record::Committed(StoredLogId { term: 1, index: 1 });
    let lone = voter(&[write(1, 1, 1), committed, write(1, 2, 7), write(1, 3, 2)]);
    assert_eq!(replayed(&[&lone]), [(1, 1), (2, 1)]);
}

/// An erasure right after an election purges the leader's blank entry, which no manifest counts.
#[test]
fn purged_entries_without_a_command_are_no_gap() {
    let lone = voter(&[write(1, 3, 1)]);
    assert_eq!(replay(&[&lone]).gaps.len(), 1);
    let applied = Applied {
        last: Some(LogId::new(CommittedLeaderId::new(1), 2)),
        manifest: std::fs::read(lone.path().join("chain")).unwrap().into(),
        ..Applied::default()
    };
    applied.write(&lone.path().join("applied")).unwrap();
    assert_eq!(replay(&[&lone]).gaps, [""; 0]);
    assert_eq!(replayed(&[&lone]), [(1, 1)]);
}

#[test]
fn later_term_replaces_a_longer_tail() {
    let deposed = voter(&[write(1, 1, 1), write(1, 2, 2), write(1, 3, 3)]);
    let elected = voter(&[write(1, 1, 1), write(2, 2, 2)]);
    assert_eq!(replayed(&[&deposed, &elected]), [(1, 1), (2, 2)]);
    assert_eq!(replayed(&[&elected, &deposed]), [(1, 1), (2, 2)]);
    assert_eq!(replay(&[&deposed, &elected]).gaps, [""; 0]);
}

#[test]
fn committed_entry_beats_a_later_term() {
    let committed = Record::Committed(StoredLogId { term: 3, index: 2 });
    let winner = voter(&[write(1, 1, 1), write(3, 2, 2), committed]);
    let loser = voter(&[write(2, 1, 1)]);
    assert_eq!(replayed(&[&loser, &winner]), [(1, 1), (2, 3)]);
}

#[test]
fn chunks_are_joined_and_an_incomplete_transaction_is_dropped() {
    let chunks = |seq| split(Command::Transaction(transaction(seq, 3)), 5000, seq);
    let interleave = chunks(2).into_iter().map(|proposal| match proposal {
        Proposal::Chunk(chunk) => Proposal::Interleaved(chunk),
        other @ (Proposal::Whole(_) | Proposal::Interleaved(_)) => other,
    });
    let all = chunks(1).into_iter().chain(interleave);
    let all = all.chain(chunks(3).into_iter().take(2));
    let records: Vec<_> = (1..).zip(all).map(|(at, it)| entry(1, at, it)).collect();
    assert_eq!(replayed(&[&voter(&records)]), [(1, 3), (2, 3)]);
}

#[test]
fn damage_is_named_unless_another_log_has_the_entry() {
    let records = [write(1, 1, 1), write(1, 2, 2), write(1, 3, 3)];
    let length = usize::try_from(records[0].bytes().unwrap()).unwrap();
    let sound = voter(&records);
    for from_the_end in (1..140).map(|at| length - at).chain([100, 2 * length - 9]) {
        let damaged = voter(&records);
        change(&damaged, |bytes| {
            let at = bytes.len() - from_the_end;
            bytes[at] ^= 1;
        });
        let alone = replay(&[&damaged]);
        let mut known = alone.positions[&LocalId::CATALOGUE].iter();
        let is_named = !alone.gaps.is_empty() || known.any(|position| position.seq.0 == 4);
        assert!(is_named, "{from_the_end}: {alone:?}");
        assert_eq!(replay(&[&damaged, &sound]).gaps, [""; 0], "{from_the_end}");
        assert_eq!(replayed(&[&damaged, &sound]).len(), 3, "{from_the_end}");
    }
    change(&sound, |bytes| bytes.truncate(bytes.len() - 100));
    assert_eq!(replay(&[&sound]).gaps.len(), 1, "no `log.synced`");
    std::fs::write(sound.path().join("log.synced"), "damaged").unwrap();
    assert_eq!(replay(&[&sound]).gaps.len(), 1, "a damaged `log.synced`");
    SyncedFile::begin(&sound.path().join("log"), 0).unwrap();
    assert_eq!(replay(&[&sound]).gaps, [""; 0], "a torn end");
    assert_eq!(replayed(&[&sound]).len(), 2);
}

/// Entries from index 1 on, each of which updates one of these pages.
fn deltas(pages: &[u32]) -> Vec<Record> {
    let mut encoder = Encoder::within(usize::MAX);
    let delta = |(index, page): (u64, &u32)| {
        let delta = encoder.encode(&update(LocalId::CATALOGUE, index, *page));
        Record::Delta(StoredLogId { term: 1, index }, delta.unwrap())
    };
    (1..).zip(pages).map(delta).collect()
}

fn bytes_of(records: &[Record]) -> usize {
    let bytes: u64 = records.iter().map(|record| record.bytes().unwrap()).sum();
    bytes.try_into().unwrap()
}

#[test]
fn deltas_that_need_a_damaged_one_are_named_and_the_others_are_read() {
    let records = deltas(&[1, 2, 1, 1, 2, 1]);
    let (sound, damaged) = (voter(&records), voter(&records));
    change(&damaged, |bytes| {
        let at = bytes.len() - bytes_of(&records[3..]) - 1;
        bytes[at] ^= 1;
    });
    assert_eq!(replayed(&[&damaged]), [(1, 1), (2, 1), (5, 1)]);
    let alone = replay(&[&damaged]);
    let named = alone.positions[&LocalId::CATALOGUE].iter();
    assert_eq!(named.map(|it| it.seq.0).collect::<Vec<_>>(), [1, 4, 5, 7]);
    let found = format!("{:?}", check_log(damaged.path(), NodeId(1)).findings);
    assert!(found.contains("cannot be decoded, 2 in all"), "{found}");
    let both = replay(&[&damaged, &sound]);
    assert_eq!(both.gaps, [""; 0]);
    let backwards = both.transactions[&LocalId::CATALOGUE].iter().rev();
    assert_eq!(backwards.flat_map(LoggedTransaction::read).count(), 6);
}

#[test]
fn a_lost_end_of_less_than_a_page_is_a_gap_even_if_another_log_has_more_bytes() {
    let records = deltas(&[1; 4]);
    let behind = voter(&[write(1, 1, 1), write(1, 2, 2)]);
    for kept in 1..4 {
        let cut = voter(&records);
        change(&cut, |bytes| {
            SyncedFile::begin(&cut.path().join("log"), bytes.len() as u64).unwrap();
            let from = bytes.len() - bytes_of(&records[kept..]);
            bytes[from..].fill(0);
        });
        assert_eq!(replay(&[&cut]).gaps.len(), 1, "{kept}");
        assert_eq!(replay(&[&cut, &behind]).gaps.len(), 1, "{kept}");
    }
}
