//! For the recovery of a lost cell: merges the Raft logs of the surviving voters into the transactions to replay.
//!
//! # Choosing entries
//!
//! A voter's commit index lags, so even its last entries may have been acknowledged to clients. All are therefore replayed, as a new
//! Raft leader would. That is safe for unacknowledged writes too, because their clients saw an unknown outcome.
//!
//! An entry that its own log marks as committed is always kept. Any other is dropped if it was overwritten: if some log has a later
//! term at or before its index, or a committed entry of an earlier term at or after its index.
//!
//! # Choosing transactions
//!
//! As in the state machine, chunks are reassembled, and a transaction is skipped unless it builds on its database's current position.
//! The positions come from the voters' manifests, which list them as of one log index. After a gap in the log they are unknown, so
//! every transaction is kept unless a later manifest contradicts it.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use tidemark_engine::{Spill, genesis_position};
use tidemark_host::{DiskPath, Threads, wait_on};
use tidemark_protocol::transaction::{RecordAssembler, TransactionHeader};
use tidemark_protocol::{LocalId, PAGE_SIZE, Position, Term, Transaction};

use super::place::RecordLocation;
use super::salvage::{Entry, Kind, SalvagedLog, TRANSACTION_BYTES_MIN};
use crate::codec::damaged;
use crate::entry::Proposal;
use crate::entry::interleaved_reassembly::{InterleavedReassembly, OwnCommand};
use crate::entry::reassembly::{Reassembled, Reassembly};
use crate::{Command, Disk, LogIndex, Manifest};

/// The merged content of the logs of some voters of one cell.
#[derive(Debug, Default)]
pub struct Replay {
    /// The transactions of each database, in the order of the log.
    pub transactions: HashMap<LocalId, Vec<LoggedTransaction>>,
    /// Positions that databases had, according to the manifests and to damaged entries.
    pub positions: HashMap<LocalId, Vec<Position>>,
    /// A sentence for each gap that may hide transactions of any database.
    pub gaps: Vec<String>,
    /// Whether the logs of a majority of the voters are present, with no data lost at their ends.
    pub has_majority: bool,
}

/// A transaction in the log.
#[derive(Clone, Debug)]
pub struct LoggedTransaction {
    pub header: TransactionHeader,
    /// Whether any voter's log marks the transaction as committed.
    pub is_committed: bool,
    body: Body,
}

#[derive(Clone, Debug)]
enum Body {
    Entry(RecordLocation),
    /// The transaction was reassembled from chunks into an unnamed file.
    Joined(Transaction),
}

impl LoggedTransaction {
    /// Reads the whole transaction record, with its pages.
    pub fn read(&self) -> io::Result<Transaction> {
        match &self.body {
            Body::Joined(transaction) => Ok(transaction.clone()),
            Body::Entry(place) => match place.read()? {
                Proposal::Whole(Command::Transaction(read)) if *read.header() == self.header => {
                    Ok(read)
                }
                Proposal::Whole(_) | Proposal::Chunk(_) | Proposal::Interleaved(_) => {
                    Err(damaged("an entry of the log has changed"))
                }
            },
        }
    }
}

