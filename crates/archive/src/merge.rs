//! Fills the gaps of a history from other histories of the same database.
//!
//! Voters keep the same transactions, but cut them into blocks and segments at different places. So a merge copies exactly the
//! transactions that lie in a [`MissingRange`], and splits a block if the range ends inside it. A source is skipped if it has
//! diverged, meaning that it has a different state at either end of the range.
//!
//! The new files are written to a staging folder and synced. Then they are renamed into the history: images first, then segments from
//! the newest to the oldest. A crash leaves a valid history with smaller gaps. Sources are never modified.

use std::collections::HashSet;
use std::io::{Seek as _, SeekFrom, Write as _};

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::Position;

use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, IMAGE, NEW, SEGMENT};
use crate::gaps::MissingRange;
use crate::history::History;
use crate::image::{self, Image};
use crate::link::{self, is_link};
use crate::restore_test::Target;
use crate::segment::{self, LocatedBlock, Segment, Start};
use crate::{PageFormat, block};

/// A merge in progress: files copied from other histories, staged until they are installed.
#[derive(Debug)]
pub struct Merge {
    /// The merged history. Its new files are still in `staging`.
    history: History,
    staging: DiskPath,
    pages: PageFormat,
    /// The errors for data that the sources could not supply, each with a state that needs the data.
    skipped: Vec<(Position, ArchiveError)>,
}

impl Merge {
    /// Starts a merge into `history`. The caller removes the folder `staging` afterwards; it must be on the same file system.
    pub fn begin(
        history: History,
        staging: &DiskPath,
        pages: PageFormat,
    ) -> Result<Self, ArchiveError> {
        staging.create_dir_all().map_err(at("create", staging))?;
        Ok(Self {
            history,
            staging: staging.to_owned(),
            pages,
            skipped: Vec::new(),
        })
    }

    /// The merged history, including the staged files.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Copies the transactions of `source` that lie in a missing range. Skips blocks that are damaged.
    pub fn add_segments(
        &mut self,
        source: &History,
        missing: MissingRange,
    ) -> Result<(), ArchiveError> {
        for range in source.ranges() {
            let run = &source.segments[range];
            let (first, last) = (run[0].start.base, run[run.len() - 1].last());
            if !missing.overlaps(first, last) {
                continue;
            }
            if let Err(error) = check_edges(run, missing) {
                self.skipped.push((last, error));
            } else if first == last {
                // Keep the empty segment: it records since when the database was idle.
                let (path, _) = self.create(&run[0].start)?;
                self.insert_segment(&path)?;
            } else {
                for segment in run {
                    self.add_blocks(segment, missing)?;
                }
            }
        }
        Ok(())
    }

    fn add_blocks(&mut self, segment: &Segment, missing: MissingRange) -> Result<(), ArchiveError> {
        let mut open: Option<(DiskPath, DiskFile)> = None;
        let mut clock_ms = segment.start.clock_ms;
        for located in &segment.blocks {
            let header = &located.header;
            let before = (
                header.base,
                std::mem::replace(&mut clock_ms, header.clock_ms),
            );
            if !missing.overlaps(header.base, header.last) {
                continue;
            }
            let read = match segment.read(located) {
                Ok(read) => read,
                Err(error) => {
                    self.skipped.push((header.last, error));
                    if let Some((path, _)) = open.take() {
                        self.insert_segment(&path)?;
                    }
                    continue;
                }
            };
            let after = missing
                .after
                .filter(|(after, _)| after.reached(&header.base));
            let (base, clock_ms) = after.unwrap_or(before);
            let (path, file) = match &mut open {
                Some(open) => open,
                None => open.insert(self.create(&Start {
                    base,
                    clock_ms,
                    ..segment.start
                })?),
            };
            let until = missing.until.filter(|until| header.last.reached(until));
            let last = until.unwrap_or(header.last);
            if (base, last) == (header.base, header.last) {
                segment.copy(located, file).map_err(at("copy to", path))?;
            } else {
                let written = block::write_part(read, (base, last), file);
                let end = written.and_then(|_| file.seek(SeekFrom::End(0)));
                end.map_err(at("write", path))?;
            }
        }
        open.map_or(Ok(()), |(path, _)| self.insert_segment(&path))
    }

    fn create(&self, start: &Start) -> Result<(DiskPath, DiskFile), ArchiveError> {
        let path = files::path(&self.staging, &start.base, SEGMENT);
        let mut file = path.create().map_err(at("create", &path))?;
        file.write_all(&start.encode())
            .map_err(at("write", &path))?;
        Ok((path, file))
    }

    /// Adds a staged segment to the history. An existing segment that begins at the same state is empty, and is replaced.
    fn insert_segment(&mut self, path: &DiskPath) -> Result<(), ArchiveError> {
        let new = Segment::open(path)?;
        let segments = &mut self.history.segments;
        match segments.binary_search_by(|old| old.start.base.age(&new.start.base)) {
            Ok(index) => segments[index] = new,
            Err(index) => segments.insert(index, new),
        }
        Ok(())
    }

