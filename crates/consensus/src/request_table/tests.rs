#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use tidemark_host::TempDir;
use tidemark_host::budget::Sizes;
use tidemark_protocol::{
    Epoch, PAGE_SIZE, PageNo, Seq, StateChecksum, TransactionBuilder, TransactionHeader,
};

use super::*;

fn id(number: u64) -> RequestId {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&(number + 1).to_le_bytes());
    RequestId::from_bytes(bytes)
}

fn at(seq: u64) -> Position {
    Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(!seq),
    }
}

fn transaction(number: u64, at_ms: u64, answer: &[u8]) -> Transaction {
    let mut builder = TransactionBuilder::new();
    builder.push(PageNo(1), &[7; PAGE_SIZE]);
    let header = TransactionHeader {
        database: LocalId::from_bytes([1; 16]),
        base: at(number),
        next: at(number + 1),
        request: Some(id(number)),
        proposed_at_ms: at_ms,
        pages_after: 1,
    };
    builder.finish(header, answer).unwrap()
}

fn encoded(table: &RequestTable) -> Vec<u8> {
    table.snapshot().encode_after(None).unwrap()
}

fn open(directory: &TempDir, budget: &Budget) -> RequestTable {
    RequestTable::open(directory.path(), budget, LocalId::from_bytes([1; 16])).unwrap()
}

fn table(count: u64) -> RequestTable {
    let mut requests = RequestTable::default();
    for number in 0..count {
        let answer = format!("[{number}]");
        requests.note(&transaction(number, number, answer.as_bytes()));
    }
    requests
}

#[test]
fn requests_of_a_round_are_found_behind_one_that_was_replayed() {
    let mut requests = RequestTable::default();
    for (number, is_sorted, count) in [(4, true, 0), (5, true, 1), (1, false, 1), (6, false, 2)] {
        requests.note(&transaction(number, 0, b"[]"));
        let snapshot = requests.snapshot();
        assert_eq!(snapshot.is_sorted, is_sorted);
        assert_eq!(
            snapshot.bytes_between(at(5), at(9)).unwrap(),
            count * (RECORD_BYTES + 2)
        );
    }
}

#[test]
fn table_is_completed_by_the_later_requests_of_a_peer_or_by_all_of_them() {
    let peers = table(100);
    let unknown = Position {
        seq: Seq(99),
        ..at(90)
    };
    for (known, count) in [(table(90).newest(), 10), (Some(unknown), 100), (None, 100)] {
        let sent = peers.snapshot().encode_after(known).unwrap();
        assert_eq!(RequestTable::decode(&sent).unwrap().order.len(), count);
        let mut own = RequestTable::decode(&encoded(&table(90))).unwrap();
        own.extend(&EncodedTable::check(sent.into()).unwrap());
        assert_eq!(encoded(&own), encoded(&peers));
        assert!(own.unsaved().is_some());
    }
}

#[test]
fn record_of_a_move_brings_the_requests_between_its_positions() {
    use crate::entry::command::{Command, CommandError};

    let mut pages = TransactionBuilder::new();
    pages.push(PageNo(1), &[7; PAGE_SIZE]);
    let header = TransactionHeader {
        next: at(5),
        request: None,
        ..*transaction(2, 9, b"").header()
    };
    let between = table(9).snapshot().encode_between(at(2), at(5)).unwrap();
    let record = pages.finish_with(header, &between).unwrap();
    let mut own = table(2);
    // The second time is the replay after a restart.
    for _ in 0..2 {
        own.note(&record);
        assert_eq!(encoded(&own), encoded(&table(5)));
    }

    let command = Command::Transaction(record);
    let stored = Bytes::from_static(include_bytes!("../../testdata/entry-21"));
    assert_eq!((command.kind(), &command.body().copy()), (21, &stored));
    assert_eq!(Command::decode(21, stored), Ok(command));
    let other = transaction(1, 1, b"[]").encoded().copy();
    assert_eq!(Command::decode(21, other), Err(CommandError::Moved));
}

