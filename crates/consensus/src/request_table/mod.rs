//! The request table deduplicates retried writes. It maps the ids of a database's recently committed requests to their responses.
//!
//! Every transaction in the Raft log carries its request id and response, so all voters build the same table. The table is saved to
//! the file `requests` before the Raft log is purged.
//!
//! An id is kept for at least 15 minutes, unless [`COUNT_MAX`] newer ones arrive first. After that, a retry runs as a new request,
//! unless it states its age. Responses are evicted earlier if they exceed [`ANSWERS_BYTES_MAX`] or memory is short.
//!
//! When memory is short, the oldest ids also go to a temporary file ([`spill`]). They then expire in batches, and so slightly later.
//!
//! # Age
//!
//! Clocks can jump, and differ between leaders. So a request's age is computed from the timestamps in the log, with each gap capped:
//!
//! ```text
//! age = sum of min(max(0, stamp - stamp before), STEP_MAX_MS), over the requests after it
//! ```
//!
//! A forward jump thus adds at most `STEP_MAX_MS`, and [`AGE_MAX_MS`] includes a minute's margin for that. A backward jump adds
//! nothing. In a rarely written database, an id stays until `AGE_MAX_MS / STEP_MAX_MS` others have followed. All voters compute the
//! same ages.

mod after_recovery;
mod encoding;
mod moved;
mod shared_queue;
mod snapshot;
mod spill;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidemark_engine::Finding;
use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::{LocalId, Position, RequestId, Transaction};

pub use self::after_recovery::RestoredRequests;
pub use self::encoding::EncodedTable;
use self::encoding::{RECORD_BYTES, decode, is_damage};
use self::shared_queue::SharedQueue;
pub use self::snapshot::{TableSnapshot, unreadable_requests};
use self::spill::{Spill, SpilledBatch};
use crate::entry::command::REQUEST_TABLE_MAGIC as MAGIC;
use crate::offline::voter_files::inspect_file;

/// The most requests kept per database.
const COUNT_MAX: usize = 1_000_000;
/// Requests that a database may always keep in memory, even if the node's budget is exhausted.
const COUNT_GUARANTEED: usize = 1024;
/// The memory that a request takes, without its answer.
const REQUEST_BYTES: usize = 144;
/// The most requests in one spilled batch. Looking up one of them reads the whole batch.
const PART_COUNT_MAX: usize = 16 << 10;
/// Bytes of answers kept per database.
const ANSWERS_BYTES_MAX: usize = 28 << 20;
/// Bytes of answers and digests in an encoded table.
const ANSWERS_AND_DIGESTS_BYTES_MAX: usize = 32 << 20;
/// Bytes of answers that a database may always keep, even if the node's budget is exhausted.
const ANSWERS_BYTES_GUARANTEED: usize = 64 << 10;
/// The age at which a request is evicted.
const AGE_MAX_MS: u64 = 16 * 60 * 1000;
/// The most that one gap between requests adds to the age of older ones. It bounds the effect of a clock jump. A smaller value would
/// make requests expire too slowly in rarely written databases.
const STEP_MAX_MS: u64 = 10_000;

const FILE: &str = "requests";
/// The file of a peer's table, until it replaces ours.
const FETCHED_FILE: &str = "requests-fetched";
/// The maximum size of an encoded request table.
pub const TABLE_BYTES_MAX: usize =
    MAGIC.len() + 4 + COUNT_MAX * RECORD_BYTES + ANSWERS_AND_DIGESTS_BYTES_MAX + 4;

/// Replaces the local request table with the one fetched from a peer, which [`TableSnapshot::keep_fetched`] stored.
///
/// Call it before installing the fetched database. After a crash, a table that is ahead of the database is harmless, but one that is
/// behind would lack requests that the Raft log no longer has.
pub fn adopt_fetched(directory: &DiskPath) -> io::Result<()> {
    directory
        .join(FETCHED_FILE)
        .rename_durably(&directory.join(FILE))
}

/// The result of a committed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedRequest {
    pub position: Position,
    /// The `result` array that the client got, if it was small and recent enough to keep.
    pub answer: Option<Bytes>,
    /// The timestamp of the record, by the clock of the leader that made it.
    pub at_ms: u64,
}

