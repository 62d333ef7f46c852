//! A segment is an append-only file of consecutive blocks of transactions.
//!
//! If a crash leaves a torn block at the end, those bytes are ignored, and appending continues in a new segment.
//!
//! An [`Appender`] does not sync: its caller must. After a power loss, unsynced data may be truncated or have zeroed sectors, so a
//! block can have a valid header and a corrupt body.

use std::io::{BufReader, Read, Seek, SeekFrom};

use bytes::{Buf, BufMut};
use tidemark_host::{DiskFile, DiskPath, Mode};
use tidemark_protocol::transaction::{get_position, put_position};
use tidemark_protocol::{LocalId, Position, Transaction};

use crate::block::{self, Block, BlockHeader};
use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, SEGMENT};
use crate::header::FileKind;

/// A block is copied in pieces of this size.
const COPY_BYTES: usize = 64 << 10;
const KIND: FileKind = FileKind {
    magic: *b"TMHS",
    version: 1,
};
/// The size of the segment header, which precedes the first block.
pub const HEADER_BYTES: usize = 60;
/// A transaction of this many pages gets a block of its own, so that reading its neighbours does not read it.
const LARGE_PAGES: usize = 2048;

/// The header of a segment: the state and time at which it begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Start {
    /// The database of the segment.
    pub database: LocalId,
    /// The state before the segment's first transaction.
    pub base: Position,
    /// A time at which `base` was the current state, in milliseconds since 1970.
    pub clock_ms: u64,
}

impl Start {
    /// Encodes the header of the segment.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        KIND.header(self.database, |to| {
            put_position(to, &self.base);
            to.put_u64_le(self.clock_ms);
            to.put_u32_le(0); // reserved
        })
    }

    /// Reads what [`Start::encode`] made. The error says what is wrong.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, String> {
        let (database, mut fields) = KIND.read(bytes)?;
        Ok(Self {
            database,
            base: get_position(&mut fields),
            clock_ms: fields.get_u64_le(),
        })
    }
}

/// A block's header, and its offset in the segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LocatedBlock {
    /// This is the offset of the block's header in the file.
    offset: u64,
    pub(crate) header: BlockHeader,
}

impl LocatedBlock {
    /// The file offset of the block's compressed bytes.
    pub(crate) fn body(&self) -> u64 {
        self.offset + block::HEADER_BYTES as u64
    }
}

/// A segment file, with the headers of its complete blocks.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: DiskPath,
    pub(crate) start: Start,
    pub(crate) blocks: Vec<LocatedBlock>,
    /// The number of bytes after the last complete block.
    pub(crate) torn: u64,
    pub(crate) bytes: u64,
}

impl Segment {
    /// Reads the block headers, up to the first torn or invalid one. A block's content is checked when it is read.
    pub(crate) fn open(path: &DiskPath) -> Result<Self, ArchiveError> {
        let file = path.open().map_err(at("open", path))?;
        let bytes = file.size().map_err(at("measure", path))?;
        let mut from = BufReader::with_capacity(block::HEADER_BYTES, file);
        let start = read_start(&mut from, path)?;
        let mut offset = HEADER_BYTES as u64;
        let mut blocks: Vec<LocatedBlock> = Vec::new();
        while let Some(header) = next_header(&mut from, offset, bytes).map_err(at("read", path))? {
            let before = blocks.last().map_or(start.base, |last| last.header.last);
            if header.base != before {
                break;
            }
            blocks.push(LocatedBlock { offset, header });
            offset += block::HEADER_BYTES as u64 + u64::from(header.packed);
        }
        Ok(Self {
            path: path.to_owned(),
            start,
            blocks,
            torn: bytes - offset,
            bytes,
        })
    }

    /// Returns the state after the segment's last transaction.
    pub(crate) fn last(&self) -> Position {
        self.blocks
            .last()
            .map_or(self.start.base, |last| last.header.last)
    }

