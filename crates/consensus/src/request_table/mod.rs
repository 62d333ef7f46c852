//! The committed requests of a database and their answers. With this table, a write that is retried counts once.
//!
//! The table is part of the replicated state. Every transaction record names its request and carries its answer, and
//! every voter fills its table in log order. The file `requests` is written before the log is purged, so the file and the
//! rest of the log always give the whole table.
//!
//! A request stays for at least [`AGE_MAX_MS`], unless [`COUNT_MAX`] others follow it. Its answer stays until younger
//! answers fill [`ANSWERS_BYTES_MAX`], or the node lacks the memory. So voters may differ in their answers, but not in their requests.
//! A later retry is a new request.
//!
//! # Age
//!
//! A leader's clock can jump, and its successor's clock can be far ahead. So a request's age comes from the timestamps in
//! the log, and not from the local clock:
//!
//! ```text
//! age = sum of min(max(0, stamp - stamp before), STEP_MAX_MS), over the requests after it
//! ```
//!
//! A jump forward ages the requests by at most one step, which is less than an election takes. A jump back does not age
//! them. If requests are rarer than one per step, each stays until `AGE_MAX_MS / STEP_MAX_MS` others have followed. The
//! table alone gives all ages, so every voter forgets the same request at the same log index.

mod after_recovery;
mod moved;
mod shared_queue;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

use bytes::{Buf, BufMut, Bytes};
use tidemark_engine::Finding;
use tidemark_host::budget::Reservation;
use tidemark_host::{DiskPath, if_there};
use tidemark_protocol::transaction::{get_position, put_position};
use tidemark_protocol::{Position, RequestId, Transaction};

pub use self::after_recovery::RestoredRequests;
use self::shared_queue::SharedQueue;
use crate::entry::command::TABLE_MAGIC as MAGIC;
use crate::offline::voter_files::inspect_file;

/// Requests remembered per database. About 130 bytes each.
const COUNT_MAX: usize = 1_000_000;
/// Bytes of answers kept per database.
const ANSWERS_BYTES_MAX: usize = 32 << 20;
/// Bytes of answers that a database keeps without asking the node's budget.
const ANSWERS_BYTES_FREE: usize = 64 << 10;
/// Milliseconds for which a request is remembered, at least.
const AGE_MAX_MS: u64 = 15 * 60 * 1000;
/// The most time that counts between two requests. It bounds the effect of a clock that jumps.
const STEP_MAX_MS: u64 = 1000;

const FILE: &str = "requests";
/// The file of a peer's table, until it replaces ours.
const FETCHED: &str = "requests-fetched";
/// The size of the largest file.
pub const TABLE_BYTES_MAX: usize =
    MAGIC.len() + 4 + COUNT_MAX * RECORD_BYTES + ANSWERS_BYTES_MAX + 4;
/// Bytes of a record in the file before its answer.
const RECORD_BYTES: usize = 16 + 20 + 8 + 4;

/// Stores a peer's table durably beside ours, until [`adopt_fetched`]. Returns false if the bytes are not a table.
pub fn keep_fetched(directory: &DiskPath, table: &Bytes) -> io::Result<bool> {
    if decode(table).is_none() {
        return Ok(false);
    }
    directory.join(FETCHED).replace(table)?;
    Ok(true)
}

/// Replaces our table by the one that [`keep_fetched`] stored. This must be durable before the content that it belongs to.
/// A table that is ahead names only committed requests, which a replay of the log does not add twice. A table that is
/// behind would lack requests that the log no longer has.
pub fn adopt_fetched(directory: &DiskPath) -> io::Result<()> {
    directory
        .join(FETCHED)
        .rename_durably(&directory.join(FILE))
}

/// The result of a committed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedRequest {
    pub position: Position,
    /// The `result` array that the client got, if it was short and young enough to keep.
    pub answer: Option<Bytes>,
    /// The timestamp of the record, by the clock of the leader that made it.
    at_ms: u64,
}

impl CommittedRequest {
    fn is_after(&self, position: Option<Position>) -> bool {
        position.is_none_or(|position| !position.reached(&self.position))
    }

    fn of(transaction: &Transaction) -> Self {
        let (header, answer) = (transaction.header(), transaction.answer());
        Self {
            position: header.next,
            // A copy: the answer alone would keep the whole record, pages and all, in memory.
            answer: (!answer.is_empty()).then(|| Bytes::copy_from_slice(&answer)),
            at_ms: header.proposed_at_ms,
        }
    }
}