impl CommittedRequest {
    fn is_after(&self, position: Option<Position>) -> bool {
        position.is_none_or(|position| !position.reached(&self.position))
    }

    fn of(transaction: &Transaction) -> Self {
        let (header, answer) = (transaction.header(), transaction.answer());
        Self {
            position: header.next,
            // Copy the answer: a slice would keep the whole record and its pages in memory.
            answer: (!answer.is_empty()).then(|| Bytes::copy_from_slice(&answer)),
            at_ms: header.proposed_at_ms,
        }
    }
}

type Request = (RequestId, CommittedRequest);

/// The committed requests of one database.
#[derive(Debug, Default)]
pub struct RequestTable {
    /// The older requests that were spilled to temporary files, oldest first.
    spilled: VecDeque<Arc<SpilledBatch>>,
    /// The requests in memory. They are in commit order, oldest first.
    order: SharedQueue<Request>,
    /// Maps each request id to its number in `order`. A hash table would stall the writer whenever it resizes.
    numbers: BTreeMap<RequestId, usize>,
    /// The age of the oldest request in memory.
    age_ms: u64,
    /// The table's logical clock: the age that the first request ever added would have by now.
    elapsed_ms: u64,
    /// Requests before this number have no answer, because the oldest answers are evicted first.
    answered_from: usize,
    answers_bytes: usize,
    memory: Option<Memory>,
    /// The requests before this number are saved in the table's file.
    saved: usize,
    /// From this number on, positions never decrease. A log replay can add evicted requests again, out of order.
    sorted_from: usize,
}

/// The budget reservations and the spill file of an open database's request table.
#[derive(Debug)]
struct Memory {
    answers: Reservation,
    requests: Reservation,
    /// The memory up to `COUNT_GUARANTEED` and `ANSWERS_BYTES_GUARANTEED`, which is never denied. It is charged to the budget for open databases.
    baseline: Reservation,
    spill: Spill,
    /// After a failed spill, the request number at which to retry.
    spill_again_at: usize,
}

/// Proof that a snapshot is durable.
#[derive(Clone, Copy, Debug)]
pub struct Saved(usize);

impl RequestTable {
    /// Reads the table that [`RequestTable::save`] left in a database's directory, all of it into memory.
    pub fn load(directory: &DiskPath) -> io::Result<Self> {
        Self::load_into(Self::default, directory)
    }

    /// Reads the table when a database opens, using only as much memory as the budget allows.
    pub fn open(directory: &DiskPath, budget: &Budget, database: LocalId) -> io::Result<Self> {
        Self::load_into(|| Self::empty(directory, budget, database), directory)
    }

    /// Returns an empty table that spills to a database's directory when the budget is exhausted.
    pub fn empty(directory: &DiskPath, budget: &Budget, database: LocalId) -> Self {
        let holder = Holder::of(database);
        Self {
            memory: Some(Memory {
                answers: Reservation::empty(budget.kept_answer_bytes.clone(), holder),
                requests: Reservation::empty(budget.request_id_bytes.clone(), holder),
                baseline: Reservation::empty(budget.open_database_bytes.clone(), holder),
                spill: Spill::new(
                    directory.clone(),
                    budget.file_handles.databases.clone(),
                    holder,
                ),
                spill_again_at: 0,
            }),
            ..Self::default()
        }
    }