    /// Returns when the last state was committed.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.blocks
            .last()
            .map_or(self.start.clock_ms, |last| last.header.clock_ms)
    }

    /// Opens a block of this segment, and checks its CRC.
    pub(crate) fn read(&self, located: &LocatedBlock) -> Result<Block<DiskFile>, ArchiveError> {
        let file = self.file()?.at(located.body());
        Block::open(&located.header, file).map_err(|error| self.error(located, error))
    }

    pub(crate) fn file(&self) -> Result<DiskFile, ArchiveError> {
        self.path.open().map_err(at("open", &self.path))
    }

    /// Copies a block of this segment to another file, byte for byte.
    pub(crate) fn copy(&self, located: &LocatedBlock, to: &mut DiskFile) -> std::io::Result<()> {
        let file = self.path.open()?.at(located.offset);
        let bytes = block::HEADER_BYTES as u64 + u64::from(located.header.packed);
        std::io::copy(
            &mut BufReader::with_capacity(COPY_BYTES, file.take(bytes)),
            to,
        )
        .map(drop)
    }

    /// Converts a block's read error into an I/O error or a corruption error for this segment.
    pub(crate) fn error(&self, located: &LocatedBlock, error: block::BlockError) -> ArchiveError {
        match error.into_disk_error() {
            Ok(error) => at("read", &self.path)(error),
            Err(error) => damaged(&self.path, format!("block at {}: {error}", located.offset)),
        }
    }

    /// Drops a torn tail that the following segment has replaced. `next` is that segment's first state. If the block that starts at
    /// `next` is corrupt, it and all later blocks are dropped.
    pub(crate) fn end_at(&mut self, next: &Position) {
        let index = self
            .blocks
            .partition_point(|it| next.reached(&it.header.last));
        let first = self.blocks.get(index).filter(|it| it.header.base == *next);
        if first.is_some_and(|it| matches!(self.read(it), Err(ArchiveError::Damaged { .. }))) {
            self.blocks.truncate(index);
        }
    }

    /// Checks the blocks after `durable`, and drops the first damaged one and all that follow it.
    fn drop_damaged_tail(&mut self, durable: &Position) -> Result<(), ArchiveError> {
        let known = |located: &LocatedBlock| durable.reached(&located.header.last);
        for index in self.blocks.partition_point(known)..self.blocks.len() {
            match self.read(&self.blocks[index]) {
                Ok(_) => {}
                Err(ArchiveError::Damaged { .. }) => {
                    self.torn = self.bytes - self.blocks[index].offset;
                    self.blocks.truncate(index);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Reads only the header of a segment.
pub(crate) fn start_of(path: &DiskPath) -> Result<Start, ArchiveError> {
    let mut file = path.open().map_err(at("open", path))?;
    read_start(&mut file, path)
}

fn read_start(from: &mut impl Read, path: &DiskPath) -> Result<Start, ArchiveError> {
    let mut header = [0; HEADER_BYTES];
    from.read_exact(&mut header).map_err(|error| {
        if error.kind() == std::io::ErrorKind::UnexpectedEof {
            damaged(path, "it ends within its header")
        } else {
            at("read", path)(error)
        }
    })?;
    Start::decode(&header).map_err(|reason| damaged(path, reason))
}

/// Reads the block header at `offset`. Returns `None` if it is invalid or the block is truncated.
fn next_header(
    from: &mut BufReader<DiskFile>,
    offset: u64,
    bytes: u64,
) -> std::io::Result<Option<BlockHeader>> {
    let end = offset + block::HEADER_BYTES as u64;
    if end > bytes {
        return Ok(None);
    }
    from.seek(SeekFrom::Start(offset))?;
    let mut header = [0; block::HEADER_BYTES];
    from.read_exact(&mut header)?;
    let header = BlockHeader::decode(&header).ok();
    Ok(header.filter(|header| end + u64::from(header.packed) <= bytes))
}

/// Appends transactions to a database's history. It holds no file open.
#[derive(Clone, Debug)]
pub struct Appender {
    directory: DiskPath,
    path: DiskPath,
    start: Start,
    last: Position,
    clock_ms: u64,
    bytes: u64,
}

impl Appender {
    /// Continues the history in a folder. Returns `None` if it has no readable segment. The blocks up to `durable` were
    /// synced, and are not read again.
    pub fn open(directory: &DiskPath, durable: &Position) -> Result<Option<Self>, ArchiveError> {
        let mut is_whole = true;
        for path in files::list(directory, SEGMENT)?.into_iter().rev() {
            let mut segment = match Segment::open(&path) {
                // This segment's header did not reach the disk before a crash. Use the previous segment, which ends where this one began.
                Err(ArchiveError::Damaged { .. }) => {
                    is_whole = false;
                    continue;
                }
                opened => opened?,
            };
            segment.drop_damaged_tail(durable)?;
            let appender = Self {
                directory: directory.to_owned(),
                last: segment.last(),
                clock_ms: segment.clock_ms(),
                bytes: segment.bytes,
                start: segment.start,
                path,
            };
            return if is_whole && segment.torn == 0 {
                Ok(Some(appender))
            } else {
                appender.rotate().map(Some)
            };
        }
        Ok(None)
    }

    /// Creates a new segment that begins at `start`.
    pub fn begin(directory: &DiskPath, start: Start) -> Result<Self, ArchiveError> {
        directory
            .create_dir_all()
            .map_err(at("create", directory))?;
        let path = files::path(directory, &start.base, SEGMENT);
        // This may overwrite a segment of the same name. It was unusable, or the caller would have continued it.
        path.write(start.encode()).map_err(at("write", &path))?;
        Ok(Self {
            directory: directory.to_owned(),
            path,
            last: start.base,
            clock_ms: start.clock_ms,
            bytes: HEADER_BYTES as u64,
            start,
        })
    }

    /// Returns where the last segment begins.
    pub fn start(&self) -> &Start {
        &self.start
    }

    /// Continues in a new segment.
    pub fn rotate(self) -> Result<Self, ArchiveError> {
        let start = Start {
            base: self.last,
            clock_ms: self.clock_ms,
            ..self.start
        };
        Self::begin(&self.directory, start)
    }

    /// Appends transactions, the first of which must follow [`Appender::last`]. Nothing is synced.
    pub fn append(&mut self, transactions: &[Transaction]) -> Result<(), ArchiveError> {
        let mut blocks =
            transactions.chunk_by(|a, b| a.page_count().max(b.page_count()) < LARGE_PAGES);
        blocks.try_for_each(|block| self.append_block(block))
    }

    fn append_block(&mut self, transactions: &[Transaction]) -> Result<(), ArchiveError> {
        let (first, last) = (&transactions[0], &transactions[transactions.len() - 1]);
        assert_eq!(first.header().base, self.last, "a gap in the history");
        let path = &self.path;
        let mut file = path.open_with(Mode::WRITE).map_err(at("open", path))?;
        let end = file.seek(SeekFrom::Start(self.bytes));
        let written = end.and_then(|_| block::write(transactions, self.clock_ms, &mut file));
        match written {
            Ok(bytes) => self.bytes += bytes,
            Err(error) => {
                // Truncate the partial block, which would make later blocks unreadable.
                let cut = file.set_len(self.bytes);
                cut.map_err(at("cut", path))?;
                return Err(at("write", path)(error));
            }
        }
        self.last = last.header().next;
        self.clock_ms = transactions
            .iter()
            .fold(self.clock_ms, |clock, transaction| {
                block::clock_after(clock, transaction.header())
            });
        Ok(())
    }

    /// Returns the last state of the history.
    pub fn last(&self) -> Position {
        self.last
    }

    /// Returns when the last state was committed.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Returns the time of the segment's first state.
    pub fn began_ms(&self) -> u64 {
        self.start.clock_ms
    }

    /// Returns the length of the segment.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the path of the segment, which the caller syncs.
    pub fn path(&self) -> &DiskPath {
        &self.path
    }
}
