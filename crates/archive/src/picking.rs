//! A few pages of a past state, without making all of it.
//!
//! The caller has to compare the checksum of the state: that takes the other pages too. Nothing else proves these.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::Pages;
use crate::error::{ArchiveError, damaged};
use crate::history::History;
use crate::image::Image;

/// Some pages of a state, by number.
pub type Picked = BTreeMap<PageNo, Box<[u8; PAGE_SIZE]>>;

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
                let placed = &segment.blocks[*block];
                if placed.header.last == at {
                    return Ok(placed.header.pages);
                }
                let block = segment.read(placed)?;
                let point = block.points().iter().find(|point| point.position == at);
                point.map(|point| point.pages)
            }
        };
        found.ok_or(ArchiveError::Unknown { at })
    }

    /// These pages as they were at a position, but for those that were never written. Reads from that state backwards, until it
    /// has them all.
    pub fn pick(
        &self,
        at: Position,
        mut wanted: BTreeSet<PageNo>,
        pages: Pages,
    ) -> Result<Picked, ArchiveError> {
        let plan = self.plan(at)?;
        let mut picked = Picked::new();
        for (segment, block) in plan.blocks.into_iter().rev() {
            if wanted.is_empty() {
                return Ok(picked);
            }
            let segment = &self.segments[segment];
            let mut block = segment.skim(&segment.blocks[block])?;
            let points = block.points();
            let count = points.partition_point(|point| at.reached(&point.position));
            let is_wanted = |page, by| by < count && wanted.contains(&page);
            // What lies behind the last of them need not be unpacked.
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
                    picked.insert(page, Box::new(*content));
                }
            }
            wanted.retain(|page| !picked.contains_key(page));
        }
        match plan.image {
            Some(image) => Image::open(&image)?.pick(&wanted, |page, content| {
                picked.insert(page, Box::new(*content));
            })?,
            None if wanted.contains(&PageNo(1)) => {
                picked.insert(PageNo(1), Box::new(*pages.empty));
            }
            None => {}
        }
        Ok(picked)
    }
}
