//! Rebuilds a past state: first the pages of an image, then what was written since, block by block.
//!
//! A restore and a restore test both use this code.

use tidemark_host::DiskPath;
use tidemark_protocol::{PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::PageFormat;
use crate::error::{ArchiveError, damaged};
use crate::history::History;
use crate::image::Image;
use crate::link::{self, is_link};

/// The image and the blocks that lead to a state.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The replay begins with this image, or with the empty database if it is `None`.
    pub(crate) image: Option<DiskPath>,
    /// The state at which the replay begins.
    pub(crate) from: Position,
    /// The state to rebuild.
    pub(crate) to: Position,
    /// These blocks follow the image. Each is the index of a segment and of a block in it.
    pub(crate) blocks: Vec<(usize, usize)>,
}

/// A replay in progress. It uses eight bytes of memory for each page.
#[derive(Debug)]
pub(crate) struct Replay {
    phase: Phase,
    from: Position,
    to: Position,
    reached: Position,
    blocks: std::vec::IntoIter<(usize, usize)>,
    hashes: Vec<u64>,
    pages: PageFormat,
}

#[derive(Debug)]
enum Phase {
    Empty,
    Image(Image),
    /// Replaying the state that a branch begins with, in the parent's history.
    Link(Box<(History, Replay)>),
    Blocks,
}

impl Replay {
    pub(crate) fn begin(plan: Plan, pages: PageFormat) -> Result<Self, ArchiveError> {
        let phase = match plan.image {
            Some(path) if is_link(&path) => Phase::Link(Box::new(link::replay(&path, pages)?)),
            Some(image) => Phase::Image(Image::open(&image)?),
            None => Phase::Empty,
        };
        Ok(Self {
            phase,
            from: plan.from,
            to: plan.to,
            reached: plan.from,
            blocks: plan.blocks.into_iter(),
            hashes: Vec::new(),
            pages,
        })
    }

    /// Reads one frame of the image or one block, and passes each page to `put`. Returns false when the state is complete and its
    /// checksum matches.
    pub(crate) fn advance(
        &mut self,
        history: &History,
        mut put: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
    ) -> Result<bool, ArchiveError> {
        let (hashes, pages) = (&mut self.hashes, self.pages);
        let mut write = |page: PageNo, content: &[u8; PAGE_SIZE]| {
            put(page, content)?;
            let index = page.0 as usize - 1;
            if index >= hashes.len() {
                hashes.resize(index + 1, 0);
            }
            hashes[index] = (pages.hash)(page, content);
            Ok(())
        };
        match &mut self.phase {
            Phase::Empty => write(PageNo(1), pages.empty)?,
            Phase::Image(image) => {
                if image.read_frame(write)? {
                    return Ok(true);
                }
            }
            Phase::Link(linked) => {
                let (parent, replay) = &mut **linked;
                let put: &mut dyn FnMut(PageNo, &[u8; PAGE_SIZE]) -> _ = &mut put;
                if replay.advance(parent, put)? {
                    return Ok(true);
                }
                self.hashes = std::mem::take(&mut replay.hashes);
            }
            Phase::Blocks => {
                let Some((segment, block)) = self.blocks.next() else {
                    return self.end();
                };
                let reached = read_block(history, (segment, block), self.to, write)?;
                if let Some((reached, pages)) = reached {
                    self.hashes.resize(pages as usize, 0);
                    self.reached = reached;
                }
                return Ok(true);
            }
        }
        self.phase = Phase::Blocks;
        self.check(self.from)?;
        Ok(true)
    }

    fn end(&self) -> Result<bool, ArchiveError> {
        if self.reached != self.to {
            return Err(ArchiveError::Unknown { at: self.to });
        }
        self.check(self.to)?;
        Ok(false)
    }

    fn check(&self, position: Position) -> Result<(), ArchiveError> {
        let computed = StateChecksum::of(&self.hashes);
        if computed == position.checksum {
            return Ok(());
        }
        Err(ArchiveError::Checksum {
            at: position,
            computed,
        })
    }

    /// The hash of each page, page 1 first.
    pub(crate) fn into_hashes(self) -> Vec<u64> {
        self.hashes
    }
}

/// Passes the newest version of each page in a block to `write`, up to the state `to`. Returns the state that this leads to
/// and its number of pages, or `None` if the whole block is later.
fn read_block(
    history: &History,
    (segment, block): (usize, usize),
    to: Position,
    mut write: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
) -> Result<Option<(Position, u32)>, ArchiveError> {
    let segment = &history.segments[segment];
    let mut block = segment.read(&segment.blocks[block])?;
    // Skip transactions after `to`. Replaying those older than the image is harmless: only a page's newest version is written.
    let points = block.points();
    let count = points.partition_point(|point| to.reached(&point.position));
    let Some(last) = count.checked_sub(1).map(|last| points[last]) else {
        return Ok(None);
    };
    let mut pending: Option<(PageNo, [u8; PAGE_SIZE])> = None;
    let next = |error| damaged(&segment.path, error);
    while let Some((page, index, content)) = block.next_page().map_err(next)? {
        if let Some((before, newest)) = pending.take_if(|(before, _)| *before != page) {
            write(before, &newest)?;
        }
        if index < count {
            pending = Some((page, *content));
        }
    }
    if let Some((page, newest)) = pending {
        write(page, &newest)?;
    }
    Ok(Some((last.position, last.pages)))
}