    fn load_into(empty: impl Fn() -> Self, directory: &DiskPath) -> io::Result<Self> {
        let Some(file) = if_exists(directory.join(FILE).open())? else {
            return Ok(empty());
        };
        match empty().read(BufReader::new(file)) {
            // Ignore a corrupt table if the database is marked as damaged: both are fetched from a peer before it serves again.
            Err(error) if is_damage(&error) && tidemark_engine::is_marked_damaged(directory) => {
                Ok(empty())
            }
            Err(error) if is_damage(&error) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} is not a table of requests. Put a sound copy back, or remove it: then the retry of an earlier write may \
                     run twice",
                    directory.join(FILE).display()
                ),
            )),
            read => read,
        }
    }

    /// Returns `None` if the bytes are not a table.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::default().read(bytes).ok()
    }

    fn read(mut self, from: impl Read) -> io::Result<Self> {
        decode(from, |request, outcome| {
            self.insert(request, outcome);
            self.shrink_to_budget();
        })?;
        self.saved = self.order.numbers().end;
        Ok(self)
    }

    /// Makes the table durable. Blocks.
    pub fn save(&mut self, directory: &DiskPath) -> io::Result<()> {
        if let Some(table) = self.unsaved() {
            self.note_saved(table.save(directory)?);
        }
        Ok(())
    }

    /// Whether the table has more than a database may always keep.
    pub fn is_large(&self) -> bool {
        self.order.len() > COUNT_GUARANTEED
            || self.answers_bytes > ANSWERS_BYTES_GUARANTEED
            || !self.spilled.is_empty()
    }

    /// Returns a snapshot if the file lacks a part of the table.
    pub fn unsaved(&self) -> Option<TableSnapshot> {
        (self.saved < self.order.numbers().end).then(|| self.snapshot())
    }

    pub fn snapshot(&self) -> TableSnapshot {
        TableSnapshot {
            spilled: self.spilled.clone(),
            order: self.order.clone(),
            is_sorted: self.sorted_from <= self.first_number(),
        }
    }

    /// The position of the request that was added last. The table has seen every request up to there.
    pub fn newest(&self) -> Option<Position> {
        self.order.iter().next_back().map(|(_, it)| it.position)
    }

    /// Adds the later requests of a peer's table.
    pub fn extend(&mut self, peers: &EncodedTable) {
        let newest = self.newest();
        peers.for_each(|request, outcome| {
            if outcome.is_after(newest) {
                self.add(request, outcome);
            }
        });
    }

    pub fn note_saved(&mut self, Saved(end): Saved) {
        self.saved = end;
    }

    /// Returns the request that was committed under this id. Blocks if that was spilled to a file.
    pub fn get(&self, request: &RequestId) -> io::Result<Option<(RequestId, CommittedRequest)>> {
        if let Some(number) = self.numbers.get(request) {
            return Ok(Some(self.order[*number].clone()));
        }
        spill::find(&self.spilled, request)
    }

    /// If the table is full, and so evicts requests early, returns the minimum time span that it still covers.
    pub fn span_if_full(&self) -> Option<Duration> {
        let count = self.order.numbers().end - self.first_number();
        let oldest = self.spilled.front();
        let span_ms = oldest.map_or(self.age_ms, |part| self.elapsed_ms - part.before_ms);
        // A full table loses one request when it is encoded, to make room for the digests.
        (count + 1 >= COUNT_MAX).then(|| Duration::from_millis(span_ms))
    }

    /// Returns a table that is full of placeholders from the time `at_ms`. It spares a test a million writes.
    #[doc(hidden)]
    pub fn full_for_test(position: Position, at_ms: u64) -> Self {
        let mut table = Self::default();
        let outcome = CommittedRequest {
            position,
            answer: None,
            at_ms,
        };
        let placeholder = (RequestId::from_bytes([0xff; 16]), outcome);
        for _ in 0..COUNT_MAX {
            table.order.push_back(placeholder.clone());
        }
        table
    }

    /// Adds the request of a committed transaction, or those that it brings from another cell.
    pub fn note(&mut self, transaction: &Transaction) {
        if let Some(request) = transaction.header().request {
            self.add(request, CommittedRequest::of(transaction));
        } else if let Some(table) = moved::table_of(transaction) {
            table.for_each(|request, outcome| self.add(request, outcome));
        }
    }

    fn add(&mut self, request: RequestId, outcome: CommittedRequest) {
        if spill::is_replayed(&self.spilled, &request, outcome.position) {
            return;
        }
        self.insert(request, outcome);
        while self.answers_bytes > ANSWERS_BYTES_MAX {
            self.evict_oldest_answer();
        }
        while self.order.len() > COUNT_MAX || self.age_ms > AGE_MAX_MS {
            self.evict_oldest();
        }
        while self.spilled.front().is_some_and(|part| {
            self.order.numbers().end - part.numbers.end >= COUNT_MAX
                || self.elapsed_ms - part.before_ms > AGE_MAX_MS
        }) {
            self.spilled.pop_front();
        }
        self.shrink_to_budget();
    }

    fn insert(&mut self, request: RequestId, outcome: CommittedRequest) {
        let Entry::Vacant(number) = self.numbers.entry(request) else {
            return; // the log repeats after a restart what the file has
        };
        number.insert(self.order.numbers().end);
        self.answers_bytes += outcome.answer.as_ref().map_or(0, Bytes::len);
        if let Some((_, before)) = self.order.iter().next_back() {
            let step_ms = step_ms(before.at_ms, outcome.at_ms);
            self.age_ms += step_ms;
            self.elapsed_ms += step_ms;
            if !outcome.position.reached(&before.position) {
                self.sorted_from = self.order.numbers().end;
            }
        }
        self.order.push_back((request, outcome));
    }

    fn evict_oldest(&mut self) {
        if self.answered_from == self.order.numbers().start {
            self.evict_oldest_answer();
        }
        let (request, outcome) = self.order.pop_front().expect("over a bound, so not empty");
        self.numbers.remove(&request);
        if let Some((_, next)) = self.order.iter().next() {
            self.age_ms -= step_ms(outcome.at_ms, next.at_ms);
        }
    }

    fn evict_oldest_answer(&mut self) {
        let (_, outcome) = &mut self.order[self.answered_from];
        self.answers_bytes -= outcome.answer.take().map_or(0, |answer| answer.len());
        self.answered_from += 1;
    }

    /// Evicts answers and spills requests until the table fits into the budget.
    fn shrink_to_budget(&mut self) {
        while let Some(memory) = &mut self.memory
            && !resize(
                &mut memory.answers,
                self.answers_bytes.saturating_sub(ANSWERS_BYTES_GUARANTEED),
            )
        {
            self.evict_oldest_answer();
        }
        // A larger table keeps more requests in memory, so that it has few spilled parts to search.
        let kept = (self.order.numbers().end - self.first_number()) / 32;
        while let Some(memory) = &mut self.memory
            && !resize(
                &mut memory.requests,
                self.order.len().saturating_sub(kept.max(COUNT_GUARANTEED)) * REQUEST_BYTES,
            )
            && self.order.numbers().end >= memory.spill_again_at
        {
            if let Err(error) = self.spill_oldest() {
                tracing::warn!(%error, "cannot move request ids to a temporary file, so they stay in memory");
            }
        }
        if let Some(memory) = &mut self.memory {
            let ids = self.order.len().min(COUNT_GUARANTEED) * REQUEST_BYTES;
            (memory.baseline).resize(ids + self.answers_bytes.min(ANSWERS_BYTES_GUARANTEED));
        }
    }

    fn spill_oldest(&mut self) -> io::Result<()> {
        let (first, numbers) = (self.first_number(), self.order.numbers());
        let count = (numbers.len() / 2).min(PART_COUNT_MAX);
        let memory = self
            .memory
            .as_mut()
            .expect("only a table with a budget spills");
        let requests = self.order.iter().take(count);
        let written = memory
            .spill
            .write(requests, numbers.start, numbers.end - first);
        let mut part =
            written.inspect_err(|_| memory.spill_again_at = numbers.end + PART_COUNT_MAX)?;
        for _ in 0..count {
            self.evict_oldest();
        }
        part.before_ms = self.elapsed_ms - self.age_ms;
        self.spilled.push_back(Arc::new(part));
        Ok(())
    }

    /// Returns the number of the oldest request, in memory or not.
    fn first_number(&self) -> usize {
        let spilled = self.spilled.front().map(|part| part.numbers.start);
        spilled.unwrap_or(self.order.numbers().start)
    }
}

/// Tries to resize a reservation to `bytes`. Returns whether that succeeded.
fn resize(memory: &mut Reservation, bytes: usize) -> bool {
    memory.shrink(memory.amount().saturating_sub(bytes));
    memory.amount() == bytes || memory.try_grow(bytes - memory.amount())
}

/// How much a request ages between these two timestamps.
fn step_ms(before_ms: u64, after_ms: u64) -> u64 {
    after_ms.saturating_sub(before_ms).min(STEP_MAX_MS)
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
mod tests;
