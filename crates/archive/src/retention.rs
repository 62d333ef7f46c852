//! Letting go of what nobody can ask for any more.
//!
//! The order is what keeps this safe: the state at which the rest begins is made again, which proves it by its
//! checksum; it is written as an image, synced, and read back; only then the files before it go. Whatever fails or
//! is killed on the way leaves too much, never too little.

use std::path::{Path, PathBuf};

use tidemark_protocol::Position;

use crate::error::{ArchiveError, at};
use crate::files::{self, NEW, SEGMENT};
use crate::history::History;
use crate::image::{self, Image, ImageHeader};
use crate::state::State;
use crate::{Pages, inventory, segment};

/// An image is rewritten once what could go has this share of its bytes.
const WORTH: u64 = 4;
/// Below this it always is, in bytes.
const SMALL_BYTES: u64 = 16 << 20;

impl History {
    /// Whether [`History::forget_before`] may find something to remove in this folder: a look at two files.
    pub fn is_due(directory: &Path, horizon_ms: u64) -> Result<bool, ArchiveError> {
        let segments = files::list(directory, SEGMENT)?;
        let second = segments.get(1).map(|path| segment::start_of(path));
        match second.transpose() {
            Ok(second) => Ok(second.is_some_and(|start| start.clock_ms <= horizon_ms)),
            // A crash came before its header was on disk; those behind it tell.
            Err(ArchiveError::Damaged { .. }) => Ok(segments.len() > 2),
            Err(error) => Err(error),
        }
    }

    /// This horizon, or an earlier one with which [`History::forget_before`] leaves the state at a position.
    pub fn sparing(&self, at: Position, horizon_ms: u64) -> u64 {
        let starts = self.segments.iter().map(|segment| &segment.start);
        let later = starts.filter(|start| !at.reached(&start.base));
        later.fold(horizon_ms, |horizon_ms, start| {
            horizon_ms.min(start.clock_ms.saturating_sub(1))
        })
    }

    /// Removes the files that only states older than `horizon_ms` need. Returns the position at which the
    /// history begins from now on, if it moved. `scratch` is the path of a file for the time that it takes.
    pub fn forget_before(
        &self,
        horizon_ms: u64,
        scratch: &Path,
        pages: Pages,
    ) -> Result<Option<Position>, ArchiveError> {
        // The newest segment that begins with a state which is older than that.
        let mut later = self.segments.iter().enumerate().skip(1).rev();
        let Some((index, first)) = later.find(|(_, segment)| segment.start.clock_ms <= horizon_ms)
        else {
            return Ok(None);
        };
        let begin = first.start.base;
        let old_bytes: u64 = self.segments[..index].iter().map(|old| old.bytes).sum();
        let image = self.images.iter().rev();
        let mut image = image.filter(|(_, image)| begin.reached(&image.position));
        let image_bytes = image
            .next()
            .and_then(|(path, _)| Some(std::fs::metadata(path).ok()?.len()));
        if image_bytes.is_some_and(|bytes| bytes > SMALL_BYTES && old_bytes < bytes / WORTH) {
            return Ok(None);
        }
        match self.renew(begin, scratch, pages) {
            Ok(()) => {}
            // Nothing leads there from before, so nothing before it leads into the window.
            Err(ArchiveError::Gap { .. } | ArchiveError::Unknown { .. }) => {}
            Err(error) => return Err(error),
        }
        self.remove_before(begin, index)?;
        Ok(Some(begin))
    }

    /// Sees to it that there is an image at `begin`, and proves it by what is on disk. One that is there already may have
    /// been damaged since, or be that of a try which failed here.
    fn renew(&self, begin: Position, scratch: &Path, pages: Pages) -> Result<(), ArchiveError> {
        let there = self
            .images
            .iter()
            .find(|(_, image)| image.position == begin);
        let path = match there {
            Some((path, _)) => path.clone(),
            None => self.write_image(begin, scratch, pages)?,
        };
        Image::open(&path)?.check(pages)
    }

    fn write_image(
        &self,
        begin: Position,
        scratch: &Path,
        pages: Pages,
    ) -> Result<PathBuf, ArchiveError> {
        let state = State::build(self, begin, scratch, pages)?;
        let header = ImageHeader {
            database: self.segments[0].start.database,
            position: begin,
            pages: u32::try_from(state.hashes().len()).expect("page numbers are 32 bits wide"),
        };
        let written = image::write(self.directory(), &header, pages, |page, into| {
            state.page(page, into)
        });
        let removed = std::fs::remove_file(scratch).map_err(at("remove", scratch));
        let path = written?;
        removed?;
        Ok(path)
    }

    /// Images first: a segment without its image says what it is, an image without its segments nothing wrong.
    fn remove_before(&self, begin: Position, index: usize) -> Result<(), ArchiveError> {
        let images = self.images.iter();
        let images = images.filter(|(_, image)| !image.position.reached(&begin));
        let images = images.map(|(path, _)| path.as_path());
        let segments = self.segments[..index].iter();
        let old = images.chain(segments.map(|segment| segment.path.as_path()));
        inventory::let_go(self.directory(), old.clone())?;
        // Images that a kill cut short. One of a later state may be on its way.
        let mut begun = files::list(self.directory(), NEW)?;
        begun.retain(|path| files::age(path, NEW) < Some((begin.epoch, begin.seq)));
        for path in begun.iter().map(PathBuf::as_path).chain(old) {
            std::fs::remove_file(path).map_err(at("remove", path))?;
        }
        files::sync_directory(self.directory())
    }
}