/// The committed requests of one database.
#[derive(Debug, Default)]
pub struct RequestTable {
    /// In commit order, oldest first.
    order: SharedQueue<(RequestId, CommittedRequest)>,
    /// The number of each in `order`. A hash table would stop the writer whenever it doubles.
    numbers: BTreeMap<RequestId, usize>,
    /// The age of the oldest request.
    age_ms: u64,
    /// No answer is kept before this number: the oldest answers go first.
    answered_from: usize,
    answers_bytes: usize,
    /// The memory of the answers. Only the table of an open database has it.
    memory: Option<Reservation>,
    /// The file has the requests before this number.
    saved: usize,
    /// From this number on, positions never go back. A replay of the log can add requests again that were forgotten.
    sorted_from: usize,
}

/// A snapshot of the table, for another thread to write. It can have 80 MB.
#[derive(Debug)]
pub struct TableSnapshot {
    order: SharedQueue<(RequestId, CommittedRequest)>,
    /// Whether the positions never go back.
    is_sorted: bool,
}

/// Proof that a snapshot is durable.
#[derive(Clone, Copy, Debug)]
pub struct Saved(usize);

impl TableSnapshot {
    /// Returns the requests with the timestamps of their records, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = (RequestId, u64)> {
        let all = self.order.iter().rev();
        all.map(|(request, it)| (*request, it.at_ms))
    }

    /// Makes it durable. Blocks.
    pub fn save(self, directory: &DiskPath) -> io::Result<Saved> {
        directory.join(FILE).replace(&self.encode_after(None))?;
        Ok(Saved(self.order.numbers().end))
    }

    /// Encodes the requests that a table lacks whose [newest](RequestTable::newest) one led to `known`. If none of these
    /// led there, it encodes all.
    pub fn encode_after(&self, known: Option<Position>) -> Vec<u8> {
        let known = known.filter(|at| self.order.iter().rev().any(|(_, it)| it.position == *at));
        encode(|| self.order.iter().filter(|(_, it)| it.is_after(known)))
    }
}

impl RequestTable {
    /// Reads the table that [`RequestTable::save`] left in a database's directory.
    pub fn load(directory: &DiskPath) -> io::Result<Self> {
        let Some(bytes) = if_there(directory.join(FILE).read())? else {
            return Ok(Self::default());
        };
        let decoded = Self::decode(&bytes);
        // A copy that is marked as damaged is fetched with its table before it answers anything.
        if decoded.is_none() && tidemark_engine::is_marked(directory) {
            return Ok(Self::default());
        }
        decoded.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} is not a table of requests. Put a sound copy back, or remove it: then the retry of an earlier write may \
                     run twice",
                    directory.join(FILE).display()
                ),
            )
        })
    }

    /// Keeps only the answers that this reservation can grow to, from now on.
    #[must_use]
    pub fn within(mut self, memory: Reservation) -> Self {
        self.memory = Some(memory);
        self.fit_answers();
        self
    }

    fn fit_answers(&mut self) {
        while let Some(memory) = &mut self.memory {
            let wanted = self.answers_bytes.saturating_sub(ANSWERS_BYTES_FREE);
            memory.shrink(memory.amount().saturating_sub(wanted));
            if memory.amount() == wanted || memory.try_grow(wanted - memory.amount()) {
                return;
            }
            self.forget_oldest_answer();
        }
    }

    /// Returns `None` if the bytes are not a table.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(&Bytes::copy_from_slice(bytes))
    }

    /// Makes the table durable. Blocks.
    pub fn save(&mut self, directory: &DiskPath) -> io::Result<()> {
        if let Some(table) = self.unsaved() {
            self.note_saved(table.save(directory)?);
        }
        Ok(())
    }

    /// Returns a snapshot if the file lacks a part of the table.
    pub fn unsaved(&self) -> Option<TableSnapshot> {
        (self.saved < self.order.numbers().end).then(|| self.snapshot())
    }

    pub fn snapshot(&self) -> TableSnapshot {
        TableSnapshot {
            order: self.order.clone(),
            is_sorted: self.sorted_from <= self.order.numbers().start,
        }
    }

    /// The position of the request that was added last. The table has seen every request up to there.
    pub fn newest(&self) -> Option<Position> {
        self.order.iter().next_back().map(|(_, it)| it.position)
    }

    /// Adds the later requests of a peer's table.
    pub fn extend(&mut self, peers: &Self) {
        let newest = self.newest();
        for (request, outcome) in peers.order.iter().filter(|(_, it)| it.is_after(newest)) {
            self.add(*request, outcome.clone());
        }
    }

    pub fn note_saved(&mut self, Saved(end): Saved) {
        self.saved = end;
    }

    /// The outcome of an earlier try.
    pub fn get(&self, request: &RequestId) -> Option<&CommittedRequest> {
        self.numbers
            .get(request)
            .map(|number| &self.order[*number].1)
    }

    /// Adds the request of a committed transaction, or those that it brings from another cell.
    pub fn note(&mut self, transaction: &Transaction) {
        if let Some(request) = transaction.header().request {
            self.add(request, CommittedRequest::of(transaction));
        } else if let Some(table) = moved::table_of(transaction) {
            for (request, outcome) in table.order.iter() {
                self.add(*request, outcome.clone());
            }
        }
    }

    fn add(&mut self, request: RequestId, outcome: CommittedRequest) {
        self.insert(request, outcome);
        while self.answers_bytes > ANSWERS_BYTES_MAX {
            self.forget_oldest_answer();
        }
        while self.order.len() > COUNT_MAX || self.age_ms > AGE_MAX_MS {
            self.forget_oldest();
        }
        self.fit_answers();
    }

    fn insert(&mut self, request: RequestId, outcome: CommittedRequest) {
        let Entry::Vacant(number) = self.numbers.entry(request) else {
            return; // the log repeats after a restart what the file has
        };
        number.insert(self.order.numbers().end);
        self.answers_bytes += outcome.answer.as_ref().map_or(0, Bytes::len);
        if let Some((_, before)) = self.order.iter().next_back() {
            self.age_ms += step_ms(before.at_ms, outcome.at_ms);
            if !outcome.position.reached(&before.position) {
                self.sorted_from = self.order.numbers().end;
            }
        }
        self.order.push_back((request, outcome));
    }

    fn forget_oldest(&mut self) {
        if self.answered_from == self.order.numbers().start {
            self.forget_oldest_answer();
        }
        let (request, outcome) = self.order.pop_front().expect("over a bound, so not empty");
        self.numbers.remove(&request);
        if let Some((_, next)) = self.order.iter().next() {
            self.age_ms -= step_ms(outcome.at_ms, next.at_ms);
        }
    }

    fn forget_oldest_answer(&mut self) {
        let (_, outcome) = &mut self.order[self.answered_from];
        self.answers_bytes -= outcome.answer.take().map_or(0, |answer| answer.len());
        self.answered_from += 1;
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        encode(|| self.order.iter())
    }
}

