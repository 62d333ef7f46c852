//! Removes the files that only expired states need.
//!
//! First, the oldest state to keep is rebuilt and its checksum verified. It is written as an image, synced, and read back. Only then
//! are the files before it removed. An error or a crash can only leave extra files.

use tidemark_host::DiskPath;
use tidemark_protocol::Position;

use crate::error::{ArchiveError, at};
use crate::files::{self, NEW, SEGMENT};
use crate::history::History;
use crate::image::{self, Image, ImageHeader};
use crate::rebuilt_state::State;
use crate::{PageFormat, inventory, segment};

/// A new image is written once the expired segments have a quarter of the old image's size.
const REWRITE_DIVISOR: u64 = 4;
/// An image of up to this many bytes is always replaced.
const SMALL_IMAGE_BYTES: u64 = 16 << 20;

impl History {
    /// Whether [`History::prune_before`] may find something to remove in this folder. It reads only one header.
    pub fn is_due(directory: &DiskPath, horizon_ms: u64) -> Result<bool, ArchiveError> {
        let segments = files::list(directory, SEGMENT)?;
        let second = segments.get(1).map(segment::start_of);
        match second.transpose() {
            Ok(second) => Ok(second.is_some_and(|start| start.clock_ms <= horizon_ms)),
            // A crash tore the second segment's header, so its time is unknown. If later segments exist, pruning may be due.
            Err(ArchiveError::Damaged { .. }) => Ok(segments.len() > 2),
            Err(error) => Err(error),
        }
    }

    /// Returns `horizon_ms`, lowered if necessary so that [`History::prune_before`] keeps the state `at`.
    pub fn horizon_keeping(&self, at: Position, horizon_ms: u64) -> u64 {
        let starts = self.segments.iter().map(|segment| &segment.start);
        let later = starts.filter(|start| !at.reached(&start.base));
        later.fold(horizon_ms, |horizon_ms, start| {
            horizon_ms.min(start.clock_ms.saturating_sub(1))
        })
    }

    /// Removes the files that only states older than `horizon_ms` need. Returns the new first position of the history, if it
    /// changed. `scratch` is the path for a temporary file.
    pub fn prune_before(
        &self,
        horizon_ms: u64,
        scratch: &DiskPath,
        pages: PageFormat,
    ) -> Result<Option<Position>, ArchiveError> {
        // Find the newest segment whose first state is older than the horizon.
        let mut later = self.segments.iter().enumerate().skip(1).rev();
        let Some((index, first)) = later.find(|(_, segment)| segment.start.clock_ms <= horizon_ms)
        else {
            return Ok(None);
        };
        let begin = first.start.base;
        let old_bytes: u64 = self.segments[..index].iter().map(|old| old.bytes).sum();
        let image = self.images.iter().rev();
        let mut image = image.filter(|(_, image)| begin.reached(&image.position));
        let image_bytes = image.next().and_then(|(path, _)| path.size().ok());
        if image_bytes
            .is_some_and(|bytes| bytes > SMALL_IMAGE_BYTES && old_bytes < bytes / REWRITE_DIVISOR)
        {
            return Ok(None);
        }
        match self.ensure_image(begin, scratch, pages) {
            Ok(()) => {}
            // `begin` cannot be rebuilt anyway, so no state in the retention window needs the files before it.
            Err(ArchiveError::Gap { .. } | ArchiveError::Unknown { .. }) => {}
            Err(error) => return Err(error),
        }
        self.remove_before(begin, index)?;
        Ok(Some(begin))
    }

    /// Writes an image at `begin` if there is none, and verifies it on disk. An existing image is verified too: it may have been
    /// damaged, or be left by an attempt that failed this check.
    fn ensure_image(
        &self,
        begin: Position,
        scratch: &DiskPath,
        pages: PageFormat,
    ) -> Result<(), ArchiveError> {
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
        scratch: &DiskPath,
        pages: PageFormat,
    ) -> Result<DiskPath, ArchiveError> {
        let state = State::build(self, begin, scratch, pages)?;
        let header = ImageHeader {
            database: self.segments[0].start.database,
            position: begin,
            pages: u32::try_from(state.hashes().len()).expect("page numbers are 32 bits wide"),
        };
        let written = image::write(self.directory(), &header, pages, |page, into| {
            state.page(page, into)
        });
        let removed = scratch.remove_file().map_err(at("remove", scratch));
        let path = written?;
        removed?;
        Ok(path)
    }

    /// Removes the files before `begin`, images first. A crash in between is safe: neither a segment without its image nor an image
    /// without its segments can yield a wrong state.
    fn remove_before(&self, begin: Position, index: usize) -> Result<(), ArchiveError> {
        let images = self.images.iter();
        let images = images.filter(|(_, image)| !image.position.reached(&begin));
        let images = images.map(|(path, _)| path);
        let segments = self.segments[..index].iter();
        let old = images.chain(segments.map(|segment| &segment.path));
        inventory::unlist(self.directory(), old.clone())?;
        // Remove unfinished images left by a crash. Keep those of later states, which may still be in progress.
        let mut begun = files::list(self.directory(), NEW)?;
        begun.retain(|path| files::age(path, NEW) < Some((begin.epoch, begin.seq)));
        for path in begun.iter().chain(old) {
            path.remove_file().map_err(at("remove", path))?;
        }
        self.directory()
            .sync()
            .map_err(at("sync", self.directory()))
    }
}
