//! A delta that decodes to other bytes, or not at all, loses a committed write.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use fastrand::Rng;
use tidemark_protocol::{TransactionBuilder, TransactionHeader};

use super::*;
use crate::testing::transaction;

type Page = [u8; PAGE_SIZE];

pub(crate) fn seeded() -> Rng {
    let seed = std::env::var("TIDEMARK_SEED").map_or(7, |seed| seed.parse().unwrap());
    eprintln!("TIDEMARK_SEED={seed}");
    Rng::with_seed(seed)
}

fn record(database: LocalId, seq: u64, pages: &[(u32, Page)], answer: &[u8]) -> StoredPayload {
    let mut builder = TransactionBuilder::new();
    for (number, page) in pages {
        builder.push(PageNo(*number), page);
    }
    let header = TransactionHeader {
        database,
        pages_after: u32::MAX,
        ..*transaction(seq, 1).header()
    };
    let command = Command::Transaction(builder.finish(header, answer).unwrap());
    StoredPayload(EntryPayload::Normal(command.into()))
}

/// A transaction from `seq` that changes one byte of a full page. The next ones keep that byte.
pub(crate) fn update(database: LocalId, seq: u64, page: u32) -> StoredPayload {
    let mut bytes: Page = std::array::from_fn(|at| u8::try_from(1 + at * at % 251).unwrap());
    bytes[..usize::try_from(seq).unwrap() % PAGE_SIZE].fill(0xff);
    record(database, seq, &[(page, bytes)], b"[{\"success\":true}]")
}

/// Both ends of a log or a connection.
struct Pair(Encoder, Decoder);

impl Default for Pair {
    fn default() -> Self {
        Self(Encoder::within(usize::MAX), Decoder::default())
    }
}

impl Pair {
    /// Returns the size of the payload's delta.
    fn check(&mut self, payload: &StoredPayload) -> usize {
        let mut bytes = Vec::new();
        self.0.encode(payload).unwrap().put(&mut bytes).unwrap();
        let delta = Delta::get(&mut &bytes[..]).unwrap().unwrap();
        assert_eq!(&self.1.decode(&delta).unwrap(), payload);
        bytes.len()
    }
}

fn change(random: &mut Rng, bytes: &mut [u8]) {
    for _ in 0..random.u8(..6) {
        let longest = bytes.len() >> random.u8(..10);
        let length = random.usize(..=longest);
        let [at, from] = [(); 2].map(|()| random.usize(..=bytes.len() - length));
        match random.u8(..4) {
            0 => bytes.copy_within(from..from + length, at),
            1 => bytes[at..at + length].fill(random.u8(..2)),
            2 => bytes[at..].rotate_left(length),
            _ => random.fill(&mut bytes[at..at + length]),
        }
    }
}

#[test]
fn any_changes_are_decoded_across_skips_and_new_encoders() {
    let mut random = seeded();
    let (mut pair, mut pages, mut answer) = (Pair::default(), BTreeMap::new(), Vec::new());
    for seq in 0..4000 {
        let database = random.u8(..3);
        let first = random.u32(1..6);
        let changed = (first..first + random.u32(1..4)).map(|number| {
            let page = pages.entry((database, number)).or_insert([0; PAGE_SIZE]);
            change(&mut random, page);
            (number, *page)
        });
        let changed: Vec<_> = changed.collect();
        answer.resize(random.usize(..=16 << 10) >> random.u8(..15), b' ');
        change(&mut random, &mut answer);
        let database = LocalId::from_bytes([database; 16]);
        let payload = record(database, seq, &changed, &answer);
        match random.u8(..100) {
            0 => pair.0 = Encoder::within(usize::MAX),
            1..20 => pair.1.skip(&pair.0.encode(&payload).unwrap()).unwrap(),
            _ => _ = pair.check(&payload),
        }
    }
}

#[test]
fn changed_and_moved_rows_cost_little_more_than_the_change() {
    let (mut random, mut pair, mut page) = (Rng::with_seed(1), Pair::default(), [0; PAGE_SIZE]);
    let mut cost = |page| pair.check(&record(LocalId::CATALOGUE, 1, &[(2, page)], &[7; 300]));
    random.fill(&mut page);
    assert!(cost(page) < PAGE_SIZE + 450);
    page[1000] ^= 1;
    assert_eq!(cost(page), 134);
    page[100..3000].rotate_right(163);
    random.fill(&mut page[100..263]);
    assert!(cost(page) < 163 + 150, "the rows before one were shifted");
    page[96..].as_chunks_mut::<125>().0.reverse();
    assert!(cost(page) < 400, "all rows were reordered");
}

#[test]
fn many_databases_share_a_bounded_number_of_slots() {
    // The second encoder takes over from the first, as after a restart with more memory.
    let mut pair = Pair::default();
    for (bytes, slots, busy_max) in [(4 << 20, 1024, 160), (1 << 30, SLOTS_MAX, 140)] {
        pair.0 = Encoder::within(bytes);
        let (mut busy, database) = (0, |n: u64| u128::from(n + 9).to_le_bytes());
        for seq in 0..5000 {
            pair.check(&update(LocalId::from_bytes(database(seq % 4500)), seq, 1));
            busy += pair.check(&update(LocalId::CATALOGUE, seq, 1));
        }
        let held = [pair.0.numbers.len(), pair.0.slots.len(), pair.1.slots.len()];
        assert_eq!(held, [slots; 3]);
        assert!(busy < 5000 * busy_max, "{busy} bytes");
    }
}

#[test]
fn a_damaged_delta_gives_its_record_or_an_error() {
    let (mut random, mut page) = (seeded(), [0; PAGE_SIZE]);
    for _ in 0..3000 {
        let mut pair = Pair::default();
        pair.check(&record(LocalId::CATALOGUE, 1, &[(1, page)], b"one"));
        change(&mut random, &mut page);
        let payload = record(LocalId::CATALOGUE, 2, &[(1, page)], b"other");
        let mut bytes = Vec::new();
        pair.0.encode(&payload).unwrap().put(&mut bytes).unwrap();
        let from = random.usize(..bytes.len().min(140));
        change(&mut random, &mut bytes[from..]);
        if let Ok(Some(delta)) = Delta::get(&mut &bytes[..])
            && let Ok(decoded) = pair.1.decode(&delta)
        {
            assert_eq!(decoded, payload);
        }
    }
}

/// Records whose deltas reset slots, and have both kinds of edit.
pub(crate) fn golden_payloads() -> [StoredPayload; 2] {
    let text = b"a row that is long enough to be found again after it has moved";
    [(1, 4000, &b"[1]"[..]), (2, 3000, b"[20]")].map(|(seq, at, answer)| {
        let mut page = [0; PAGE_SIZE];
        page[at..at + text.len()].copy_from_slice(text);
        record(LocalId::CATALOGUE, seq, &[(2, page)], answer)
    })
}
