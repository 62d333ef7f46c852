//! Reads the archived transactions that follow a given state, oldest first.
//!
//! Transactions are never combined in the archive: each is either stored with all its pages, or missing.

use std::io::{self, Read};
use std::ops::Range;

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::block::{Block, BlockError, BlockHeader, HEADER_BYTES};
use crate::error::{at, damaged};
use crate::segment::LocatedBlock;
use crate::{ArchiveError, History, Point};

/// Reads consecutive blocks of a file. It keeps the file open, so it still works if retention deletes the file.
#[derive(Debug)]
pub struct BlockReader {
    path: DiskPath,
    file: DiskFile,
    /// The byte range of the unread blocks.
    rest: Range<u64>,
    reached: Position,
}

impl History {
    /// Finds the block with the transaction that follows a state, and further blocks up to `bytes_max` in all.
    pub fn blocks_after(
        &self,
        after: Position,
        bytes_max: u64,
    ) -> Result<BlockReader, ArchiveError> {
        let end_of = |block: &LocatedBlock| block.body() + u64::from(block.header.packed);
        for segment in self
            .segments
            .iter()
            .filter(|it| after.reached(&it.start.base))
        {
            let mut later = segment
                .blocks
                .iter()
                .skip_while(|it| after.reached(&it.header.last));
            let Some(first) = later.next() else {
                continue;
            };
            let start = first.body() - HEADER_BYTES as u64;
            let last = later
                .take_while(|it| end_of(it) - start <= bytes_max)
                .last();
            let bytes = start..end_of(last.unwrap_or(first));
            return Ok(BlockReader::new(
                segment.path.clone(),
                segment.file()?,
                bytes,
                after,
            ));
        }
        let stretches = self.stretches();
        let mut kept = stretches
            .iter()
            .filter_map(|it| Some((it.restorable?, it.last)));
        Err(ArchiveError::Gap {
            at: after,
            before: kept
                .clone()
                .map(|(_, last)| last)
                .rfind(|last| after.reached(last)),
            after: kept.find_map(|(first, _)| (!after.reached(&first)).then_some(first)),
        })
    }
}

impl BlockReader {
    /// Creates a reader for the blocks in the range `bytes` of a file. The first block has the transaction after `after`.
    pub fn new(path: DiskPath, file: DiskFile, bytes: Range<u64>, after: Position) -> Self {
        Self {
            path,
            file,
            rest: bytes,
            reached: after,
        }
    }

    /// Fails unless the next block is intact and continues from the reader's current state, checksum included.
    pub fn check(&self) -> Result<(), ArchiveError> {
        self.open_block().map(drop)
    }

    /// Returns a part of the blocks as they are stored. It is empty if `offset` is beyond them.
    pub fn stored_bytes(&self, offset: u64, bytes_max: u64) -> Result<Vec<u8>, ArchiveError> {
        let start = self.rest.start.saturating_add(offset).min(self.rest.end);
        let (file, mut bytes) = (self.file.at(start), Vec::new());
        file.take(bytes_max.min(self.rest.end - start))
            .read_to_end(&mut bytes)
            .map_err(at("read", &self.path))?;
        Ok(bytes)
    }

    /// Whether the reader has reached the state `until`, or has no blocks left.
    pub fn is_done(&self, until: Position) -> bool {
        self.rest.is_empty() || self.reached == until
    }

    /// Reads the next block up to the state `until`, and returns the states that its transactions lead to. `put` gets the pages by
    /// number and then by age, each with the index of its transaction in the returned list.
    pub fn read_block(
        &mut self,
        until: Position,
        mut put: impl FnMut(usize, PageNo, &[u8; PAGE_SIZE]) -> io::Result<()>,
    ) -> Result<Vec<Point>, ArchiveError> {
        let (header, mut block, first) = self.open_block()?;
        let mut points = block.points()[first..].to_vec();
        if header.last.reached(&until) {
            let last = points.iter().position(|it| it.position == until);
            let other = || damaged(&self.path, format!("it does not lead to position {until}"));
            points.truncate(last.ok_or_else(other)? + 1);
        }
        while let Some((page, by, content)) = block.next_page().map_err(|it| self.error(it))? {
            if (first..first + points.len()).contains(&by) {
                put(by - first, page, content).map_err(at("unpack", &self.path))?;
            }
        }
        drop(block);
        self.rest.start += HEADER_BYTES as u64 + u64::from(header.packed);
        self.reached = points.last().map_or(self.reached, |last| last.position);
        Ok(points)
    }

    /// Opens the next block. Also returns the index of the block's first transaction after the reader's current state.
    fn open_block(&self) -> Result<(BlockHeader, Block<DiskFile>, usize), ArchiveError> {
        let mut header = [0; HEADER_BYTES];
        let read = self.file.read_exact_at(&mut header, self.rest.start);
        read.map_err(at("read", &self.path))?;
        let file = self.file.at(self.rest.start + HEADER_BYTES as u64);
        let header = BlockHeader::decode(&header).map_err(|it| self.error(it))?;
        let block = Block::open(&header, file).map_err(|it| self.error(it))?;
        let states = block.points().iter().map(|point| point.position);
        let mut bases = std::iter::once(header.base)
            .chain(states)
            .take(block.points().len());
        match bases.position(|base| base == self.reached) {
            Some(first) => Ok((header, block, first)),
            None => Err(ArchiveError::Unknown { at: self.reached }),
        }
    }

    fn error(&self, error: BlockError) -> ArchiveError {
        match error.into_disk_error() {
            Ok(error) => at("read", &self.path)(error),
            Err(error) => damaged(&self.path, format!("block at {}: {error}", self.rest.start)),
        }
    }
}