impl Replay {
    /// Merges the logs. Chunked transactions are reassembled in unnamed files in `scratch`.
    pub fn of(logs: &[&SalvagedLog], scratch: &DiskPath) -> io::Result<Self> {
        let entries = merge(logs);
        let manifests = logs.iter().filter_map(|log| log.manifest.as_ref());
        let manifests = manifests
            .filter_map(|manifest| manifest.index.map(|LogIndex(index)| (index, manifest)));
        let manifests: BTreeMap<_, _> = manifests.collect();
        let committed = logs.iter().map(|log| log.state.committed).max().flatten();
        let mut replay = Self::default();
        let mut chunks = Chunks::new(scratch);
        let mut positions = Some(HashMap::new());
        let (mut next, mut waiting) = (0, manifests.iter().peekable());
        for (index, entry) in &entries {
            while let Some((at, manifest)) = waiting.next_if(|(at, _)| *at < index) {
                positions = Some(replay.observe(manifest));
                next = at + 1;
            }
            if *index != next {
                positions = None;
            }
            next = index + 1;
            let Some((header, body)) = chunks.take(entry)? else {
                continue;
            };
            if let Some(positions) = &mut positions {
                let position = positions
                    .entry(header.database)
                    .or_insert(genesis_position());
                if *position != header.base {
                    continue;
                }
                *position = header.next;
            }
            let logged = LoggedTransaction {
                header,
                is_committed: committed.is_some_and(|id| *index <= id.index),
                body,
            };
            let of_database = replay.transactions.entry(header.database);
            of_database.or_default().push(logged);
        }
        for (_, manifest) in waiting {
            replay.observe(manifest);
        }
        let first = manifests.last_key_value().map_or(0, |(index, _)| index + 1);
        replay.find_gaps(logs, &entries, first);
        Ok(replay)
    }

    /// Notes the positions of a manifest, and drops the transactions so far that lead past them.
    fn observe(&mut self, manifest: &Manifest) -> HashMap<LocalId, Position> {
        for (database, transactions) in &mut self.transactions {
            let at = manifest.positions.get(database).copied();
            let at = at.unwrap_or_else(genesis_position);
            transactions.retain(|LoggedTransaction { header, .. }| {
                header.next == at || !header.next.reached(&at)
            });
        }
        for (database, position) in manifest.positions.iter() {
            self.positions.entry(*database).or_default().push(*position);
        }
        manifest
            .positions
            .iter()
            .map(|(id, at)| (*id, *at))
            .collect()
    }

    /// Looks for entries from `first` on that no log has. The manifests account for those before it.
    fn find_gaps(&mut self, logs: &[&SalvagedLog], entries: &BTreeMap<u64, &Entry>, first: u64) {
        let ids = logs
            .iter()
            .map(|log| log.state.last.max(log.state.committed));
        let end = ids.max().flatten().map_or(0, |last| last.index + 1);
        let mut explained: Vec<u64> = entries.range(first..).map(|(index, _)| *index).collect();
        for (index, (database, position)) in logs.iter().flat_map(|log| log.hints.range(first..)) {
            // Trust a damaged entry's hint only for a known database: the id itself may be corrupt.
            let is_known =
                self.transactions.contains_key(database) || self.positions.contains_key(database);
            if is_known && *index < end && !entries.contains_key(index) {
                self.positions.entry(*database).or_default().push(*position);
                explained.push(*index);
            }
        }
        explained.sort_unstable();
        let mut next = first;
        for index in explained.into_iter().chain([end]) {
            if next < index {
                let text = format!("no log has the entries {next} to {}", index - 1);
                self.gaps.push(text);
            }
            next = next.max(index + 1);
        }
        let voters = logs.iter().map(|log| log.voters).max().unwrap_or(0);
        let sound = logs.iter().filter(|log| log.lost_bytes == 0);
        self.has_majority = voters > 0 && sound.count() > voters / 2;
        // Check whether other logs cover the bytes that one has lost. Delta sizes differ between logs, so assume the minimum.
        let has_deltas = logs.iter().any(|log| log.has_deltas);
        let least = if has_deltas {
            TRANSACTION_BYTES_MIN
        } else {
            PAGE_SIZE as u64
        };
        let length = |entry: &Entry| match entry.kind {
            Kind::Transaction(_) if has_deltas => least,
            Kind::Transaction(_) | Kind::Chunk | Kind::Other => entry.place.length(),
        };
        for log in logs.iter().filter(|log| log.lost_bytes > 0) {
            let after = log.state.last.map_or(0, |last| last.index + 1);
            let later = entries.range(after.max(first)..);
            let found: u64 = later.map(|(_, entry)| length(entry)).sum();
            // The entries that a manifest covers have unknown lengths, so count the minimum for each.
            let found = found + first.saturating_sub(after) * least;
            let is_made_up_for =
                found > 0 && found + least > log.lost_bytes || self.has_majority && end > after;
            if !is_made_up_for {
                let text = log.damage().last().map_or("", String::as_str);
                self.gaps.push(format!("the end of a log is lost ({text})"));
            }
        }
    }
}