fn encode<'a, I>(requests: impl Fn() -> I) -> Vec<u8>
where
    I: Iterator<Item = &'a (RequestId, CommittedRequest)>,
{
    let count = requests().count();
    let mut to = Vec::with_capacity(64 + count * 256);
    to.put_slice(MAGIC);
    to.put_u32_le(u32::try_from(count).expect("bounded by COUNT_MAX"));
    for (request, outcome) in requests() {
        let CommittedRequest {
            position,
            answer,
            at_ms,
        } = outcome;
        to.put_slice(&request.to_bytes());
        put_position(&mut to, position);
        to.put_u64_le(*at_ms);
        let answer = answer.as_deref().unwrap_or_default();
        to.put_u32_le(u32::try_from(answer.len()).expect("bounded by ANSWER_BYTES_MAX"));
        to.put_slice(answer);
    }
    let crc = crc32fast::hash(&to);
    to.put_u32_le(crc);
    to
}

/// How much older a request becomes between these two stamps.
fn step_ms(before_ms: u64, after_ms: u64) -> u64 {
    after_ms.saturating_sub(before_ms).min(STEP_MAX_MS)
}

fn decode(bytes: &Bytes) -> Option<RequestTable> {
    let split = bytes.len().checked_sub(4)?;
    let mut tail = bytes.slice(split..);
    let mut from = bytes.slice(..split);
    if tail.get_u32_le() != crc32fast::hash(&from) || from.len() < MAGIC.len() + 4 {
        return None;
    }
    if from.split_to(MAGIC.len()) != MAGIC[..] {
        return None;
    }
    let count = from.get_u32_le() as usize;
    let mut requests = RequestTable::default();
    for _ in 0..count.min(COUNT_MAX) {
        if from.len() < RECORD_BYTES {
            return None;
        }
        let mut request = [0; 16];
        from.copy_to_slice(&mut request);
        let position = get_position(&mut from);
        let at_ms = from.get_u64_le();
        let length = from.get_u32_le() as usize;
        if from.len() < length {
            return None;
        }
        let answer = from.split_to(length);
        // A copy, because one answer would keep the whole file in memory.
        let answer = (!answer.is_empty()).then(|| Bytes::copy_from_slice(&answer));
        let outcome = CommittedRequest {
            position,
            answer,
            at_ms,
        };
        requests.insert(RequestId::from_bytes(request), outcome);
    }
    requests.saved = requests.order.len();
    from.is_empty().then_some(requests)
}

