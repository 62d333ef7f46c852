//! The log in memory: its state, the place of each entry, and the newest entries themselves.
//!
//! An entry stays in memory at least until it is synced. So an entry that is read from a file is always there.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::options::LogOptions;
use super::record::{LogState, Record};
use super::segment;
use crate::codec::{StoredLogId, StoredPayload, damaged};

pub(crate) struct Contents {
    options: LogOptions,
    state: LogState,
    /// The entries, without a gap.
    entries: VecDeque<Slot>,
    /// The payloads of the newest entries.
    cached: VecDeque<StoredPayload>,
    cached_bytes: u64,
    cache_misses: u64,
    /// The full segments, oldest first.
    closed: VecDeque<Closed>,
    /// Offset at which the open segment begins.
    open: u64,
    /// Offset after the last record.
    end: u64,
    /// Offset up to which the files are durable.
    synced: u64,
    changes: Changes,
}

/// Where an entry lies.
#[derive(Clone, Copy)]
struct Slot {
    id: StoredLogId,
    offset: u64,
    bytes: u64,
}

/// A full segment.
struct Closed {
    begins: u64,
    ends: u64,
    /// The last entry of the log at its end.
    last: Option<StoredLogId>,
}

/// The changes that the files lack.
#[derive(Default)]
pub(crate) struct Changes {
    pub(super) steps: Vec<Step>,
    /// Offsets of the segments that can be removed once the steps are durable, oldest first.
    pub(super) purged: Vec<u64>,
}

pub(super) enum Step {
    Write(Record),
    /// Closes the open segment, and begins the next with this state.
    Begin(LogState),
}

impl Contents {
    /// An empty log whose first segment begins at this offset.
    pub(super) fn new(options: LogOptions, begins: u64) -> Self {
        Self {
            options,
            state: LogState::default(),
            entries: VecDeque::new(),
            cached: VecDeque::new(),
            cached_bytes: 0,
            cache_misses: 0,
            closed: VecDeque::new(),
            open: begins,
            end: begins,
            synced: begins,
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
            let taken = record.and_then(|record| self.index_record(&record));
            taken.map_err(|error| failed(at, error.to_string()))?;
            self.note_synced(self.end);
        }
        Ok(())
    }

    /// Adds a record. An invalid one changes nothing.
    pub(crate) fn write(&mut self, record: Record) -> io::Result<()> {
        self.index_record(&record)?;
        self.changes.steps.push(Step::Write(record));
        if self.end - self.open >= self.options.segment_bytes {
            self.close_segment();
            self.index_record(&Record::State(self.state.clone()))?;
            self.changes.steps.push(Step::Begin(self.state.clone()));
        }
        let is_purged = |segment: &Closed| segment.last <= self.state.purged;
        while let Some(segment) = self.closed.front().filter(|segment| is_purged(segment)) {
            self.changes.purged.push(segment.begins);
            self.closed.pop_front();
        }
        Ok(())
    }

    fn close_segment(&mut self) {
        self.closed.push_back(Closed {
            begins: std::mem::replace(&mut self.open, self.end),
            ends: self.end,
            last: self.state.last,
        });
    }

    fn index_record(&mut self, record: &Record) -> io::Result<()> {
        self.state.check(record).map_err(damaged)?;
        let (offset, bytes) = (self.end, record.bytes()?);
        self.end += bytes;
        self.state.apply(record);
        if let Record::Entry(id, payload) = record {
            let id = *id;
            self.entries.push_back(Slot { id, offset, bytes });
            self.cached_bytes += payload.cached_bytes();
            self.cached.push_back(payload.clone());
        }
        let index = |id: Option<StoredLogId>| id.map(|id| id.index);
        let (purged, last) = (index(self.state.purged), index(self.state.last));
        while index(self.entries.back().map(|slot| slot.id)) > last {
            self.entries.pop_back();
            self.forget(VecDeque::pop_back);
        }
        let gone = self
            .entries
            .partition_point(|slot| Some(slot.id.index) <= purged);
        self.entries.drain(..gone);
        while self.cached.len() > self.entries.len() {
            self.forget(VecDeque::pop_front);
        }
        Ok(())
    }