/// The entries of all logs that no log contradicts.
fn merge<'l>(logs: &[&'l SalvagedLog]) -> BTreeMap<u64, &'l Entry> {
    // The lowest index at which each term is known.
    let mut begins: BTreeMap<u64, u64> = BTreeMap::new();
    for log in logs {
        let ids = log
            .entries
            .iter()
            .map(|(index, entry)| (entry.term, *index));
        let purged = log.state.purged.map(|id| (id.term, id.index));
        for (term, index) in ids.chain(purged) {
            let first = begins.entry(term).or_insert(index);
            *first = index.min(*first);
        }
    }
    let committed: Vec<_> = logs.iter().filter_map(|log| log.state.committed).collect();
    let mut merged = BTreeMap::new();
    for log in logs {
        for (index, entry) in &log.entries {
            if log.state.committed.is_some_and(|id| *index <= id.index) {
                merged.insert(*index, entry);
                continue;
            }
            let mut later = begins.range(entry.term + 1..);
            let is_replaced = later.any(|(_, first)| first <= index);
            let mut behind = committed.iter().filter(|id| id.index >= *index);
            if !is_replaced && !behind.any(|id| id.term < entry.term) {
                merged.entry(*index).or_insert(entry);
            }
        }
    }
    merged
}

/// Reassembles chunked transactions, as the state machine does.
struct Chunks<'s> {
    reassembly: Reassembly<()>,
    interleaved: InterleavedReassembly<()>,
    scratch: &'s DiskPath,
}

/// Runs each job on the caller's thread.
struct Inline;

impl Threads for Inline {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}

impl<'s> Chunks<'s> {
    fn new(scratch: &'s DiskPath) -> Self {
        let disk = Disk {
            threads: Arc::new(Inline),
            slow: None,
        };
        Self {
            reassembly: Reassembly::default(),
            interleaved: InterleavedReassembly::new(
                scratch.to_owned(),
                disk,
                OwnCommand::default(),
            ),
            scratch,
        }
    }

    /// The transaction that takes effect with this entry.
    fn take(&mut self, entry: &Entry) -> io::Result<Option<(TransactionHeader, Body)>> {
        let term = Term(entry.term);
        self.interleaved.observe(term);
        match entry.kind {
            Kind::Other => {
                self.reassembly.observe(term);
                return Ok(None);
            }
            Kind::Transaction(header) => {
                self.reassembly.discard();
                return Ok(Some((header, Body::Entry(entry.place.clone()))));
            }
            Kind::Chunk => {}
        }
        let taken = match entry.place.read()? {
            Proposal::Chunk(chunk) => self.reassembly.take(term, chunk, || ()),
            Proposal::Interleaved(chunk) => {
                self.reassembly.discard();
                wait_on(&Inline, self.interleaved.take(term, chunk, || ()))?
            }
            Proposal::Whole(command) => Reassembled::Command(command),
        };
        let transaction = match taken {
            Reassembled::Command(Command::Transaction(transaction)) => transaction,
            Reassembled::Complete(chunks) => {
                let command = chunks.join().map_err(io::Error::other)?;
                let mut spilled = RecordAssembler::new(Box::new(Spill::new(self.scratch)?));
                spilled.push(&command.body().on_heap())?;
                spilled.finish().map_err(io::Error::other)?
            }
            Reassembled::Incomplete | Reassembled::Stray => return Ok(None),
        };
        Ok(Some((*transaction.header(), Body::Joined(transaction))))
    }
}

#[cfg(test)]
mod tests;
