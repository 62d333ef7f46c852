//! How a past state comes about: the pages of an image, then what was written since, block by block.
//!
//! Who restores a state and who only proves it take this same way.

use std::path::PathBuf;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::Pages;
use crate::error::{ArchiveError, damaged};
use crate::history::History;
use crate::image::Image;

/// The way to a state.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Where it begins. `None`: with the empty database.
    pub(crate) image: Option<PathBuf>,
    /// The state that is.
    pub(crate) from: Position,
    /// The state that is wanted.
    pub(crate) to: Position,
    /// What to read after the image: which segment, and which block of it.
    pub(crate) blocks: Vec<(usize, usize)>,
}

/// A state on its way. It takes eight bytes for each of its pages.
#[derive(Debug)]
pub(crate) struct Making {
    begins: Begins,
    from: Position,
    to: Position,
    reached: Position,
    blocks: std::vec::IntoIter<(usize, usize)>,
    hashes: Vec<u64>,
    pages: Pages,
}

#[derive(Debug)]
enum Begins {
    Empty,
    Image(Image),
    Behind,
}

impl Making {
    pub(crate) fn begin(plan: Plan, pages: Pages) -> Result<Self, ArchiveError> {
        let Plan {
            image,
            from,
            to,
            blocks,
        } = plan;
        let begins = match image {
            Some(image) => Begins::Image(Image::open(&image)?),
            None => Begins::Empty,
        };
        Ok(Self {
            begins,
            from,
            to,
            reached: from,
            blocks: blocks.into_iter(),
            hashes: Vec::new(),
            pages,
        })
    }

    /// Goes on by a piece of the image, or by a block, and hands over each page that is written. `false`: the state is
    /// there, and its pages give its checksum.
    pub(crate) fn go_on(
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
        match &mut self.begins {
            Begins::Empty => write(PageNo(1), pages.empty)?,
            Begins::Image(image) => {
                if image.read_on(write)? {
                    return Ok(true);
                }
            }
            Begins::Behind => {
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
        self.begins = Begins::Behind;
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
        let computed = self.hashes.iter().fold(0, |sum, hash| sum ^ hash);
        if StateChecksum(computed) == position.checksum {
            return Ok(());
        }
        Err(ArchiveError::Checksum {
            at: position,
            computed: StateChecksum(computed),
        })
    }

    /// The hash of each page, page 1 first.
    pub(crate) fn into_hashes(self) -> Vec<u64> {
        self.hashes
    }
}

/// Hands over the newest version of each page that a block has, up to the state `to`. Returns the state that this leads to,
/// and how many pages that has. `None`: it has nothing up to there.
fn read_block(
    history: &History,
    (segment, block): (usize, usize),
    to: Position,
    mut write: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
) -> Result<Option<(Position, u32)>, ArchiveError> {
    let segment = &history.segments[segment];
    let mut block = segment.read(&segment.blocks[block])?;
    // What came later is none of this state, what came before the image may be written again.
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
