//! Reads a few pages of a past state, without rebuilding all of it.
//!
//! Nothing here verifies these pages. The caller must compare the checksum of the state, which takes the other pages too.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::PageFormat;
use crate::error::{ArchiveError, damaged};
use crate::history::History;
use crate::image::Image;

/// Some pages of a state, by number.
pub type PageMap = BTreeMap<PageNo, Box<[u8; PAGE_SIZE]>>;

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

    /// Returns these pages as they were at a position, except those that were never written. Reads backwards from that state
    /// until it has them all.
    pub fn read_pages(
        &self,
        at: Position,
        mut wanted: BTreeSet<PageNo>,
        pages: PageFormat,
    ) -> Result<PageMap, ArchiveError> {
        let plan = self.plan(at)?;
        let mut found = PageMap::new();
        for (segment, block) in plan.blocks.into_iter().rev() {
            if wanted.is_empty() {
                return Ok(found);
            }
            let segment = &self.segments[segment];
            let mut block = segment.skim(&segment.blocks[block])?;
            let points = block.points();
            let count = points.partition_point(|point| at.reached(&point.position));
            let is_wanted = |page, by| by < count && wanted.contains(&page);
            // The pages after the last wanted one need not be decompressed.
            let numbered = block.pages().zip(1..);
            let last = numbered
                .filter(|((page, by), _)| is_wanted(*page, *by))
                .last();
            for _ in 0..last.map_or(0_usize, |(_, read)| read) {
                let next = block.next_page();
                let next = next.map_err(|error| damaged(&segment.path, error))?;
                // Versions of a page come oldest first.
                if let Some((page, _, content)) = next.filter(|(page, by, _)| is_wanted(*page, *by))
                {
                    found.insert(page, Box::new(*content));
                }
            }
            wanted.retain(|page| !found.contains_key(page));
        }
        match plan.image {
            Some(image) => Image::open(&image)?.read_pages(&wanted, |page, content| {
                found.insert(page, Box::new(*content));
            })?,
            None if wanted.contains(&PageNo(1)) => {
                found.insert(PageNo(1), Box::new(*pages.empty));
            }
            None => {}
        }
        Ok(found)
    }
}
