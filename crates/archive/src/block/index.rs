//! The index of a block lists its pages, and the offsets at which decompression can start.
//!
//! The index is stored inside the block, as a skippable zstd frame before the compressed data. It therefore needs no file of its own,
//! and readers without index support ignore it. A block without a valid index is decompressed from its start.

use std::io::{self, Read};
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use tidemark_protocol::PageNo;

use super::PAGES_MAX;

/// The magic number of a skippable zstd frame.
const MAGIC: u32 = 0x184D_2A50;
const VERSION: u8 = 1;
/// The size of the magic and the length field.
const PREFIX_BYTES: usize = 8;
const CRC_BYTES: usize = 4;
/// The size limit of an index. A range of page numbers takes at most ten bytes, and there are few frames.
const BYTES_MAX: u64 = 11 * PAGES_MAX as u64;
/// A frame ends after this many pages, but not between two versions of one page.
const FRAME_PAGES: u32 = 256;

/// A zstd frame that begins with a full page, not a diff.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Frame {
    /// The index of the frame's first page in the block's page list.
    pub(super) first: u32,
    /// The frame's offset in the block's compressed bytes.
    pub(super) offset: u32,
}

/// The index of a block.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BlockIndex {
    /// The numbers of the block's pages, ascending.
    pub(super) runs: Vec<RangeInclusive<u32>>,
    /// The frames that hold the pages. Empty for a small block, which has its page list and its pages in a single frame.
    pub(super) frames: Vec<Frame>,
}

impl BlockIndex {
    /// Plans the index for a sorted list of pages. The frames have no offsets yet.
    pub(super) fn plan(pages: &[(PageNo, u32)]) -> Self {
        let (mut runs, mut frames) = (Vec::<RangeInclusive<u32>>::new(), Vec::new());
        let mut next_frame = 0;
        for (first, &(PageNo(page), _)) in (0..).zip(pages) {
            match runs.last_mut() {
                Some(run) if *run.end() == page => continue,
                Some(run) if *run.end() + 1 == page => *run = *run.start()..=page,
                _ => runs.push(page..=page),
            }
            if first >= next_frame && pages.len() > FRAME_PAGES as usize {
                frames.push(Frame { first, offset: 0 });
                next_frame = first + FRAME_PAGES;
            }
        }
        Self { runs, frames }
    }

    /// The numbers of the block's pages, ascending.
    pub fn pages(&self) -> impl Iterator<Item = PageNo> {
        self.runs.iter().cloned().flatten().map(PageNo)
    }

    /// Encodes the index. Its length does not depend on the frames' offsets.
    pub fn encode(&self) -> Vec<u8> {
        let narrow = |count: usize| u32::try_from(count).expect("bounded by BYTES_MAX");
        let mut body = vec![VERSION];
        put_varint(&mut body, narrow(self.runs.len()));
        let mut previous = 0;
        for run in &self.runs {
            put_varint(&mut body, run.start() - previous - 1);
            put_varint(&mut body, run.end() - run.start());
            previous = *run.end();
        }
        for Frame { first, offset } in &self.frames {
            body.put_u32_le(*first);
            body.put_u32_le(*offset);
        }
        body.put_u32_le(crc32fast::hash(&body));
        let prefix = [MAGIC, narrow(body.len())].map(u32::to_le_bytes);
        [prefix.as_flattened(), &body].concat()
    }

    /// Reads the index at the start of a block's compressed bytes. Returns `None` if there is no valid index of this version.
    pub fn read(mut packed: impl Read) -> io::Result<Option<Self>> {
        let mut prefix = [0; PREFIX_BYTES];
        packed.read_exact(&mut prefix)?;
        let mut prefix = &prefix[..];
        let (magic, length) = (prefix.get_u32_le(), prefix.get_u32_le());
        if magic != MAGIC || u64::from(length) > BYTES_MAX {
            return Ok(None);
        }
        // The length may be corrupt, so limit the preallocation.
        let mut body = Vec::with_capacity(super::BUFFER_BYTES.min(length as usize));
        packed.take(length.into()).read_to_end(&mut body)?;
        Ok(Self::decode(&body))
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (mut from, crc) = body.split_last_chunk::<CRC_BYTES>()?;
        if crc32fast::hash(from).to_le_bytes() != *crc || from.try_get_u8().ok()? != VERSION {
            return None;
        }
        let mut index = Self::default();
        let (mut last, mut room) = (0_u32, PAGES_MAX);
        for _ in 0..get_varint(&mut from)? {
            let first = last.checked_add(get_varint(&mut from)?)?.checked_add(1)?;
            last = first.checked_add(get_varint(&mut from)?)?;
            room = room.checked_sub((last - first) as usize + 1)?;
            index.runs.push(first..=last);
        }
        while !from.is_empty() {
            index.frames.push(Frame {
                first: from.try_get_u32_le().ok()?,
                offset: from.try_get_u32_le().ok()?,
            });
        }
        let is_whole = index.frames.first().is_none_or(|frame| frame.first == 0);
        (is_whole && index.frames.is_sorted_by(|a, b| a.first < b.first)).then_some(index)
    }
}

fn put_varint(to: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        to.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    to.push(number.to_le_bytes()[0]);
}

fn get_varint(from: &mut &[u8]) -> Option<u32> {
    let mut number = 0_u64;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = from.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number.try_into().ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn stored_index_is_read() {
        let golden = include_bytes!("../../testdata/block-index-1");
        let frames = [(0, 500), (256, 9000)].map(|(first, offset)| Frame { first, offset });
        let index = BlockIndex {
            runs: vec![1..=1, 200..=499],
            frames: frames.into(),
        };
        assert_eq!(index.encode(), golden);
        assert_eq!(BlockIndex::read(&golden[..]).unwrap(), Some(index));
    }

    #[test]
    fn any_bytes_with_the_right_crc_are_read_or_refused() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut refused = 0;
        for _ in 0..300 {
            let highest = u32::MAX >> random.u32(..28);
            let pages = (0..random.u32(..700)).map(|by| (PageNo(random.u32(1..=highest)), by));
            let mut pages: Vec<_> = pages.collect();
            pages.sort_unstable();
            let index = BlockIndex::plan(&pages);
            pages.dedup_by_key(|(page, _)| *page);
            assert!(index.pages().eq(pages.iter().map(|(page, _)| *page)));
            let bytes = index.encode();
            assert_eq!(BlockIndex::read(&bytes[..]).unwrap(), Some(index));

            let mut body = bytes[PREFIX_BYTES..].to_vec();
            let end = body.len() - CRC_BYTES;
            body[random.usize(..end)] ^= random.u8(1..);
            assert_eq!(BlockIndex::decode(&body), None);
            body.truncate(end);
            body.put_u32_le(crc32fast::hash(&body));
            match BlockIndex::decode(&body) {
                Some(index) => assert!(index.runs.is_sorted_by(|a, b| a.end() < b.start())),
                None => refused += 1,
            }
        }
        assert!(refused > 50, "{refused} of 300");
    }
}
