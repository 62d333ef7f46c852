//! The in-memory part of the Raft log: its state, the file offset of each entry, and a cache of the newest entries.
//!
//! An entry stays cached at least until it is synced. So an entry that is not cached is always in a file.
//!
//! Entries may be stored delta-encoded, so there are two sizes. Offsets count bytes on disk. Names with `whole` count decoded bytes,
//! which reflect memory use and replay time. The log's size limits use decoded bytes.

use std::collections::VecDeque;
use std::io;

use tidemark_host::budget::{Holder, Reservation};

use super::cursor::{Cursor, Location};
use super::options::{LogOptions, SEGMENT_BYTES_MIN};
use super::record::{ENTRY_FRAME_BYTES, LogState, Record};
use super::segment;
use crate::codec::{StoredLogId, StoredPayload, damaged};
use crate::delta::Encoder;

pub(crate) struct Contents {
    options: LogOptions,
    state: LogState,
    /// The entries, without a gap.
    entries: VecDeque<EntryLocation>,
    /// The payloads of the newest entries.
    cached: VecDeque<StoredPayload>,
    cached_bytes: Reservation,
    cache_misses: u64,
    /// The full segments, oldest first.
    closed: VecDeque<ClosedSegment>,
    /// Offset at which the open segment begins.
    open: u64,
    /// Offset after the last record.
    end: u64,
    /// Offset up to which the files are durable.
    synced: u64,
    /// Offset after the last delta, even a truncated one.
    deltas_end: u64,
    whole: DecodedOffsets,
    /// The value of `end` when a purged segment was last dropped.
    dropped_at: u64,
    /// The delta encoder, which holds the pages that this process wrote to the open segment.
    encoder: Encoder,
    changes: Changes,
}

/// Log offsets that count each delta at its decoded size, from the first segment that existed at startup.
#[derive(Default)]
struct DecodedOffsets {
    /// The first entry that was not yet purged at startup.
    first: u64,
    /// The beginning of the open segment.
    open: u64,
    synced: u64,
    taken: u64,
    end: u64,
}

/// The location of an entry in the log's files.
#[derive(Clone, Copy)]
struct EntryLocation {
    id: StoredLogId,
    offset: u64,
    bytes: u64,
    whole_offset: u64,
    /// Offset after the last delta before this entry.
    deltas_end: u64,
    is_delta: bool,
    is_membership: bool,
}

/// A full segment.
struct ClosedSegment {
    begins: u64,
    ends: u64,
    /// The log's last entry when this segment was closed.
    last: Option<StoredLogId>,
}

/// Pending changes that are not written to the files yet.
#[derive(Default)]
pub(crate) struct Changes {
    pub(super) steps: Vec<Step>,
    /// The offsets of the segments to remove once the writes in `steps` are durable, oldest first.
    pub(super) purged: Vec<u64>,
    /// No file of a segment that begins before this offset may be kept for reuse.
    pub(super) erased_before: Option<u64>,
}

pub(super) enum Step {
    Write(Record),
    /// Closes the open segment, and begins the next with this state.
    Begin(LogState),
}

fn memory_of(payload: &StoredPayload) -> usize {
    usize::try_from(payload.cached_bytes()).expect("it is in memory")
}

impl Contents {
    /// An empty log whose first segment begins at this offset.
    pub(super) fn new(options: LogOptions, begins: u64) -> Self {
        Self {
            cached_bytes: Reservation::empty(options.cache.clone(), Holder::NODE),
            encoder: Encoder::within(options.cache.size()),
            options,
            state: LogState::default(),
            entries: VecDeque::new(),
            cached: VecDeque::new(),
            cache_misses: 0,
            closed: VecDeque::new(),
            open: begins,
            end: begins,
            synced: begins,
            deltas_end: begins,
            dropped_at: begins,
            whole: DecodedOffsets::default(),
            changes: Changes::default(),
        }
    }