#[test]
fn tables_that_share_little_memory_keep_all_requests_and_their_newest_answers() {
    let budget = Budget::from(Sizes {
        kept_answer_bytes: 100 << 10,
        ..Sizes::default()
    });
    let (directory, answer) = (TempDir::new().unwrap(), [b' '; 10 << 10]);
    let answered = |table: &RequestTable| {
        let has_answer =
            |number: &u64| table.get(&id(*number)).unwrap().unwrap().1.answer.is_some();
        Vec::from_iter((0..50).filter(has_answer))
    };
    let [mut first, mut whole] = [open(&directory, &budget), table(0)];
    for number in 0..50 {
        first.note(&transaction(number, number, &answer));
        whole.note(&transaction(number, number, &answer));
    }
    assert_eq!(answered(&first), Vec::from_iter(34..50));
    whole.save(directory.path()).unwrap();
    let loaded = open(&directory, &budget);
    assert_eq!(answered(&loaded), Vec::from_iter(44..50));
    drop((first, loaded));
    assert_eq!(budget.kept_answer_bytes.used(), 0);
}

#[test]
fn table_read_back_from_its_file_is_the_same() {
    let directory = TempDir::new().unwrap();
    let empty = RequestTable::load(directory.path()).unwrap();
    assert!(empty.numbers.is_empty(), "no file, no requests");
    let mut saved = table(100);
    saved.save(directory.path()).unwrap();
    let loaded = RequestTable::load(directory.path()).unwrap();
    assert!(loaded.order.iter().eq(saved.order.iter()));
    assert_eq!(loaded.numbers, saved.numbers);
    assert_eq!(
        loaded.get(&id(42)).unwrap().unwrap().1.answer,
        Some(Bytes::from_static(b"[42]"))
    );
    assert_eq!(loaded.get(&id(42)).unwrap().unwrap().1.position, at(43));
}

#[test]
fn damaged_file_is_refused_whichever_byte_is_damaged() {
    let directory = TempDir::new().unwrap();
    table(3).save(directory.path()).unwrap();
    let path = directory.path().join(FILE);
    let good = std::fs::read(&path).unwrap();
    for offset in 0..good.len() {
        let mut bad = good.clone();
        bad[offset] ^= 0x40;
        std::fs::write(&path, &bad).unwrap();
        assert!(
            RequestTable::load(directory.path()).is_err(),
            "byte {offset}"
        );
        std::fs::write(&path, &good[..offset]).unwrap();
        assert!(
            RequestTable::load(directory.path()).is_err(),
            "cut at {offset}"
        );
    }
}

#[test]
fn oldest_requests_are_forgotten_by_count_and_by_age() {
    let many = COUNT_MAX as u64 + 10;
    let mut by_count = RequestTable::default();
    let one = transaction(0, 0, b"[]");
    for number in 0..many {
        let position = one.header().next;
        let outcome = CommittedRequest {
            position,
            answer: None,
            at_ms: 0,
        };
        by_count.insert(id(number), outcome);
    }
    by_count.note(&transaction(many, 700, b"[]"));
    assert_eq!(by_count.span_if_full(), Some(Duration::from_millis(700)));
    assert_eq!(by_count.order.len(), COUNT_MAX);
    assert!(by_count.get(&id(10)).unwrap().is_none() && by_count.get(&id(11)).unwrap().is_some());

    let mut by_age = table(10);
    let steps = AGE_MAX_MS / STEP_MAX_MS;
    for step in 1..=steps {
        by_age.note(&transaction(9 + step, 5 + step * STEP_MAX_MS, b"[]"));
    }
    // The first step advanced the table's clock from 9 ms to 10,005 ms.
    assert!(by_age.get(&id(4)).unwrap().is_none() && by_age.get(&id(5)).unwrap().is_some());
    assert_eq!(by_age.span_if_full(), None);
    assert_eq!(by_age.numbers.len(), by_age.order.len());
}

