//! Reads a few pages of a past state, without rebuilding all of it.
//!
//! The pages are not verified here. The caller must compare the checksum of the state, which needs the other pages too.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_host::DiskFile;
use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::PageFormat;
use crate::block::{Block, BlockError, BlockIndex, BlockLookup};
use crate::error::ArchiveError;
use crate::history::History;
use crate::image::Image;
use crate::link::{self, is_link};
use crate::segment::LocatedBlock;

/// Some pages of a state, by number.
pub type PageMap = BTreeMap<PageNo, Box<[u8; PAGE_SIZE]>>;

/// A callback that receives each page found.
type PutPage<'p> = dyn FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError> + 'p;

impl History {
    /// How many pages the state at this position has. Fails unless the files lead to exactly that state.
    pub fn page_count(&self, at: Position) -> Result<u32, ArchiveError> {
        let plan = self.plan(at)?;
        let found = match plan.blocks.last() {
            None if plan.from != at => None,
            None => {
                let image = self.images.iter().find(|(_, image)| image.position == at);
                Some(image.map_or(1, |(_, image)| image.pages))
            }
            Some((segment, block)) => {
                let segment = &self.segments[*segment];
                let located = &segment.blocks[*block];
                if located.header.last == at {
                    return Ok(located.header.pages);
                }
                let block = segment.read(located)?;
                let point = block.points().iter().find(|point| point.position == at);
                point.map(|point| point.pages)
            }
        };
        found.ok_or(ArchiveError::Unknown { at })
    }

    /// Returns the pages up to `last` that were written after the state `at`, or `None` if there are more than `count_max`. It does
    /// not notice transactions that the history lacks.
    pub fn written_after(
        &self,
        at: Position,
        last: PageNo,
        count_max: usize,
    ) -> Result<Option<BTreeSet<PageNo>>, ArchiveError> {
        let mut pages = BTreeSet::new();
        for segment in self.segments.iter().filter(|it| !at.reached(&it.last())) {
            let file = segment.file()?;
            for located in segment
                .blocks
                .iter()
                .filter(|it| !at.reached(&it.header.last))
            {
                let written = written_after(&file, located, at);
                let written = written.map_err(|error| segment.error(located, error))?;
                pages.extend(written.into_iter().take_while(|page| *page <= last));
                if pages.len() > count_max {
                    return Ok(None);
                }
            }
        }
        Ok(Some(pages))
    }

    /// Returns these pages as they were at a position, except those that were never written.
    pub fn read_pages(
        &self,
        at: Position,
        wanted: BTreeSet<PageNo>,
        pages: PageFormat,
    ) -> Result<PageMap, ArchiveError> {
        let mut found = PageMap::new();
        self.visit_pages(at, wanted, pages, &mut |page, content| {
            found.insert(page, Box::new(*content));
            Ok(())
        })?;
        Ok(found)
    }

    /// Passes the pages of [`History::read_pages`] to `put`, each once, in any order. Searches backwards from the state `at` until
    /// all are found. If a block has none of the pages, only its index is read.
    pub fn visit_pages(
        &self,
        at: Position,
        mut wanted: BTreeSet<PageNo>,
        pages: PageFormat,
        put: &mut PutPage<'_>,
    ) -> Result<(), ArchiveError> {
        let plan = self.plan(at)?;
        for blocks in plan.blocks.chunk_by(|a, b| a.0 == b.0).rev() {
            let segment = &self.segments[blocks[0].0];
            let file = segment.file()?;
            for located in blocks.iter().rev().map(|(_, it)| &segment.blocks[*it]) {
                if wanted.is_empty() {
                    return Ok(());
                }
                let failed = |error| segment.error(located, error);
                let found = BlockLookup::begin(
                    &located.header,
                    (file.clone(), located.body()),
                    at,
                    &wanted,
                );
                let Some(mut found) = found.map_err(failed)? else {
                    continue;
                };
                while let Some((page, content)) = found.next_page().map_err(failed)? {
                    wanted.remove(&page);
                    put(page, content)?;
                }
            }
        }
        match plan.image {
            Some(_) if wanted.is_empty() => Ok(()),
            Some(path) if is_link(&path) => {
                let (parent, origin) = link::follow(&path)?;
                parent.visit_pages(origin.position, wanted, pages, put)
            }
            Some(image) => Image::open(&image)?.read_pages(&wanted, put),
            None if wanted.contains(&PageNo(1)) => put(PageNo(1), pages.empty),
            None => Ok(()),
        }
    }
}

/// Returns the pages that a block's transactions after the state `at` wrote, ascending.
fn written_after(
    file: &DiskFile,
    located: &LocatedBlock,
    at: Position,
) -> Result<Vec<PageNo>, BlockError> {
    if located.header.base.reached(&at)
        && let Some(index) = BlockIndex::read(file.at(located.body()))?
    {
        return Ok(index.pages().collect());
    }
    let block = Block::open_unchecked(&located.header, file.at(located.body()))?;
    let points = block.points();
    let first = points.partition_point(|point| at.reached(&point.position));
    let later = block.pages().filter(|(_, by)| *by >= first);
    Ok(later.map(|(page, _)| page).collect())
}
