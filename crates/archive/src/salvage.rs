//! Finds the readable parts of a damaged history, and reports what is missing.
//!
//! [`History`](crate::History) stops at the first invalid block. This module reads past it, and distinguishes a torn write from corruption:
//!
//! | found | verdict |
//! |---|---|
//! | the file ends within its last block, or that block has zeros where its header or a part of its body belongs | torn: a crash may have come before the sync. The caller decides |
//! | a block's header is damaged | the header is rebuilt from the body; the checksum of the state verifies it later |
//! | a segment's header is damaged | its blocks are read anyway |
//! | a body is damaged, or bytes or files are missing in the middle | later headers and file names show how far the history went |
//! | anything else at the end, or a file shorter than at the last restore test | the end is damaged, and it is unknown how far the history went |

use std::io;
use std::ops::Range;
use std::sync::Arc;

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{Epoch, Position, Seq};

use crate::block::{self, Block, BlockHeader};
use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, IMAGE, SEGMENT};
use crate::image::Image;
use crate::{Link, inventory, segment};

const HEADER_BYTES: u64 = block::HEADER_BYTES as u64;
/// This many bytes are searched at a time.
const CHUNK_BYTES: u64 = 1 << 20;
/// This many zeros in a row indicate a sector that never reached the disk. Compressed data has no such run.
const TORN_ZERO_RUN: usize = 256;
/// This many zeros at the end of a block indicate a torn write. Compressed data does not end that way.
const TORN_TRAILING_ZEROS: usize = 8;

/// What is left of the history of one database.
#[derive(Debug, Default)]
pub struct Salvage {
    /// The images and the link whose headers are valid. [`read_state`](crate::read_state) reads their pages.
    pub images: Vec<(DiskPath, Position)>,
    /// The blocks, sorted by the position at which they end. Their bodies have not been read.
    pub blocks: Vec<SalvagedBlock>,
    /// Where and when segments begin.
    pub starts: Vec<segment::Start>,
    /// The newest position that a header or a file name mentions.
    pub newest: Option<(Epoch, Seq)>,
    /// A message for each corruption found.
    pub damage: Vec<String>,
    /// Damage that may hide positions after `newest`.
    pub damaged_end: Option<String>,
    /// The torn tail of the last segment, if it has one that a crash could explain.
    pub torn_end: Option<TornEnd>,
}

/// The bytes after the last complete block of a history.
#[derive(Debug)]
pub struct TornEnd {
    /// A message with the file and offset of the torn bytes.
    pub text: String,
    /// The header of the torn block, if it is valid.
    pub header: Option<BlockHeader>,
}

impl TornEnd {
    fn new(path: &DiskPath, offset: u64, header: Option<BlockHeader>) -> Self {
        let mut text = format!("{} is cut off after byte {offset}", path.display());
        if let Some(header) = &header {
            text += &format!(", within the writes up to position {}", header.last);
        }
        Self { text, header }
    }
}

/// A block that was found in a segment.
#[derive(Clone, Debug)]
pub struct SalvagedBlock {
    /// The block's header, as read or as rebuilt.
    pub header: BlockHeader,
    path: Arc<DiskPath>,
    offset: u64,
}

