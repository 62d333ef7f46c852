//! Delta encoding of transaction records, to shrink the Raft log and the traffic between voters.
//!
//! A transaction usually changes few bytes of a page. So an [`Encoder`] and its [`Decoder`] both cache the last version of recent
//! pages in numbered *slots*, and a delta has only each page's slot number and [`edits`]. For an uncached page, a slot is first
//! *reset* to zeros. The client's response, which is part of the record, is encoded like further pages.
//!
//! - The decoder must see all deltas in order, even those of entries that Raft later truncated.
//! - Only the encoder assigns slots. So a new encoder may take over at any point, as after a restart.
//! - A delta depends only on earlier deltas of the same database.
//! - The record's CRC verifies the result. If a delta is lost, those that depend on it fail to decode.
//!
//! The layout is in `docs/internals/formats/log.md`, and the reasons in `docs/internals/decisions/0011-log-deltas.md`.

mod edits;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::HashMap;
use std::io;

use bytes::Buf;
use openraft::EntryPayload;
use tidemark_protocol::transaction::get_position;
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, Transaction};

use self::edits::{get_u16, put_u16};
use crate::Command;
use crate::codec::{StoredPayload, damaged, get_payload, put_payload, take};
use crate::entry::Proposal;
use crate::entry::command::is_moved;

/// The payload kind of a delta. It appears only on disk and on the wire: entries in memory are already decoded.
pub(crate) const KIND_DELTA: u8 = 20;
/// The size of a transaction record's header. A delta begins with the same header.
pub(crate) const HEADER_BYTES: usize = 112;
/// Field offsets in a transaction record's header.
const DATABASE_AT: usize = 16;
const NEXT_AT: usize = 52;
const PAGE_COUNT_AT: usize = 100;
const ANSWER_BYTES_AT: usize = 104;
/// Largest record that becomes a delta.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// The most pages that an encoder or decoder caches, for all databases together: 32 MiB.
const SLOTS_MAX: usize = 8192;
/// An encoder uses at least so many, however little memory its node has.
const SLOTS_MIN: usize = 1024;
/// The flag in a slot number that makes the decoder clear the slot first.
const RESET: usize = 1 << 15;

/// A transaction record as a delta. It has at least the record's header.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Delta(Vec<u8>);

impl Delta {
    /// Reads the next payload if it is a delta.
    pub(crate) fn get(r: &mut &[u8]) -> io::Result<Option<Self>> {
        if r.first() != Some(&KIND_DELTA) {
            return Ok(None);
        }
        let delta = Self(get_payload(r)?.1);
        if delta.0.len() < HEADER_BYTES || delta.record_bytes() > RECORD_BYTES_MAX {
            return Err(damaged("a delta has no valid header"));
        }
        Ok(Some(delta))
    }

    /// Writes the delta as an entry's payload.
    pub(crate) fn put(&self, w: &mut impl io::Write) -> io::Result<usize> {
        put_payload(w, KIND_DELTA, [&self.0, &[]])
    }

    pub(crate) fn database(&self) -> LocalId {
        LocalId::from_bytes(*self.0[DATABASE_AT..].first_chunk().expect("a header"))
    }

    /// The database's position after the transaction.
    pub(crate) fn next(&self) -> Position {
        get_position(&mut &self.0[NEXT_AT..])
    }

    /// The size of the whole record.
    pub(crate) fn record_bytes(&self) -> usize {
        HEADER_BYTES + self.field(PAGE_COUNT_AT) * (4 + PAGE_SIZE) + self.field(ANSWER_BYTES_AT)
    }

    fn field(&self, at: usize) -> usize {
        (&self.0[at..]).get_u32_le() as usize
    }
}

/// Turns records into deltas. It copies pages, so it keeps no record alive.
pub(crate) struct Encoder {
    slots_max: usize,
    numbers: HashMap<Key, usize>,
    slots: Vec<(Key, Vec<u8>)>,
    /// The slot to evict next, in round-robin order.
    next: usize,
}

/// What a slot holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key {
    Page(LocalId, PageNo),
    /// The n-th page-sized part of the answer in a database's last transaction record.
    Answer(LocalId, usize),
}

impl Encoder {
    /// Returns an encoder that caches about so many bytes of pages. That also bounds its decoder.
    pub(crate) fn within(bytes: usize) -> Self {
        Self {
            slots_max: (bytes / PAGE_SIZE).clamp(SLOTS_MIN, SLOTS_MAX),
            numbers: HashMap::new(),
            slots: Vec::new(),
            next: 0,
        }
    }

