//! Reads single pages of a block, decompressing only their zstd frames. The CRC covers the whole block, so it is not checked.

use std::collections::BTreeSet;
use std::io::{Read, Seek, SeekFrom};

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use super::index::Frame;
use super::{Block, BlockError, BlockHeader, BlockIndex, unpacker};

/// A page with its number.
type NumberedPage<'p> = (PageNo, &'p [u8; PAGE_SIZE]);

/// Iterates over the requested pages that a block contains.
#[derive(Debug)]
pub(crate) struct BlockLookup<R> {
    block: Block<R>,
    packed: R,
    /// The offset of the compressed bytes.
    begin: u64,
    length: u32,
    frames: Vec<Frame>,
    /// The indexes of the requested page versions in the block's page list.
    places: std::vec::IntoIter<usize>,
    /// The index of the page that `block` returns next. It is `None` until a frame is chosen.
    next: Option<usize>,
}

impl<R: Read + Seek + Clone> BlockLookup<R> {
    /// Starts a lookup of the `wanted` pages as of the state `at`, in the block whose compressed bytes start at `begin`. Returns
    /// `None` if the block's index lists none of the pages.
    pub(crate) fn begin(
        header: &BlockHeader,
        (mut packed, begin): (R, u64),
        at: Position,
        wanted: &BTreeSet<PageNo>,
    ) -> Result<Option<Self>, BlockError> {
        let among = |index: &BlockIndex| -> Vec<PageNo> {
            let runs = index.runs.iter();
            let found =
                runs.flat_map(|run| wanted.range(PageNo(*run.start())..=PageNo(*run.end())));
            found.copied().collect()
        };
        packed.seek(SeekFrom::Start(begin))?;
        let index = BlockIndex::read(packed.clone())?;
        let found = index.as_ref().map(among);
        if found.as_ref().is_some_and(Vec::is_empty) {
            return Ok(None);
        }
        packed.seek(SeekFrom::Start(begin))?;
        let (block, count, next) = match &index {
            // For a single large transaction, skip the long page list: the index has the same information.
            Some(index) if header.count == 1 && !index.frames.is_empty() => {
                let pages = index.pages().map(|page| (page, 0)).collect();
                let block = Block::new(header, Vec::new(), pages, unpacker(packed.clone(), 0)?);
                (block, usize::from(at.reached(&header.last)), None)
            }
            _ => {
                let block = Block::open_unchecked(header, packed.clone())?;
                let points = block.points();
                let count = points.partition_point(|point| at.reached(&point.position));
                (block, count, Some(0))
            }
        };
        let list = block.pages.as_slice();
        let found = found.unwrap_or_else(|| among(&BlockIndex::plan(list)));
        let places = found.into_iter().filter_map(|page| {
            let end = list.partition_point(|(other, by)| (*other, *by as usize) < (page, count));
            end.checked_sub(1).filter(|place| list[*place].0 == page)
        });
        Ok(Some(Self {
            places: Vec::from_iter(places).into_iter(),
            frames: index.unwrap_or_default().frames,
            length: header.packed,
            block,
            packed,
            begin,
            next,
        }))
    }

    /// Returns the next requested page that the block contains, in page number order.
    pub(crate) fn next_page(&mut self) -> Result<Option<NumberedPage<'_>>, BlockError> {
        let Some(place) = self.places.next() else {
            return Ok(None);
        };
        let mut next = self.next.unwrap_or(0);
        let begun = self.frames.partition_point(|it| it.first as usize <= place);
        if let Some(&Frame { first, offset }) = self.frames[..begun].last()
            && self.next < Some(first as usize)
        {
            let start = self.begin + u64::from(offset);
            self.packed.seek(SeekFrom::Start(start))?;
            self.block.from = unpacker(self.packed.clone(), self.length.saturating_sub(offset))?;
            if let Some(last) = (first as usize - next).checked_sub(1) {
                self.block.pages.nth(last);
            }
            next = first as usize;
        }
        for _ in next..place {
            self.block.next_page()?;
        }
        self.next = Some(place + 1);
        let found = self.block.next_page()?;
        Ok(found.map(|(page, _, content)| (page, content)))
    }
}
