//! Reads entries on demand from a Raft log that recovery has indexed.
//!
//! A delta-encoded entry depends only on the earlier entries of its database in its segment, called its *chain*. Recovery reads one
//! database at a time in log order, so one shared decoder applies each delta only once.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use openraft::EntryPayload;
use parking_lot::Mutex;
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::LocalId;

use crate::codec::{StoredPayload, damaged};
use crate::delta::{Decoder, Delta};
use crate::entry::Proposal;
use crate::log::Record;

/// The location of an entry's record in the log's files.
#[derive(Clone, Debug)]
pub(crate) struct RecordLocation {
    pub(super) path: Arc<DiskPath>,
    pub(super) bytes: Range<usize>,
    pub(super) chains: Arc<Mutex<Chains>>,
}

/// The locations of one log's deltas, by segment and database.
#[derive(Debug, Default)]
pub(super) struct Chains {
    all: HashMap<Chain, Vec<Range<usize>>>,
    decoder: Decoder,
    /// The chain that was read last, and how many of its deltas the decoder has applied.
    taken: Option<(Chain, usize)>,
}

/// Identifies a chain of deltas that depend on each other: those of one database in one segment.
type Chain = (Arc<DiskPath>, LocalId);

impl RecordLocation {
    pub(crate) fn length(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Appends this location to the database's chain of deltas in this segment.
    pub(super) fn add_to_chain(&self, database: LocalId) {
        let all = &mut self.chains.lock().all;
        let chain = all.entry((Arc::clone(&self.path), database));
        chain.or_default().push(self.bytes.clone());
    }

    /// Reads the proposal of the entry again.
    pub(crate) fn read(&self) -> io::Result<Proposal> {
        let read = || {
            let file = self.path.open()?;
            let mut record = record_at(&file, &self.bytes)?;
            if let Record::Delta(id, delta) = &record {
                record = Record::Entry(*id, self.decode(&file, delta)?);
            }
            if let Record::Entry(_, StoredPayload(EntryPayload::Normal(proposal))) = record {
                return Ok(proposal);
            }
            Err(damaged("the entry has changed"))
        };
        read().map_err(|error| damaged(format!("cannot read {}: {error}", self.path.display())))
    }

    fn decode(&self, file: &DiskFile, delta: &Delta) -> io::Result<StoredPayload> {
        let chains = &mut *self.chains.lock();
        let chain = (Arc::clone(&self.path), delta.database());
        let deltas = chains.all.get(&chain).map_or(&[][..], Vec::as_slice);
        let before = deltas.partition_point(|bytes| bytes.start < self.bytes.start);
        let taken = chains.taken.take();
        let taken = taken.filter(|(last, count)| *last == chain && *count <= before);
        for bytes in &deltas[taken.map_or(0, |(_, count)| count)..before] {
            if let Record::Delta(_, earlier) = record_at(file, bytes)? {
                // Ignore errors, which the salvage has reported. If the requested delta is affected, its CRC check fails.
                let _ = chains.decoder.skip(&earlier);
            }
        }
        chains.taken = Some((chain, before + 1));
        chains.decoder.decode(delta)
    }
}

fn record_at(file: &DiskFile, at: &Range<usize>) -> io::Result<Record> {
    let mut bytes = vec![0; at.len()];
    file.read_exact_at(&mut bytes, at.start as u64)?;
    Ok(Record::decode(&bytes, &mut None)?.0)
}
