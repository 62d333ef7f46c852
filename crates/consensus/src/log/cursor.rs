//! Reads the entries that are no longer in memory.
//!
//! A delta needs all deltas before it in its segment. So each reader of the log keeps its place, and reading in order
//! passes each record once. Going back begins at the start of the segment, except for the last entries that were read:
//! a leader asks for these again and again while a follower is down.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::record::Record;
use super::segment;
use crate::codec::{StoredLogId, StoredPayload, damaged};
use crate::delta::Decoder;

/// Bytes of records that one step passes.
const STEP_BYTES: u64 = 256 << 10;
/// Bytes of decoded entries that are kept: two messages to a follower.
const RECENT_BYTES_MAX: u64 = 8 << 20;

/// One reader's place in the files. Its offsets count the bytes of all segments.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The segment that was read last, and its offset.
    open: Option<(u64, File)>,
    /// It has taken all deltas in `decoded`, which begins with a segment.
    decoder: Decoder,
    decoded: Range<u64>,
    /// The last entries that were decoded, by offset.
    recent: BTreeMap<u64, (StoredLogId, StoredPayload)>,
    recent_bytes: u64,
}

/// Where a durable record lies.
pub(super) struct Location<'a> {
    pub(super) directory: &'a Path,
    /// The offset of its segment.
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

impl Cursor {
    /// Whether the entry at this offset is decoded already.
    pub(super) fn holds(&self, offset: u64) -> bool {
        self.recent.contains_key(&offset)
    }

    /// Reads an entry. Blocks. After an error the cursor must be replaced.
    pub(super) fn read(&mut self, at: &Location<'_>) -> io::Result<(StoredLogId, StoredPayload)> {
        if let Some(entry) = self.recent.get(&at.offset) {
            return Ok(entry.clone());
        }
        let (record, _) = Record::decode(&self.bytes(at, at.offset, at.bytes)?, &mut None)?;
        if let Record::Entry(id, payload) = record {
            return Ok((id, payload));
        }
        let Record::Delta(id, delta) = record else {
            return Err(damaged("another record"));
        };
        while !self.step_towards(at)? {}
        let payload = self.decoder.decode(&delta)?;
        self.decoded.end += at.bytes;
        self.recent_bytes += payload.cached_bytes();
        self.recent.insert(at.offset, (id, payload.clone()));
        while self.recent_bytes > RECENT_BYTES_MAX
            && let Some((_, (_, oldest))) = self.recent.pop_first()
        {
            self.recent_bytes -= oldest.cached_bytes();
        }
        Ok((id, payload))
    }

    /// Passes some of the records before a delta, and returns whether that one is next. Blocks briefly.
    pub(super) fn step_towards(&mut self, to: &Location<'_>) -> io::Result<bool> {
        if self.decoded.end > to.offset {
            (self.recent, self.recent_bytes) = Default::default();
        }
        if self.decoded.start != to.segment || self.decoded.end > to.offset {
            // The decoder can stay: a segment resets each slot before it uses it.
            self.decoded = to.segment..to.segment;
        }
        let from = self.decoded.end;
        let (left, mut step) = (to.offset - from, STEP_BYTES);
        while left > 0 && self.decoded.end == from {
            let bytes = self.bytes(to, from, step.min(left))?;
            self.decoded.end += bytes.len() as u64;
            for (at, record) in segment::records(&bytes) {
                match record {
                    Ok(Record::Delta(_, delta)) => self.decoder.skip(&delta)?,
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && step < left => {
                        self.decoded.end = from + at as u64;
                    }
                    Err(error) => {
                        let at = from - to.segment + at as u64;
                        return Err(damaged(format!(
                            "it needs the record at byte {at}: {error}"
                        )));
                    }
                }
            }
            // The first record may be longer than a step.
            step *= 5;
        }
        Ok(self.decoded.end == to.offset)
    }

    fn bytes(&mut self, of: &Location<'_>, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let (_, file) = match &mut self.open {
            Some(same) if same.0 == of.segment => same,
            open => open.insert((
                of.segment,
                File::open(segment::path(of.directory, of.segment))?,
            )),
        };
        let mut bytes = vec![0; usize::try_from(length).map_err(damaged)?];
        file.read_exact_at(&mut bytes, offset - of.segment)?;
        Ok(bytes)
    }
}