impl Salvage {
    /// Reads the headers of all files in the folder of a history. A folder that does not exist is an empty history.
    pub fn open(directory: &DiskPath) -> Result<Self, ArchiveError> {
        let mut salvage = Self::default();
        // Read the inventory before the files: a running voter lists bytes there only after it has written them.
        let proved = inventory::tested_files(directory).unwrap_or_else(|error| {
            salvage.damage.push(error.to_string());
            Vec::new()
        });
        for path in files::list(directory, IMAGE)? {
            salvage.newest = salvage.newest.max(files::age(&path, IMAGE));
            match Image::open(&path) {
                Ok(image) => salvage.images.push((path, image.header().position)),
                Err(error) => salvage.damage.push(error.to_string()),
            }
        }
        if let Some(link) = Link::read(directory).transpose() {
            salvage.newest = salvage.newest.max(Some((Epoch::FIRST, Seq(1))));
            match link {
                Ok(link) => salvage
                    .images
                    .push((directory.join(Link::FILE), link.origin.first())),
                Err(error) => salvage.damage.push(error.to_string()),
            }
        }
        let mut last = None;
        for path in files::list(directory, SEGMENT)? {
            let whole = salvage.add_segment(&path);
            last = Some((path, whole));
        }
        for (name, bytes) in proved {
            let path = directory.join(name);
            let whole = match &last {
                Some((last, whole)) if *last == path => *whole,
                _ => path.size().unwrap_or(0),
            };
            if whole >= bytes {
                continue;
            }
            let reason = format!("{bytes} bytes of it were proved, and {whole} are left");
            let text = damaged(&path, reason).to_string();
            let is_segment = files::age(&path, SEGMENT).is_some();
            if is_segment && last.as_ref().is_none_or(|(last, _)| *last <= path) {
                salvage.damaged_end = Some(text.clone());
            }
            salvage.damage.push(text);
        }
        let blocks = &mut salvage.blocks;
        blocks.sort_by(|a, b| a.header.last.age(&b.header.last));
        Ok(salvage)
    }

    /// Reads the headers in the last segment of a history, to find the history's last position.
    pub fn of_segment(path: &DiskPath) -> Self {
        let mut salvage = Self::default();
        salvage.add_segment(path);
        salvage
    }

    /// Every position that occurs in a valid header.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        let images = self.images.iter().map(|(_, position)| *position);
        let blocks = self.blocks.iter();
        let blocks = blocks.flat_map(|block| [block.header.base, block.header.last]);
        images
            .chain(self.starts.iter().map(|start| start.base))
            .chain(blocks)
    }

    /// The blocks that begin at or before `position` and end after it.
    pub fn blocks_from(&self, position: Position) -> impl Iterator<Item = &SalvagedBlock> {
        // Blocks overlap only where a segment repeats the torn end of the one before it.
        const OVERLAPPING_MAX: usize = 64;
        let blocks = &self.blocks;
        let first = blocks.partition_point(|block| position.reached(&block.header.last));
        let later = blocks[first..].iter().take(OVERLAPPING_MAX);
        later.filter(move |block| position.reached(&block.header.base))
    }

    /// Adds a segment, which must be newer than those added before. Returns the offset at which its last block ends.
    fn add_segment(&mut self, path: &DiskPath) -> u64 {
        // Damage at the end of an earlier segment cannot hide positions after this segment's start.
        (self.damaged_end, self.torn_end) = (None, None);
        self.newest = self.newest.max(files::age(path, SEGMENT));
        self.read_segment(&Arc::new(path.clone()))
            .unwrap_or_else(|error| {
                let text = format!("cannot read {}: {error}", path.display());
                self.damage.push(text.clone());
                self.damaged_end = Some(text);
                0
            })
    }

    fn read_segment(&mut self, path: &Arc<DiskPath>) -> io::Result<u64> {
        let file = path.open()?;
        let length = file.size()?;
        let mut offset = segment::HEADER_BYTES as u64;
        if length < offset {
            self.torn_end = Some(TornEnd::new(path, 0, None));
            return Ok(0);
        }
        let mut start = [0; segment::HEADER_BYTES];
        file.read_exact_at(&mut start, 0)?;
        let mut before = None;
        match segment::Start::decode(&start) {
            Ok(start) => {
                self.starts.push(start);
                before = Some(start.base);
            }
            Err(_) if start == [0; segment::HEADER_BYTES] => {}
            Err(reason) => self.damage.push(damaged(path, reason).to_string()),
        }
        let (mut blocks, mut torn) = (Vec::new(), None);
        while offset + HEADER_BYTES <= length {
            let mut bytes = [0; block::HEADER_BYTES];
            file.read_exact_at(&mut bytes, offset)?;
            let body = offset + HEADER_BYTES;
            let header = match BlockHeader::decode(&bytes) {
                Ok(header) if body + u64::from(header.packed) > length => {
                    torn = Some(header);
                    break;
                }
                Ok(header) => header,
                Err(_) => {
                    let next = find_header(&file, offset + 1..length)?;
                    // A header is written last and may span two sectors, so a crash can leave zeros at either end.
                    let is_unwritten = bytes.starts_with(&[0; 4]) || bytes.ends_with(&[0; 4]);
                    if is_unwritten && next.is_none() {
                        break;
                    }
                    let end = next.unwrap_or(length);
                    let reason = format!("the block at {offset} has no sound header");
                    let text = damaged(path, reason).to_string();
                    self.damage.push(text.clone());
                    let rebuilt =
                        before.and_then(|base| block::rebuild(base, file.clone(), body..end));
                    let Some(header) = rebuilt else {
                        self.damaged_end = next.is_none().then_some(text);
                        (offset, before) = (end, None);
                        continue;
                    };
                    header
                }
            };
            blocks.push(SalvagedBlock {
                header,
                path: Arc::clone(path),
                offset,
            });
            (offset, before) = (body + u64::from(header.packed), Some(header.last));
        }
        while let Some(last) = blocks.last()
            && self.damaged_end.is_none()
            && last.open().is_err()
            && has_unwritten_part(&file, last.body())?
        {
            (offset, torn) = (last.offset, torn.or(Some(last.header)));
            blocks.pop();
        }
        self.torn_end = (offset < length).then(|| TornEnd::new(path, offset, torn));
        let ends = blocks.iter().map(|block| block.header.last);
        let newest = ends.map(|last| (last.epoch, last.seq)).max();
        self.newest = self.newest.max(newest);
        let whole = blocks.last().map(|last| last.body().end);
        self.blocks.append(&mut blocks);
        Ok(whole.unwrap_or(segment::HEADER_BYTES as u64))
    }
}