    /// Encodes a transaction as a delta, if it has pages and fits one entry. Every returned delta must reach the decoder.
    pub(crate) fn encode(&mut self, payload: &StoredPayload) -> Option<Delta> {
        let EntryPayload::Normal(Proposal::Whole(Command::Transaction(record))) = &payload.0 else {
            return None;
        };
        if record.page_count() == 0 || record.encoded().len() > RECORD_BYTES_MAX || is_moved(record)
        {
            return None;
        }
        let database = record.header().database;
        let mut out = Vec::with_capacity(4 * HEADER_BYTES);
        record.encoded().slice(0..HEADER_BYTES).append_to(&mut out);
        for (number, page) in record.pages() {
            out.extend_from_slice(&number.0.to_le_bytes());
            self.put(Key::Page(database, number), page, &mut out);
        }
        for (number, part) in record.answer().chunks(PAGE_SIZE).enumerate() {
            self.put(Key::Answer(database, number), part, &mut out);
        }
        Some(Delta(out))
    }

    fn put(&mut self, key: Key, new: &[u8], out: &mut Vec<u8>) {
        let (number, mark) = match self.numbers.get(&key) {
            Some(number) => (*number, 0),
            None => (self.reset(key), RESET),
        };
        put_u16(out, mark | number);
        let (_, old) = &mut self.slots[number];
        resize(old, new.len());
        edits::write(old, new, out);
        old.copy_from_slice(new);
    }

    /// Empties the next slot for `key`, and returns its number.
    fn reset(&mut self, key: Key) -> usize {
        let number = self.next;
        self.next = (number + 1) % self.slots_max;
        match self.slots.get_mut(number) {
            Some((held, bytes)) => {
                self.numbers.remove(&std::mem::replace(held, key));
                bytes.clear();
            }
            None => self.slots.push((key, Vec::new())),
        }
        self.numbers.insert(key, number);
        number
    }
}

/// Turns deltas back into records.
#[derive(Default, derive_more::Debug)]
#[debug("Decoder({} slots)", slots.len())]
pub(crate) struct Decoder {
    /// Each slot's database and bytes. The database is `None` if the decoder missed the delta that reset the slot.
    slots: Vec<(Option<LocalId>, Vec<u8>)>,
}

impl Decoder {
    /// Decodes the next delta into its entry's payload.
    pub(crate) fn decode(&mut self, delta: &Delta) -> io::Result<StoredPayload> {
        let mut record = Vec::with_capacity(delta.record_bytes());
        self.apply(delta, |bytes| record.extend_from_slice(bytes))?;
        let record = Transaction::decode(record.into()).map_err(damaged)?;
        let command = Command::Transaction(record);
        Ok(StoredPayload(EntryPayload::Normal(command.into())))
    }

    /// Applies the next delta to the slots without building its record, which is cheaper.
    pub(crate) fn skip(&mut self, delta: &Delta) -> io::Result<()> {
        self.apply(delta, |_| {})
    }

    /// Applies the edits, and passes the record to `emit` piece by piece.
    fn apply(&mut self, delta: &Delta, mut emit: impl FnMut(&[u8])) -> io::Result<()> {
        let (header, mut rest) = delta.0.split_at(HEADER_BYTES);
        emit(header);
        let database = Some(delta.database());
        let (pages, answer) = (delta.field(PAGE_COUNT_AT), delta.field(ANSWER_BYTES_AT));
        let mut is_complete = true;
        for part in 0..pages + answer.div_ceil(PAGE_SIZE) {
            let length = match part.checked_sub(pages) {
                Some(part) => PAGE_SIZE.min(answer - part * PAGE_SIZE),
                None => {
                    emit(&take::<4>(&mut rest)?);
                    PAGE_SIZE
                }
            };
            let number = get_u16(&mut rest)?;
            let (owner, bytes) = self.slot(number & !RESET)?;
            if number & RESET != 0 {
                *owner = database;
                bytes.clear();
            } else if *owner != database {
                // This page's base is missing. Still apply the other pages: later deltas may need only them.
                (*owner, is_complete) = (None, false);
            }
            resize(bytes, length);
            edits::apply(&mut rest, bytes)?;
            emit(bytes);
        }
        match (is_complete, rest.len()) {
            (true, 0) => Ok(()),
            (true, bytes) => Err(damaged(format!("{bytes} bytes after the end of a delta"))),
            (false, _) => Err(damaged("the earlier version of a page is missing")),
        }
    }

    fn slot(&mut self, number: usize) -> io::Result<&mut (Option<LocalId>, Vec<u8>)> {
        if number >= SLOTS_MAX {
            return Err(damaged(format!("slot {number} of {SLOTS_MAX}")));
        }
        if number >= self.slots.len() {
            self.slots.resize(number + 1, (None, Vec::new()));
        }
        Ok(&mut self.slots[number])
    }
}

/// Truncates or zero-extends a slot, without allocating spare capacity.
fn resize(slot: &mut Vec<u8>, length: usize) {
    slot.reserve_exact(length.saturating_sub(slot.len()));
    slot.resize(length, 0);
}