    /// Whether the history has transactions from this state on, but no image that they could build on.
    pub fn needs_image(&self, at: Position) -> bool {
        self.history.stretches().iter().any(|stretch| {
            let is_inside = at.reached(&stretch.first) && stretch.last.reached(&at);
            is_inside && stretch.restorable.is_none_or(|first| !at.reached(&first))
        })
    }

    /// Copies the images of `source` that the history needs, except corrupt or diverged ones. A link is copied as an image.
    pub fn add_images(&mut self, source: &History) -> Result<(), ArchiveError> {
        for (from, header) in &source.images {
            let position = header.position;
            if !self.needs_image(position) {
                continue;
            }
            let path = files::path(&self.staging, &position, IMAGE);
            let checked = check_state(&self.history.segments, position, from).and_then(|()| {
                match is_link(from) {
                    true => link::build(from, &path.with_extension(NEW), self.pages).map(Some),
                    false => Image::open(from)?.check(self.pages).map(|()| None),
                }
            });
            match checked {
                Ok(Some(state)) => {
                    image::write(&self.staging, header, self.pages, |page, into| {
                        state.page(page, into)
                    })?;
                }
                Ok(None) => {
                    from.copy(&path).map_err(at("copy to", &path))?;
                }
                Err(error) if error.is_full() => return Err(error),
                Err(error) => {
                    self.skipped.push((position, error));
                    continue;
                }
            }
            let images = &mut self.history.images;
            let index = images.partition_point(|(_, image)| position.reached(&image.position));
            images.insert(index, (path, *header));
        }
        Ok(())
    }

    /// Returns the states whose restore test covers the new files. Rebuilding them reads every new byte that a restore would read.
    pub fn targets(&self) -> Vec<Target> {
        let mut targets = self.history.targets(0);
        targets.retain(|target| target.reads(&self.history, |path| self.is_staged(path)));
        targets
    }

    fn is_staged(&self, path: &DiskPath) -> bool {
        path.parent().as_ref() == Some(&self.staging)
    }

    /// Puts the new files in place, durably. Returns their paths.
    pub fn install(&self) -> Result<Vec<DiskPath>, ArchiveError> {
        let directory = self.history.directory();
        let images = self.history.images.iter().map(|(path, _)| path);
        let segments = self.history.segments.iter().rev();
        let all = images.chain(segments.map(|segment| &segment.path));
        let mut installed = Vec::new();
        for from in all.filter(|path| self.is_staged(path)) {
            let to = directory.join(from.file_name().unwrap_or_default());
            // Overwrite only an empty segment, which is a prefix of the new one. An operator may still salvage any other file.
            if to
                .size()
                .is_ok_and(|old| old > segment::HEADER_BYTES as u64)
            {
                return Err(damaged(&to, "it cannot be read, and is not replaced"));
            }
            directory
                .create_dir_all()
                .map_err(at("create", directory))?;
            from.rename_durably(&to).map_err(at("put in place", &to))?;
            installed.push(to);
        }
        if let Some(root) = directory.parent().filter(|_| !installed.is_empty()) {
            root.sync().map_err(at("sync", &root))?;
        }
        Ok(installed)
    }

    /// Makes the staged files durable. Call it before [`Merge::install`]: it takes long, and needs no lock.
    pub fn sync(&self) -> Result<(), ArchiveError> {
        for kind in [IMAGE, SEGMENT] {
            for path in files::list(&self.staging, kind)? {
                let synced = path.sync();
                synced.map_err(at("sync", &path))?;
            }
        }
        Ok(())
    }

    /// Returns why states are still missing, once for each state that no source had intact.
    pub fn take_losses(&mut self) -> Vec<ArchiveError> {
        let mut skipped = std::mem::take(&mut self.skipped);
        let mut seen = HashSet::new();
        skipped.retain(|(at, _)| self.history.page_count(*at).is_err() && seen.insert(*at));
        skipped.into_iter().map(|(_, error)| error).collect()
    }
}

/// Fails if the segments in `run` disagree with the history about the state at either end of the missing range.
fn check_edges(run: &[Segment], missing: MissingRange) -> Result<(), ArchiveError> {
    let (first, last) = (run[0].start.base, run[run.len() - 1].last());
    let edges = missing.after.map(|(after, _)| after).into_iter();
    edges
        .chain(missing.until)
        .filter(|edge| edge.reached(&first) && last.reached(edge))
        .try_for_each(|edge| check_state(run, edge, &run[0].path))
}

/// Fails unless these segments have exactly this state. The error names the file `of`.
fn check_state(segments: &[Segment], at: Position, of: &DiskPath) -> Result<(), ArchiveError> {
    for segment in segments {
        let mut ends = segment.blocks.iter().map(|located| located.header.last);
        if segment.start.base == at || ends.any(|end| end == at) {
            return Ok(());
        }
        let is_around = |located: &&LocatedBlock| {
            at.reached(&located.header.base) && located.header.last.reached(&at)
        };
        if let Some(located) = segment.blocks.iter().find(is_around) {
            let read = segment.read(located)?;
            if read.points().iter().any(|point| point.position == at) {
                return Ok(());
            }
        }
    }
    let reason = format!("it is of another line of the database, which differs at position {at}");
    Err(damaged(of, reason))
}