    /// Adds the next segment that was found on the disk.
    pub(super) fn replay(&mut self, begins: u64, bytes: &[u8]) -> io::Result<()> {
        let path = segment::path(&self.options.directory, begins);
        let failed = |at, what| damaged(format!("byte {at} of {}: {what}", path.display()));
        if begins != self.end {
            let ends = self.end;
            return Err(failed(0, format!("the segment before ends at {ends}")));
        }
        if self.end > self.open {
            self.close_segment();
        }
        for (at, record) in segment::records(bytes) {
            let taken = record.and_then(|record| {
                self.state.check(&record).map_err(damaged)?;
                self.index_record(&record, payload_of(&record))
            });
            taken.map_err(|error| failed(at, error.to_string()))?;
            self.note_synced(self.end);
        }
        Ok(())
    }

    /// Brings the uncommitted entries into memory, as far as they fit. openraft reads them backwards when it starts.
    pub(super) fn end_replay(&mut self, mut cursor: Cursor) -> io::Result<()> {
        self.whole.first = self
            .entries
            .front()
            .map_or(self.whole.end, |slot| slot.whole_offset);
        let committed = self.place_of(self.state.committed.map_or(0, |id| id.index + 1));
        let first = committed.max(self.entries_before(self.options.cache.size() as u64));
        let read = (first..self.uncached_count()).map(|place| self.read_file(place, &mut cursor));
        for payload in read.collect::<io::Result<Vec<_>>>()?.into_iter().rev() {
            self.cached_bytes.grow(memory_of(&payload));
            self.cached.push_front(payload);
        }
        Ok(())
    }

    /// Writes transactions as deltas from now on, also after a restart.
    pub(crate) fn enable_deltas(&mut self) -> io::Result<()> {
        let mut state = self.state.clone();
        state
            .identity
            .as_mut()
            .expect("an open log has its identity")
            .has_deltas = true;
        self.write(Record::State(state))
    }

    /// Adds a record. An invalid one changes nothing.
    pub(crate) fn write(&mut self, mut record: Record) -> io::Result<()> {
        self.state.check(&record).map_err(damaged)?;
        let payload = payload_of(&record);
        if self.state.has_deltas()
            && let Record::Entry(id, payload) = &record
            && let Some(delta) = self.encoder.encode(payload)
        {
            record = Record::Delta(*id, delta);
        }
        self.index_record(&record, payload)?;
        self.changes.steps.push(Step::Write(record));
        if self.end - self.open >= self.options.segment_bytes
            || self.whole.end - self.whole.open >= self.options.segment_decoded_bytes()
        {
            self.begin_segment()?;
        }
        self.drop_purged_segments();
        Ok(())
    }

    /// Replaces a large open segment by a new one if all entries are purged, so that the next start need not read it.
    pub(crate) fn shrink(&mut self) -> io::Result<()> {
        if self.entries.is_empty() && self.end - self.open >= SEGMENT_BYTES_MIN {
            self.begin_segment()?;
            self.drop_purged_segments();
        }
        Ok(())
    }

    /// Begins a segment in a new file, and returns its offset. Earlier segments are deleted, not reused, once purged.
    pub(crate) fn begin_erasure(&mut self) -> io::Result<u64> {
        self.begin_segment()?;
        self.changes.erased_before = Some(self.open);
        self.drop_purged_segments();
        Ok(self.open)
    }

    /// Whether the files of all segments before this offset are gone.
    pub(crate) fn is_erased_before(&self, offset: u64) -> bool {
        self.closed.front().is_none_or(|it| it.begins >= offset) && self.synced >= self.dropped_at
    }

    fn begin_segment(&mut self) -> io::Result<()> {
        self.close_segment();
        self.index_record(&Record::State(self.state.clone()), None)?;
        self.changes.steps.push(Step::Begin(self.state.clone()));
        Ok(())
    }

    fn drop_purged_segments(&mut self) {
        let is_purged = |segment: &ClosedSegment| segment.last <= self.state.purged;
        while let Some(segment) = self.closed.front().filter(|segment| is_purged(segment)) {
            self.changes.purged.push(segment.begins);
            self.dropped_at = self.end;
            self.closed.pop_front();
        }
    }

    fn close_segment(&mut self) {
        self.encoder = Encoder::within(self.options.cache.size());
        self.whole.open = self.whole.end;
        self.closed.push_back(ClosedSegment {
            begins: std::mem::replace(&mut self.open, self.end),
            ends: self.end,
            last: self.state.last,
        });
    }

