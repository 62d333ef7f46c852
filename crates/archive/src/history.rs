//! The images and segments in the folder of one database, and the states that they lead to.

use std::collections::BTreeSet;
use std::ops::Range;

use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, Seq};

use crate::block::{BlockHeader, Point};
use crate::error::ArchiveError;
use crate::files::{self, IMAGE, SEGMENT};
use crate::image::{Image, ImageHeader};
use crate::link::Link;
use crate::replay::Plan;
use crate::segment::Segment;

/// The retained past states of one database.
#[derive(Clone, Debug)]
pub struct History {
    directory: DiskPath,
    /// The images, oldest first. The first entry may be a [`Link`].
    pub(crate) images: Vec<(DiskPath, ImageHeader)>,
    pub(crate) segments: Vec<Segment>,
    /// The images with a corrupt header, each with the reason. Only the states that need these images are lost.
    damaged: Vec<(DiskPath, String)>,
}

/// States that follow each other without a gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stretch {
    /// The state before the first transaction.
    pub first: Position,
    /// A time at which `first` was the current state, in milliseconds since 1970.
    pub first_ms: u64,
    /// The oldest state that can be rebuilt, which is that of the first image. Without an image it is `None`.
    pub restorable: Option<Position>,
    /// The newest state.
    pub last: Position,
    /// The commit time of `last`.
    pub last_ms: u64,
}

/// The result of looking up a database's state at a given time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeLookup {
    /// The database was at this position.
    At(Position),
    /// The time is at or after the history's newest state, given here. This is correct unless the history lacks later commits.
    Last(Position),
    /// The time is before the start of the history.
    Before,
    /// The time lies in a gap of the history.
    Gap {
        /// The last state before the gap.
        before: Position,
        /// The first state after the gap.
        after: Position,
    },
}

