//! The encoded changes of one transaction, snapshot or net change, in memory or in temporary files.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use tidemark_engine::Spill;
use tidemark_host::budget::{Holder, Reservation};
use tidemark_protocol::transaction::Backing as _;
use tidemark_protocol::{Failure, FailureKind, Position, RequestId};

use super::context::{Context, overloaded, unwritable};
use super::long_rows::{self, LongRows};

/// A `TableChunk` is read and checksummed as a whole, so its size is limited to `part_bytes` divided by this number.
const CHUNKS_PER_PART: usize = 16;
/// A temporary file holds about this many times `part_bytes`, which keeps it below the limit of a [`Spill`].
const PARTS_PER_FILE: usize = 1024;

/// The positions before and after an entry's changes, with the transaction's time and request id.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) base: Position,
    /// The position after the changes. It equals `base` in a snapshot.
    pub(super) next: Position,
    pub(super) ts_ms: Option<u64>,
    pub(super) request: Option<RequestId>,
}

impl Header {
    pub(super) fn between(base: Position, next: Position) -> Self {
        Self {
            base,
            next,
            ts_ms: None,
            request: None,
        }
    }

    pub(super) fn is_snapshot(&self) -> bool {
        self.base == self.next
    }
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) header: Header,
    pub(super) runs: Vec<TableChunk>,
    /// The old and the new name of each renamed table.
    pub(super) renames: Vec<(String, String)>,
    /// The old and new name of each table that release 0.2.0 would decode differently, because it did not verify renames.
    pub(super) corrected: Vec<(String, String)>,
    /// The size charged to the buffer. A file-backed entry is charged `part_bytes`, which limits the number of open files.
    pub(super) bytes: usize,
    /// The encoded changes: one buffer in memory, or memory-mapped files.
    bodies: Vec<Bytes>,
    spooled: Option<Reservation>,
}

/// Consecutive changes of one table. Each ends with a line feed, which its JSON does not contain.
#[derive(Debug)]
pub(super) struct TableChunk {
    pub(super) table: String,
    pub(super) count: usize,
    pub(super) range: Range<usize>,
    body: usize,
    /// The run's checksum, set only if it is stored in a file.
    crc: Option<u32>,
}

impl Entry {
    /// Whether [`Self::read`] may wait for the disk.
    pub(super) fn is_spooled(&self) -> bool {
        self.spooled.is_some()
    }

    pub(super) fn read(&self, run: &TableChunk) -> Result<&[u8], Failure> {
        let lines = &self.bodies[run.body][run.range.clone()];
        if run.crc.is_some_and(|crc| crc != crc32fast::hash(lines)) {
            let text = "a temporary file of changes is damaged: resume at another node";
            return Err(Failure::new(FailureKind::Damaged, text));
        }
        Ok(lines)
    }
}

pub(super) struct EntryBuilder<'c> {
    context: &'c Context,
    entry: Entry,
    /// The JSON lines not yet written to a file. Their runs have no CRC, and their ranges index this buffer.
    lines: Vec<u8>,
    file: Option<Box<Spill>>,
}

impl<'c> EntryBuilder<'c> {
    pub(super) fn new(context: &'c Context, header: Header) -> Self {
        Self {
            context,
            entry: Entry {
                header,
                runs: Vec::with_capacity(1),
                renames: Vec::new(),
                corrected: Vec::new(),
                bytes: 0,
                bodies: Vec::with_capacity(1),
                spooled: None,
            },
            lines: Vec::with_capacity(1024),
            file: None,
        }
    }

    pub(super) fn note_rename(&mut self, from: &str, to: &str) {
        self.entry.renames.push((from.to_owned(), to.to_owned()));
    }

    /// Adds the change that `write` appends.
    pub(super) fn push(
        &mut self,
        table: &str,
        long: LongRows,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Failure> {
        let part_bytes = self.context.config.part_bytes;
        let mut _memory = None;
        if long.json_bytes > 0 {
            let pool = &self.context.statement_bytes;
            _memory = Some(long_rows::reserve(
                pool,
                long.record_bytes,
                long.json_bytes,
            )?);
            self.lines.reserve_exact(long.json_bytes + part_bytes);
        }
        let start = self.lines.len();
        write(&mut self.lines);
        self.lines.push(b'\n');
        let end = self.lines.len();
        let has_room = |run: &TableChunk| {
            run.crc.is_none() && end - run.range.start <= part_bytes / CHUNKS_PER_PART
        };
        match self.entry.runs.last_mut() {
            Some(run) if has_room(run) && run.table == table => {
                run.count += 1;
                run.range.end = end;
            }
            Some(_) | None => self.entry.runs.push(TableChunk {
                table: table.to_owned(),
                count: 1,
                range: start..end,
                body: 0,
                crc: None,
            }),
        }
        if end > part_bytes {
            self.spool()
        } else {
            Ok(())
        }
    }

    pub(super) fn finish(mut self) -> Result<Entry, Failure> {
        let body_bytes = if self.entry.is_spooled() {
            self.spool()?;
            self.entry.bodies.extend(self.file.map(Spill::freeze));
            self.context.config.part_bytes
        } else {
            self.entry.bodies.push(Bytes::copy_from_slice(&self.lines));
            self.lines.len()
        };
        let runs = self.entry.runs.iter();
        let run_bytes: usize = runs
            .map(|run| size_of::<TableChunk>() + run.table.len())
            .sum();
        self.entry.bytes = size_of::<Entry>() + size_of::<Bytes>() + run_bytes + body_bytes;
        Ok(self.entry)
    }

    fn spool(&mut self) -> Result<(), Failure> {
        let pool = &self.context.metrics.spool_bytes;
        let spooled = &mut self.entry.spooled;
        let share = spooled.get_or_insert_with(|| Reservation::empty(pool.clone(), Holder::NODE));
        share.grow(self.lines.len());
        // Snapshots get lower limits, so that slowly read ones leave spool space for other consumers' transactions.
        let (quarters, reserves) = match self.entry.header.is_snapshot() {
            true => (3, 2),
            false => (4, 1),
        };
        let max = pool.size() / 4 * quarters;
        if share.amount() > max {
            let at = self.entry.header.next;
            let text = format!(
                "the changes at position {at} exceed the limit of {max} bytes: ask for fewer tables, or raise --spool-size"
            );
            return Err(Failure::too_large(text));
        }
        if pool.used() > max {
            return Err(overloaded(format!(
                "snapshots and large transactions would take more than {max} bytes on this node: try again"
            )));
        }
        self.context.check_disk(reserves)?;
        self.write().map_err(|error| unwritable(&error))
    }

    fn write(&mut self) -> io::Result<()> {
        let config = &self.context.config;
        let mut file = match self.file.take() {
            Some(file) => file,
            None => Box::new(Spill::new(&config.folder)?),
        };
        let offset = file.bytes().len();
        file.extend(&self.lines)?;
        let newest = self.entry.runs.iter_mut().rev();
        for run in newest.take_while(|run| run.crc.is_none()) {
            run.crc = Some(crc32fast::hash(&self.lines[run.range.clone()]));
            run.range = offset + run.range.start..offset + run.range.end;
            run.body = self.entry.bodies.len();
        }
        self.lines.clear();
        self.lines.shrink_to(2 * config.part_bytes);
        if offset / PARTS_PER_FILE > config.part_bytes {
            self.entry.bodies.push(file.freeze());
        } else {
            self.file = Some(file);
        }
        Ok(())
    }
}