    /// Adds a validated record to the index and the cache. `payload` is `None` for a replayed delta.
    fn index_record(&mut self, record: &Record, payload: Option<StoredPayload>) -> io::Result<()> {
        let (offset, whole_offset, bytes) = (self.end, self.whole.end, record.bytes()?);
        self.end += bytes;
        self.whole.end += if let Record::Delta(_, delta) = record {
            (ENTRY_FRAME_BYTES + delta.record_bytes()) as u64
        } else {
            bytes
        };
        self.state.apply(record);
        if let Record::Entry(id, _) | Record::Delta(id, _) = record {
            let is_delta = matches!(record, Record::Delta(..));
            self.entries.push_back(EntryLocation {
                id: *id,
                offset,
                bytes,
                whole_offset,
                deltas_end: self.deltas_end,
is_delta,
is_membership: matches!(record, Record::Entry(_, payload) if payload.is_membership()),
            });
            if is_delta {
                self.deltas_end = self.end;
            }
            match payload {
                Some(payload) => {
                    self.cached_bytes.grow(memory_of(&payload));
                    self.cached.push_back(payload);
                }
                None => {
                    self.cached = VecDeque::new();
                    self.cached_bytes.clear();
                }
            }
        }
        let index = |id: Option<StoredLogId>| id.map(|id| id.index);
        let (purged, last) = (index(self.state.purged), index(self.state.last));
        while index(self.entries.back().map(|slot| slot.id)) > last {
            self.entries.pop_back();
            self.evict(VecDeque::pop_back);
        }
        while self
            .entries
            .front()
            .is_some_and(|slot| Some(slot.id.index) <= purged)
        {
            self.entries.pop_front();
        }
        while self.cached.len() > self.entries.len() {
            self.evict(VecDeque::pop_front);
        }
        Ok(())
    }

    fn evict(&mut self, pop: fn(&mut VecDeque<StoredPayload>) -> Option<StoredPayload>) {
        let bytes = pop(&mut self.cached).map_or(0, |payload| memory_of(&payload));
        self.cached_bytes.shrink(bytes);
    }

    /// Takes the pending changes, for writing to the files.
    pub(crate) fn take(&mut self) -> Changes {
        self.whole.taken = self.whole.end;
        std::mem::take(&mut self.changes)
    }

    /// Records that the changes from `take` are durable, up to `offset`. Evicts synced entries beyond the cache's limits.
    pub(crate) fn note_synced(&mut self, offset: u64) {
        debug_assert!(offset <= self.end, "synced {offset} of {}", self.end);
        self.synced = offset;
        self.whole.synced = self.whole.taken;
        while let Some(oldest) = self.entries.get(self.uncached_count())
            && oldest.offset < self.synced
            && (self.cached_bytes.amount() > self.options.cache.size()
                || self.cached.len() as u64 > self.options.cache_entries)
        {
            self.evict(VecDeque::pop_front);
        }
    }

    /// Decodes a bounded number of the earlier deltas that these entries depend on. Returns true once none are left, so that
    /// [`Contents::read`] only has to decode the entries themselves.
    pub(crate) fn seek(&self, start: u64, end: u64, cursor: &mut Cursor) -> io::Result<bool> {
        let places = self.place_of(start)..self.place_of(end).min(self.uncached_count());
        let mut slots = places.map(|place| self.entries[place]);
        match slots.find(|slot| slot.is_delta && !cursor.holds(slot.offset)) {
            Some(slot) => self.with_location(slot, cursor, Cursor::step_towards),
            None => Ok(true),
        }
    }

    /// The entries from `start` and before `end`, as far as the log has them. Blocks for those that are not in memory.
    pub(crate) fn read(
        &mut self,
        start: u64,
        end: u64,
        cursor: &mut Cursor,
    ) -> impl Iterator<Item = io::Result<(StoredLogId, StoredPayload)>> {
        let uncached = self.uncached_count();
        if self.place_of(start) > uncached + self.cached.len() / 2 {
            // The reader is well inside the cache, so free its cursor. A reader at the cache's edge may fall behind again.
            *cursor = Cursor::default();
        }
        (self.place_of(start)..self.place_of(end)).map(move |place| {
            let payload = match place.checked_sub(uncached) {
                Some(place) => self.cached[place].clone(),
                None => {
                    self.cache_misses += 1;
                    self.read_file(place, cursor)?
                }
            };
            Ok((self.entries[place].id, payload))
        })
    }

