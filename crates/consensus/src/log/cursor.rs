//! Reads Raft log entries from the segment files, once they are evicted from the cache.
//!
//! Decoding a delta-encoded entry needs all earlier deltas of its segment. So each reader keeps its decoder in a cursor, and seeking
//! back restarts at the segment's start. The cursor also caches the last entries, which a leader rereads while a follower is down.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use tidemark_host::{DiskFile, DiskPath};

use super::record::Record;
use super::segment;
use crate::codec::{StoredLogId, StoredPayload, damaged};
use crate::delta::Decoder;

/// The bytes of records that one step of a seek scans.
const STEP_BYTES: u64 = 256 << 10;
/// The minimum read size, so that small records share a system call.
const READ_AHEAD_BYTES: u64 = 64 << 10;
/// The size of the cache of decoded entries: enough for two messages to a follower.
const RECENT_BYTES_MAX: u64 = 8 << 20;

/// One reader's position in the log's files. Its offsets count the bytes of all segments.
#[derive(Default)]
pub(crate) struct Cursor {
    reader: Reader,
    /// Has applied all deltas in the range `decoded`, which starts at the beginning of a segment.
    decoder: Decoder,
    decoded: Range<u64>,
    /// The last entries that were decoded, by offset.
    recent: BTreeMap<u64, (StoredLogId, StoredPayload)>,
    recent_bytes: u64,
}

/// Reads ahead in the segments. The durable bytes at an offset never change, so its buffer is never stale.
#[derive(Default)]
struct Reader {
    /// The segment that was read last, and its offset.
    open: Option<(u64, DiskFile)>,
    /// Bytes of one segment, from the offset `begins` on.
    buffer: Vec<u8>,
    begins: u64,
}

/// The location of a durable record in the log's files.
pub(super) struct Location<'a> {
    pub(super) directory: &'a DiskPath,
    /// The offset of the record's segment.
    pub(super) segment: u64,
    /// The offset up to which the record's segment is durable.
    pub(super) durable: u64,
    /// The offset after the last delta before the record, which may be in an earlier segment.
    pub(super) deltas_end: u64,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

impl Cursor {
    /// A cursor that has the bytes of the segment at this offset already.
    pub(super) fn with_segment(begins: u64, buffer: Vec<u8>) -> Self {
        Self {
            reader: Reader {
                open: None,
                buffer,
                begins,
            },
            ..Self::default()
        }
    }

    /// Whether the entry at this offset is decoded already.
    pub(super) fn holds(&self, offset: u64) -> bool {
        self.recent.contains_key(&offset)
    }

    /// Reads an entry. Blocks. After an error the cursor must be replaced.
    pub(super) fn read(&mut self, at: &Location<'_>) -> io::Result<(StoredLogId, StoredPayload)> {
        if let Some(entry) = self.recent.get(&at.offset) {
            return Ok(entry.clone());
        }
        let (record, _) = Record::decode(self.reader.bytes(at, at.offset, at.bytes)?, &mut None)?;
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

    /// Feeds the decoder some of the records before the delta at `to`. Returns whether that delta is next. Blocks briefly.
    pub(super) fn step_towards(&mut self, to: &Location<'_>) -> io::Result<bool> {
        if self.decoded.end > to.offset {
            (self.recent, self.recent_bytes) = Default::default();
        }
        if self.decoded.start != to.segment || self.decoded.end > to.offset {
            // The decoder's cached pages need no clearing: a segment's deltas never depend on an earlier segment.
            self.decoded = to.segment..to.segment;
        }
        let from = self.decoded.end;
        let (left, mut step) = (to.deltas_end.saturating_sub(from), STEP_BYTES);
        while left > 0 && self.decoded.end == from {
            let bytes = self.reader.bytes(to, from, step.min(left))?;
            self.decoded.end += bytes.len() as u64;
            for (at, record) in segment::records(bytes) {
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
        if self.decoded.end >= to.deltas_end {
            self.decoded.end = to.offset;
        }
        Ok(self.decoded.end == to.offset)
    }
}

impl Reader {
    fn bytes(&mut self, of: &Location<'_>, offset: u64, length: u64) -> io::Result<&[u8]> {
        let size = |bytes: u64| usize::try_from(bytes).map_err(damaged);
        let held = self.begins..self.begins + self.buffer.len() as u64;
        if offset < held.start || offset + length > held.end {
            let (_, file) = match &mut self.open {
                Some(same) if same.0 == of.segment => same,
                open => open.insert((of.segment, segment::path(of.directory, of.segment).open()?)),
            };
            let ahead = of.durable.saturating_sub(offset).min(READ_AHEAD_BYTES);
            let mut buffer = vec![0; size(length.max(ahead))?];
            let kept = if held.contains(&offset) {
                held.end - offset
            } else {
                0
            };
            let (old, new) = buffer.split_at_mut(size(kept)?);
            old.copy_from_slice(&self.buffer[self.buffer.len() - old.len()..]);
            file.read_exact_at(new, offset + kept - of.segment)?;
            (self.begins, self.buffer) = (offset, buffer);
        }
        Ok(&self.buffer[size(offset - self.begins)?..][..size(length)?])
    }
}