impl SalvagedBlock {
    /// Checks the CRC of the body, and begins to read it.
    pub fn open(&self) -> Result<Block<DiskFile>, ArchiveError> {
        let path = &*self.path;
        let file = path.open().map_err(at("open", path))?;
        Block::open(&self.header, file.at(self.body().start)).map_err(|error| self.damaged(error))
    }

    /// Returns a corruption error for this block.
    pub fn damaged(&self, reason: impl std::fmt::Display) -> ArchiveError {
        damaged(&self.path, format!("block at {}: {reason}", self.offset))
    }

    fn body(&self) -> Range<u64> {
        let start = self.offset + HEADER_BYTES;
        start..start + u64::from(self.header.packed)
    }
}

/// Reads at most [`CHUNK_BYTES`] from the beginning of `range`.
fn read_chunk(file: &DiskFile, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let length = (range.end - range.start).min(CHUNK_BYTES);
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// The offset of the first valid block header within `range`.
fn find_header(file: &DiskFile, mut range: Range<u64>) -> io::Result<Option<u64>> {
    while range.start + HEADER_BYTES <= range.end {
        let bytes = read_chunk(file, &range)?;
        let is_header = |bytes: &[u8]| {
            let bytes = bytes.try_into();
            bytes.is_ok_and(|bytes| BlockHeader::decode(bytes).is_ok())
        };
        if let Some(found) = bytes.windows(block::HEADER_BYTES).position(is_header) {
            return Ok(Some(range.start + found as u64));
        }
        range.start += bytes.len() as u64 - HEADER_BYTES + 1;
    }
    Ok(None)
}

/// Whether the body of a block has the zeros that a loss of power leaves.
fn has_unwritten_part(file: &DiskFile, mut body: Range<u64>) -> io::Result<bool> {
    let mut zeros = 0;
    while !body.is_empty() {
        let bytes = read_chunk(file, &body)?;
        body.start += bytes.len() as u64;
        for byte in bytes {
            zeros = if byte == 0 { zeros + 1 } else { 0 };
            if zeros >= TORN_ZERO_RUN {
                return Ok(true);
            }
        }
    }
    Ok(zeros >= TORN_TRAILING_ZEROS)
}