/// A clock that jumps, or a new leader's clock, must not make a retry count twice.
#[test]
fn clocks_that_jump_make_no_request_old() {
    let hours = 3_600_000;
    let jumps = [0, 5 * hours, 3, 9 * hours, 9 * hours + 1, 1, u64::MAX, 2];
    let mut requests = RequestTable::default();
    for (number, at_ms) in (0..).zip(jumps) {
        requests.note(&transaction(number, at_ms, b"[]"));
    }
    assert_eq!(requests.order.len(), jumps.len(), "none is forgotten");
    let forward = [5 * hours, 9 * hours, u64::MAX].len() as u64;
    assert_eq!(requests.age_ms, forward * STEP_MAX_MS + 1);

    // Ages depend only on the table's content, so a decoded table expires the same requests.
    let mut loaded = RequestTable::decode(&encoded(&requests)).unwrap();
    assert_eq!(loaded.age_ms, requests.age_ms);
    for number in 0..2 * AGE_MAX_MS / STEP_MAX_MS {
        let next = transaction(100 + number, 2 + number * STEP_MAX_MS, b"[]");
        requests.note(&next);
        loaded.note(&next);
    }
    assert!(loaded.order.iter().eq(requests.order.iter()));
    assert_eq!(requests.order.len() as u64, AGE_MAX_MS / STEP_MAX_MS + 1);
}

#[test]
fn oldest_answers_go_before_their_requests() {
    let long = vec![b'x'; 16 << 10];
    let mut requests = RequestTable::default();
    let fit = (ANSWERS_BYTES_MAX / long.len()) as u64;
    for number in 0..fit + 5 {
        requests.note(&transaction(number, 0, &long));
    }
    assert!(requests.answers_bytes <= ANSWERS_BYTES_MAX);
    assert_eq!(requests.get(&id(4)).unwrap().unwrap().1.answer, None);
    assert!(requests.get(&id(5)).unwrap().unwrap().1.answer.is_some());
}

#[test]
fn peers_table_takes_the_place_of_ours_and_a_damaged_one_does_not() {
    let directory = TempDir::new().unwrap();
    table(3).save(directory.path()).unwrap();
    let theirs = encoded(&table(7));
    assert!(RequestTable::decode(&theirs[1..]).is_none());
    let theirs = RequestTable::decode(&theirs).unwrap().snapshot();
    theirs.keep_fetched(directory.path()).unwrap();
    let loaded = RequestTable::load(directory.path()).unwrap();
    assert_eq!(loaded.order.len(), 3, "not adopted yet");
    adopt_fetched(directory.path()).unwrap();
    let loaded = RequestTable::load(directory.path()).unwrap();
    assert!(loaded.order.iter().eq(table(7).order.iter()));
}

#[test]
fn transaction_that_the_log_replays_is_added_once() {
    let mut requests = table(5);
    requests.note(&transaction(3, 3, b"[3]"));
    assert_eq!(requests.order.len(), 5);
}

fn no_room_for_requests() -> Budget {
    Budget::from(Sizes {
        request_id_bytes: 0,
        ..Sizes::default()
    })
}

fn outcome(number: u64, at_ms: u64) -> CommittedRequest {
    CommittedRequest {
        position: at(number + 1),
        answer: None,
        at_ms,
    }
}