    fn forget(&mut self, pop: fn(&mut VecDeque<StoredPayload>) -> Option<StoredPayload>) {
        self.cached_bytes -= pop(&mut self.cached).map_or(0, |payload| payload.cached_bytes());
    }

    /// Returns what was written since the last time.
    pub(crate) fn take(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// The files are durable up to this offset: older entries may leave memory.
    pub(crate) fn note_synced(&mut self, offset: u64) {
        debug_assert!(offset <= self.end, "synced {offset} of {}", self.end);
        self.synced = offset;
        while let Some(oldest) = self.entries.get(self.entries.len() - self.cached.len())
            && oldest.offset < self.synced
            && (self.cached_bytes > self.options.cache_bytes
                || self.cached.len() as u64 > self.options.cache_entries)
        {
            self.forget(VecDeque::pop_front);
        }
    }

    /// The entries from `start` and before `end`, as far as the log has them. Blocks for those that are not in memory.
    pub(crate) fn read(
        &mut self,
        start: u64,
        end: u64,
    ) -> impl Iterator<Item = io::Result<(StoredLogId, StoredPayload)>> {
        let uncached = self.entries.len() - self.cached.len();
        let mut file = None;
        (self.place_of(start)..self.place_of(end)).map(move |place| {
            let slot = self.entries[place];
            let payload = match place.checked_sub(uncached) {
                Some(place) => self.cached[place].clone(),
                None => self.read_file(slot, &mut file)?,
            };
            Ok((slot.id, payload))
        })
    }

    /// Returns the place in `entries` of the first entry from this index on.
    fn place_of(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |slot| slot.id.index);
        let place = usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX);
        place.min(self.entries.len())
    }

    /// Reads an entry from its segment. `open` keeps the segment that was read last, and its offset.
    fn read_file(
        &mut self,
        slot: Slot,
        open: &mut Option<(u64, File)>,
    ) -> io::Result<StoredPayload> {
        self.cache_misses += 1;
        let before = self.closed.partition_point(|full| full.ends <= slot.offset);
        let begins = self.closed.get(before).map_or(self.open, |at| at.begins);
        let path = || segment::path(&self.options.directory, begins);
        let (_, file) = match open {
            Some(same) if same.0 == begins => same,
            _ => open.insert((begins, File::open(path())?)),
        };
        let at = slot.offset - begins;
        let mut bytes = vec![0; usize::try_from(slot.bytes).map_err(damaged)?];
        file.read_exact_at(&mut bytes, at)?;
        let found = match Record::decode(&bytes, &mut None) {
            Ok((Record::Entry(id, payload), _)) if id == slot.id => return Ok(payload),
            Ok(_) => "another record".to_owned(),
            Err(error) => error.to_string(),
        };
        let (path, index) = (path(), slot.id.index);
        let path = path.display();
        Err(damaged(format!(
            "entry {index}, byte {at} of {path}: {found}"
        )))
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

    /// Last entry of the newest segment that is followed by at least `bytes` of log.
    pub(crate) fn index_before(&self, bytes: u64) -> Option<u64> {
        let segments = self.closed.iter().rev();
        let mut far = segments.filter(|segment| self.end - segment.ends >= bytes);
        far.find_map(|segment| Some(segment.last?.index))
    }

    /// Bytes of the records in all segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.end - self.closed.front().map_or(self.open, |first| first.begins)
    }

    /// Bytes of the records that are not durable yet.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.end - self.synced
    }

    pub(crate) fn segments(&self) -> u64 {
        self.closed.len() as u64 + 1
    }

    /// Bytes of the payloads in memory.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }

    /// Entries that were read from a file since the start.
    pub(crate) fn cache_misses(&self) -> u64 {
        self.cache_misses
    }
}