    /// The ids of the entries from `start`, before `end`, and whether each is a membership.
    pub(crate) fn ids(&self, start: u64, end: u64) -> impl Iterator<Item = (StoredLogId, bool)> {
        let slots = (self.place_of(start)..self.place_of(end)).map(|place| &self.entries[place]);
        slots.map(|slot| (slot.id, slot.is_membership))
    }

    /// The number of entries that are only in the files.
    fn uncached_count(&self) -> usize {
        self.entries.len() - self.cached.len()
    }

    /// Returns the position in `entries` of the first entry at or after this log index.
    fn place_of(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |slot| slot.id.index);
        let place = usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX);
        place.min(self.entries.len())
    }

    /// The number of entries that begin at least `bytes` before the end, counting deltas at their decoded size.
    fn entries_before(&self, bytes: u64) -> usize {
        self.entries
            .partition_point(|slot| self.whole.end - slot.whole_offset >= bytes)
    }

    fn read_file(&self, place: usize, cursor: &mut Cursor) -> io::Result<StoredPayload> {
        let slot = self.entries[place];
        self.with_location(slot, cursor, |cursor, at| match cursor.read(at)? {
            (id, payload) if id == slot.id => Ok(payload),
            _ => Err(damaged("another entry")),
        })
    }

    /// Runs `read` on the location of an entry, and adds the location to any error.
    fn with_location<T>(
        &self,
        slot: EntryLocation,
        cursor: &mut Cursor,
        read: impl FnOnce(&mut Cursor, &Location<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let before = self.closed.partition_point(|full| full.ends <= slot.offset);
        let closed = self.closed.get(before);
        let at = Location {
            directory: &self.options.directory,
            segment: closed.map_or(self.open, |at| at.begins),
            durable: closed.map_or(self.end, |at| at.ends).min(self.synced),
            deltas_end: slot.deltas_end,
            offset: slot.offset,
            bytes: slot.bytes,
        };
        read(cursor, &at).map_err(|error| {
            *cursor = Cursor::default();
            let (index, byte) = (slot.id.index, at.offset - at.segment);
            let path = segment::path(at.directory, at.segment);
            let text = format!("entry {index}, byte {byte} of {}: {error}", path.display());
            io::Error::new(error.kind(), text)
        })
    }

    /// The id of the entry with this index, if the log has it or has purged it last.
    pub(crate) fn id_at(&self, index: u64) -> Option<StoredLogId> {
        let held = self.entries.get(self.place_of(index)).map(|slot| slot.id);
        let mut known = held.into_iter().chain(self.state.purged);
        known.find(|id| id.index == index)
    }

    pub(crate) fn state(&self) -> &LogState {
        &self.state
    }

    /// The last entry that is followed by at least `bytes`, counting deltas at their decoded size.
    pub(crate) fn index_before(&self, bytes: u64) -> Option<u64> {
        let place = self.entries_before(bytes).checked_sub(2)?;
        Some(self.entries[place].id.index)
    }

    /// The decoded size of the entries from this index on, in bytes.
    pub(crate) fn bytes_from(&self, index: u64) -> u64 {
        let first = self.entries.get(self.place_of(index));
        first.map_or(0, |slot| self.whole.end - slot.whole_offset)
    }

    /// The decoded size of the entries that were unpurged at startup, plus all written since.
    pub(crate) fn growth(&self) -> u64 {
        self.whole.end - self.whole.first
    }

    /// Bytes of the records in all segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.end - self.closed.front().map_or(self.open, |first| first.begins)
    }

    /// The decoded size of the records that are not durable yet.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.whole.end - self.whole.synced
    }

    pub(crate) fn segments(&self) -> u64 {
        self.closed.len() as u64 + 1
    }

    /// Bytes of the payloads in memory.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cached_bytes.amount() as u64
    }

    /// Entries that were read from a file since the start.
    pub(crate) fn cache_misses(&self) -> u64 {
        self.cache_misses
    }
}

fn payload_of(record: &Record) -> Option<StoredPayload> {
    let Record::Entry(_, payload) = record else {
        return None;
    };
    Some(payload.clone())
}