/// Both tables get the same requests, replays and restarts.
#[test]
fn table_that_spills_knows_all_that_one_in_memory_knows() {
    let seed = std::env::var("TIDEMARK_SEED").map_or(1, |it| it.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let (directory, budget) = (TempDir::new().unwrap(), no_room_for_requests());
    let (mut spilling, mut whole) = (open(&directory, &budget), RequestTable::default());
    let (mut stamps, mut now_ms, mut was_forgotten) = (Vec::new(), 0, false);
    for round in 0..30 {
        let step_max_ms = [2, 40, 400][round % 3];
        for _ in 0..random.usize(1500..3000) {
            now_ms += random.u64(..step_max_ms);
            let number = stamps.len() as u64;
            stamps.push(now_ms);
            spilling.add(id(number), outcome(number, now_ms));
            whole.add(id(number), outcome(number, now_ms));
        }
        let (first, end) = (whole.first_number() as u64, stamps.len() as u64);
        if random.bool() {
            spilling.save(directory.path()).unwrap();
            spilling = open(&directory, &budget);
            let count = spilling.order.numbers().end;
            for number in random.u64(first..end)..end {
                spilling.add(
                    id(number),
                    outcome(number, stamps[usize::try_from(number).unwrap()]),
                );
            }
            assert_eq!(spilling.order.numbers().end, count, "seed {seed}");
        }
        assert!(spilling.order.len() <= COUNT_GUARANTEED && !spilling.spilled.is_empty());
        assert!(budget.file_handles.databases.used() <= 12, "seed {seed}");
        for number in (0..40).map(|_| random.u64(first..end)).chain([first, end]) {
            let [found, expected] = [&spilling, &whole].map(|it| it.get(&id(number)).unwrap());
            assert_eq!(found, expected, "seed {seed}, request {number}");
        }
        was_forgotten = spilling.get(&id(0)).unwrap().is_none();
        let (base, next) = (at(random.u64(first..end) + 1), at(random.u64(first..=end)));
        let [found, expected] = [&spilling, &whole].map(|it| {
            let it = it.snapshot();
            (
                it.encode_between(base, next).unwrap(),
                it.encode_after(Some(base)).unwrap(),
            )
        });
        assert!(found == expected, "seed {seed}");
    }
    assert!(was_forgotten);
    drop(spilling);
    assert_eq!(budget.file_handles.databases.used(), 0);
}

#[test]
fn table_that_spills_is_saved_with_its_newest_million() {
    let (directory, budget) = (TempDir::new().unwrap(), no_room_for_requests());
    let mut requests = open(&directory, &budget);
    let end = COUNT_MAX as u64 + 10;
    for number in 0..end {
        requests.add(id(number), outcome(number, 0));
    }
    assert!(requests.order.len() <= COUNT_MAX / 30);
    assert_eq!(requests.span_if_full(), Some(Duration::ZERO));
    requests.save(directory.path()).unwrap();
    let mut read = 10..end;
    let file = std::fs::read(directory.path().join(FILE)).unwrap();
    decode(&file[..], |request, _| {
        assert_eq!(Some(request), read.next().map(id))
    })
    .unwrap();
    assert!(read.is_empty());
}

#[test]
fn requests_stay_in_memory_while_no_temporary_file_can_be_made() {
    let (directory, budget) = (TempDir::new().unwrap(), no_room_for_requests());
    let missing = directory.path().join("missing");
    let mut requests = RequestTable::open(&missing, &budget, LocalId::CATALOGUE).unwrap();
    for number in 0..20_000 {
        if number == 5000 {
            assert_eq!(requests.order.len(), 5000);
            missing.create_dir().unwrap();
        }
        requests.add(id(number), outcome(number, 0));
    }
    assert!(requests.order.len() <= COUNT_GUARANTEED);
    assert_eq!(requests.get(&id(0)).unwrap(), Some((id(0), outcome(0, 0))));
}

#[test]
fn digests_outlast_answers_in_a_table_that_spills_is_saved_and_is_full() {
    let (directory, budget) = (TempDir::new().unwrap(), no_room_for_requests());
    let digest = |number: u64| u32::try_from(number % 1000).unwrap();
    for end in [1, 2, 5000, COUNT_MAX as u64 + 10] {
        let mut requests = RequestTable::empty(directory.path(), &budget, LocalId::CATALOGUE);
        for number in 1..=end {
            requests.add(id(number).with_digest(digest(number)), outcome(number, 0));
        }
        requests.save(directory.path()).unwrap();
        let loaded = open(&directory, &budget);
        assert_eq!(loaded.span_if_full(), requests.span_if_full());
        for number in [end.min(12), end.div_ceil(2), end] {
            for table in [&requests, &loaded] {
                let (found, kept) = table.get(&id(number)).unwrap().unwrap();
                assert_eq!((found.digest(), kept), (digest(number), outcome(number, 0)));
            }
        }
    }
}