/// Checks the request table in a database's directory, while no process has it open.
pub fn inspect_requests(directory: &DiskPath) -> Vec<Finding> {
    let mut findings = Vec::new();
    inspect_file(&directory.join(FILE), &mut findings, |bytes| {
        RequestTable::decode(bytes).ok_or("its parts do not fit")
    });
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;
    use tidemark_protocol::{
        Epoch, LocalId, PAGE_SIZE, PageNo, Seq, StateChecksum, TransactionBuilder,
        TransactionHeader,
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
        for (number, is_sorted, count) in [(4, true, 0), (5, true, 1), (1, false, 1), (6, false, 2)]
        {
            requests.note(&transaction(number, 0, b"[]"));
            let snapshot = requests.snapshot();
            assert_eq!(snapshot.is_sorted, is_sorted);
            assert_eq!(
                snapshot.bytes_between(at(5), at(9)),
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
            let sent = RequestTable::decode(&peers.snapshot().encode_after(known)).unwrap();
            assert_eq!(sent.order.len(), count);
            let mut own = RequestTable::decode(&table(90).encode()).unwrap();
            own.extend(&sent);
            assert_eq!(own.encode(), peers.encode());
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
        let between = table(9).snapshot().encode_between(at(2), at(5));
        let record = pages.finish_with(header, &between).unwrap();
        let mut own = table(2);
        // The second time is the replay after a restart.
        for _ in 0..2 {
            own.note(&record);
            assert_eq!(own.encode(), table(5).encode());
        }

        let command = Command::Transaction(record);
        let stored = Bytes::from_static(include_bytes!("../../testdata/entry-21"));
        assert_eq!((command.kind(), command.body()), (21, &stored));
        assert_eq!(Command::decode(21, stored), Ok(command));
        let other = transaction(1, 1, b"[]").encoded().clone();
        assert_eq!(Command::decode(21, other), Err(CommandError::Moved));
    }

    #[test]
    fn tables_that_share_little_memory_keep_all_requests_and_their_newest_answers() {
        use tidemark_host::budget::{Holder, Pool};

        let (pool, answer) = (Pool::new(100 << 10), [b' '; 10 << 10]);
        let within =
            |table: RequestTable| table.within(Reservation::empty(pool.clone(), Holder::COMMIT));
        let answered = |table: &RequestTable| {
            let has_answer = |number: &u64| table.get(&id(*number)).unwrap().answer.is_some();
            Vec::from_iter((0..50).filter(has_answer))
        };
        let [mut first, mut whole] = [within(table(0)), table(0)];
        for number in 0..50 {
            first.note(&transaction(number, number, &answer));
            whole.note(&transaction(number, number, &answer));
        }
        assert_eq!(answered(&first), Vec::from_iter(34..50));
        let loaded = within(RequestTable::decode(&whole.encode()).unwrap());
        assert_eq!(answered(&loaded), Vec::from_iter(44..50));
        drop((first, loaded));
        assert_eq!(pool.used(), 0);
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
            loaded.get(&id(42)).unwrap().answer,
            Some(Bytes::from_static(b"[42]"))
        );
        assert_eq!(loaded.get(&id(42)).unwrap().position, at(43));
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
        by_count.note(&transaction(many, 0, b"[]"));
        assert_eq!(by_count.order.len(), COUNT_MAX);
        assert!(by_count.get(&id(10)).is_none() && by_count.get(&id(11)).is_some());

        let mut by_age = table(10);
        let steps = AGE_MAX_MS / STEP_MAX_MS;
        for step in 1..=steps {
            by_age.note(&transaction(9 + step, 5 + step * STEP_MAX_MS, b"[]"));
        }
        // The first step took it from 9 ms to 1005 ms.
        assert!(by_age.get(&id(4)).is_none() && by_age.get(&id(5)).is_some());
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

        // Ages come from the table alone: one that is read back goes on in the same way.
        let mut loaded = decode(&requests.encode().into()).unwrap();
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
        assert_eq!(requests.get(&id(4)).unwrap().answer, None);
        assert!(requests.get(&id(5)).unwrap().answer.is_some());
    }

    #[test]
    fn peers_table_takes_the_place_of_ours_and_a_damaged_one_does_not() {
        let directory = TempDir::new().unwrap();
        table(3).save(directory.path()).unwrap();
        let theirs = Bytes::from(table(7).encode());
        assert!(!keep_fetched(directory.path(), &theirs.slice(1..)).unwrap());
        assert!(keep_fetched(directory.path(), &theirs).unwrap());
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
}