impl History {
    /// Reads the headers of the files in a folder. A missing or empty folder is an empty history.
    pub fn open(directory: &DiskPath) -> Result<Self, ArchiveError> {
        let (mut images, mut damaged) = (Vec::new(), Vec::new());
        for path in files::list(directory, IMAGE)? {
            match Image::open(&path) {
                Ok(image) => images.push((path, *image.header())),
                Err(ArchiveError::Damaged { path, reason }) => damaged.push((path, reason)),
                Err(error) => return Err(error),
            }
        }
        match Link::read(directory) {
            Ok(Some(link)) if images.iter().all(|(_, image)| *image != link.header()) => {
                images.insert(0, (directory.join(Link::FILE), link.header()));
            }
            Ok(_) => {}
            Err(ArchiveError::Damaged { path, reason }) => damaged.push((path, reason)),
            Err(error) => return Err(error),
        }
        let mut segments: Vec<Segment> = Vec::new();
        for path in files::list(directory, SEGMENT)? {
            match Segment::open(&path) {
                Ok(segment) => {
                    if let Some(before) = segments.last_mut() {
                        before.end_at(&segment.start.base);
                    }
                    segments.push(segment);
                }
                // Skip a segment whose header did not reach the disk before a crash.
                Err(ArchiveError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self {
            directory: directory.to_owned(),
            images,
            segments,
            damaged,
        })
    }

    /// Returns the folder of the history.
    pub fn directory(&self) -> &DiskPath {
        &self.directory
    }

    /// Returns the database, or `None` if the history is empty.
    pub fn database(&self) -> Option<LocalId> {
        let of_segment = self.segments.first().map(|segment| segment.start.database);
        of_segment.or_else(|| self.images.first().map(|(_, header)| header.database))
    }

    /// Fails if the header of an image is damaged.
    pub(crate) fn check_headers(&self) -> Result<(), ArchiveError> {
        match self.damaged.first() {
            Some((path, reason)) => Err(crate::error::damaged(path, reason)),
            None => Ok(()),
        }
    }

    /// Returns the size of the largest state, in bytes.
    pub fn state_bytes_max(&self) -> u64 {
        let images = self.images.iter().map(|(_, image)| image.pages);
        let blocks = self.segments.iter().flat_map(|segment| &segment.blocks);
        let pages = images.chain(blocks.map(|block| block.header.pages)).max();
        u64::from(pages.unwrap_or(1)) * PAGE_SIZE as u64
    }

    /// Returns the gap-free ranges of states in the history, oldest first.
    pub fn stretches(&self) -> Vec<Stretch> {
        self.runs().map(|run| self.stretch(run)).collect()
    }

    /// Groups the segments into runs without a gap.
    fn runs(&self) -> impl Iterator<Item = &[Segment]> {
        self.segments
            .chunk_by(|before, after| before.last() == after.start.base)
    }

    /// Returns the index range of each gap-free run of segments.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        self.runs().scan(0, |next, run| {
            let first = *next;
            *next += run.len();
            Some(first..*next)
        })
    }

    pub(crate) fn stretch(&self, run: &[Segment]) -> Stretch {
        let (start, end) = (&run[0], &run[run.len() - 1]);
        let (first, last) = (start.start.base, end.last());
        let images = self.images.iter().map(|(_, image)| image.position);
        let mut inside = images.filter(|image| image.reached(&first) && last.reached(image));
        Stretch {
            first,
            first_ms: start.start.clock_ms,
            restorable: is_empty(&first).then_some(first).or_else(|| inside.next()),
            last,
            last_ms: end.clock_ms(),
        }
    }

    /// Returns the state that was current at `clock_ms`.
    pub fn at_time(&self, clock_ms: u64) -> Result<TimeLookup, ArchiveError> {
        let runs: Vec<_> = self.runs().collect();
        let index = runs.partition_point(|run| run[0].start.clock_ms <= clock_ms);
        let Some(run) = index.checked_sub(1).map(|index| runs[index]) else {
            return Ok(TimeLookup::Before);
        };
        let stretch = self.stretch(run);
        if stretch.last_ms <= clock_ms {
            return Ok(match runs.get(index) {
                Some(next) if ends_epoch(&stretch.last, &next[0].start.base) => {
                    TimeLookup::At(stretch.last)
                }
                Some(next) if stretch.last_ms < clock_ms => TimeLookup::Gap {
                    before: stretch.last,
                    after: next[0].start.base,
                },
                Some(_) => TimeLookup::At(stretch.last),
                None => TimeLookup::Last(stretch.last),
            });
        }
        // The state is in the first block that ends after `clock_ms`, or is that block's base.
        let mut blocks = run
            .iter()
            .flat_map(|segment| segment.blocks.iter().map(move |block| (segment, block)));
        let (segment, block) = blocks
            .find(|(_, block)| block.header.clock_ms > clock_ms)
            .expect("the run ends later than that");
        let read = segment.read(block)?;
        let points = read.points();
        let before = points.partition_point(|point| point.clock_ms <= clock_ms);
        let last = before.checked_sub(1).map(|last| points[last].position);
        Ok(TimeLookup::At(last.unwrap_or(block.header.base)))
    }

    /// Returns the state after each recorded transaction, oldest first, even if no image leads to it.
    pub fn points(&self) -> Result<Vec<Point>, ArchiveError> {
        let mut all = Vec::new();
        for segment in &self.segments {
            for block in &segment.blocks {
                all.extend_from_slice(segment.read(block)?.points());
            }
        }
        Ok(all)
    }

    /// Returns the pages that were written between one state and a later one. Returns `None` if the history lacks some of
    /// these transactions, or if more than `packed_max` bytes would have to be read.
    pub fn written(
        &self,
        from: Position,
        to: Position,
        packed_max: u64,
    ) -> Result<Option<BTreeSet<PageNo>>, ArchiveError> {
        let mut pages = BTreeSet::new();
        let mut reached = from;
        let mut packed = 0;
        let blocks = self
            .segments
            .iter()
            .flat_map(|segment| segment.blocks.iter().map(move |block| (segment, block)));
        for (segment, located) in blocks {
            let header = &located.header;
            if from.reached(&header.last) {
                continue;
            }
            if header.base.reached(&to) {
                break;
            }
            packed += u64::from(header.packed);
            if packed > packed_max {
                return Ok(None);
            }
            let block = segment.read(located)?;
            let points = block.points();
            // Select the transactions after `from`, up to `to`.
            let first = points.partition_point(|point| from.reached(&point.position));
            let end = points.partition_point(|point| to.reached(&point.position));
            let base = first
                .checked_sub(1)
                .map_or(header.base, |before| points[before].position);
            if base != reached || first == end {
                return Ok(None);
            }
            reached = points[end - 1].position;
            let written = block.pages().filter(|(_, by)| (first..end).contains(by));
            pages.extend(written.map(|(page, _)| page));
        }
        Ok((reached == to).then_some(pages))
    }

    /// Plans how to rebuild the state at this position.
    pub(crate) fn plan(&self, at: Position) -> Result<Plan, ArchiveError> {
        let mut ranges = self.ranges();
        let range = ranges.find(|range| {
            let run = &self.segments[range.clone()];
            at.reached(&run[0].start.base) && run[run.len() - 1].last().reached(&at)
        });
        let first = range
            .clone()
            .map_or(at, |range| self.segments[range.start].start.base);
        let images = self.images.iter().rev();
        let mut images = images.map(|(path, image)| (Some(path), image.position));
        let image = images.find(|(_, image)| at.reached(image) && image.reached(&first));
        let empty = || {
            let from = range.as_ref().filter(|_| is_empty(&first));
            from.map(|_| (None, first))
        };
        let Some(begins) = image.or_else(empty) else {
            return Err(self.missing_error(at));
        };
        Ok(self.plan_from(begins, at, range.unwrap_or_default()))
    }

    /// Plans a replay from an image, or from the empty database, through these segments.
    pub(crate) fn plan_from(
        &self,
        (image, from): (Option<&DiskPath>, Position),
        to: Position,
        through: Range<usize>,
    ) -> Plan {
        let blocks = through.flat_map(|segment| {
            let count = self.segments[segment].blocks.len();
            (0..count).map(move |block| (segment, block))
        });
        let needed = blocks.filter(|(segment, block)| {
            let BlockHeader { base, last, .. } = &self.segments[*segment].blocks[*block].header;
            !from.reached(last) && !base.reached(&to)
        });
        Plan {
            image: image.cloned(),
            from,
            to,
            blocks: needed.collect(),
        }
    }

    /// Returns the error for a position that no replay leads to.
    fn missing_error(&self, at: Position) -> ArchiveError {
        let stretches = self.stretches();
        let restorable = stretches
            .iter()
            .filter(|stretch| stretch.restorable.is_some());
        let mut before = restorable.clone().map(|stretch| stretch.last);
        let before = before.rfind(|last| !last.reached(&at));
        let mut after = restorable.filter_map(|stretch| stretch.restorable);
        let after = after.find(|first| !at.reached(first));
        if before.is_none() && after.is_none() {
            return ArchiveError::Unknown { at };
        }
        ArchiveError::Gap { at, before, after }
    }
}

/// Whether `position` is the position of the empty database.
pub(crate) fn is_empty(position: &Position) -> bool {
    position.seq == Seq::ZERO
}

/// Whether a disaster recovery lies between the two states: `next` starts a later epoch from `last` or from an older state.
fn ends_epoch(last: &Position, next: &Position) -> bool {
    // The empty database enters an epoch with the sequence number 1.
    let is_same = (last.seq.max(Seq(1)), last.checksum) == (next.seq, next.checksum);
    last.epoch < next.epoch && (is_same || next.seq < last.seq)
}
