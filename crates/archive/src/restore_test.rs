//! Tests that a history can be restored, by rebuilding states and verifying their checksums. Nothing is written to disk.
//!
//! [`History::targets`] plans one replay from each image to the next image, or to the last state that follows it. Together these
//! replays read every byte that a restore could need. [`History::random_target`] also picks a state in the middle of a replay.

use std::sync::Arc;

use tidemark_host::DiskPath;
use tidemark_protocol::Position;

use crate::PageFormat;
use crate::error::{ArchiveError, damaged};
use crate::history::{History, is_empty};
use crate::replay::{Plan, Replay};

/// A state that a test must be able to rebuild.
#[derive(Clone, Debug)]
pub struct Target {
    plan: Plan,
    clock_ms: u64,
}

impl Target {
    /// Returns the position of the state.
    pub fn position(&self) -> Position {
        self.plan.to
    }

    /// A time at which the state was current, in milliseconds since 1970.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Whether rebuilding this state reads a file of `history` that matches the predicate.
    pub(crate) fn reads(&self, history: &History, predicate: impl Fn(&DiskPath) -> bool) -> bool {
        let blocks = self.plan.blocks.iter();
        let segments = blocks.map(|(segment, _)| &history.segments[*segment].path);
        segments.chain(&self.plan.image).any(predicate)
    }
}

impl History {
    /// Fails if the newest state is older than `present`, or cannot be rebuilt.
    pub fn check_newest(&self, present: Position) -> Result<(), ArchiveError> {
        let newest = self.stretches().pop();
        let newest = newest.filter(|newest| newest.restorable.is_some());
        let reason = match newest.map(|newest| newest.last) {
            Some(last) if last == present || last.age(&present).is_gt() => return Ok(()),
            Some(last) => format!("it ends at position {last}, the database is at {present}"),
            None => format!("no image leads to the database's position {present}"),
        };
        Err(damaged(self.directory(), reason))
    }

    /// Returns the targets that cover all states since `horizon_ms`. The newest state is always the first of them.
    pub fn targets(&self, horizon_ms: u64) -> Vec<Target> {
        let mut targets = self.targets_per_image();
        targets.reverse();
        let mut is_first = true;
        targets.retain(|target| std::mem::take(&mut is_first) || target.clock_ms >= horizon_ms);
        targets
    }

    /// Returns a target for each image, oldest first: the state of the next image, or the last state before a gap or the end.
    fn targets_per_image(&self) -> Vec<Target> {
        let mut targets = Vec::new();
        for range in self.ranges() {
            let stretch = self.stretch(&self.segments[range.clone()]);
            let images = self.images.iter();
            let images = images.map(|(path, image)| (Some(path), image.position));
            let inside =
                images.filter(|(_, at)| at.reached(&stretch.first) && stretch.last.reached(at));
            let empty = is_empty(&stretch.first).then_some((None, stretch.first));
            let begins: Vec<(Option<&DiskPath>, Position)> =
                empty.into_iter().chain(inside).collect();
            let ends = begins.iter().skip(1).map(|(_, position)| *position);
            for (begin, end) in begins.iter().zip(ends.chain([stretch.last])) {
                let plan = self.plan_from(*begin, end, range.clone());
                let last = plan.blocks.last();
                let last = last.map(|(segment, block)| &self.segments[*segment].blocks[*block]);
                targets.push(Target {
                    clock_ms: last.map_or(stretch.last_ms, |last| last.header.clock_ms),
                    plan,
                });
            }
        }
        targets
    }

    /// Uses the random `number` to pick a state that the replays of `targets` pass through. `None` if there is none.
    pub fn random_target(
        &self,
        targets: &[Target],
        number: u64,
    ) -> Result<Option<Target>, ArchiveError> {
        let count: usize = targets.iter().map(|target| target.plan.blocks.len()).sum();
        let pick = |count: usize, number: u64| {
            let index = number.checked_rem(count as u64)?;
            usize::try_from(index).ok()
        };
        let Some(mut index) = pick(count, number) else {
            return Ok(None);
        };
        for Target { plan, .. } in targets {
            if let Some((segment, block)) = plan.blocks.get(index) {
                let segment = &self.segments[*segment];
                let read = segment.read(&segment.blocks[*block])?;
                let points = read.points().iter();
                let inside = points.filter(|point| {
                    !plan.from.reached(&point.position) && plan.to.reached(&point.position)
                });
                let inside: Vec<_> = inside.collect();
                let point = pick(inside.len(), number >> 32).map(|index| inside[index]);
                return Ok(point.map(|point| Target {
                    plan: Plan {
                        to: point.position,
                        blocks: plan.blocks[..=index].to_vec(),
                        ..plan.clone()
                    },
                    clock_ms: point.clock_ms,
                }));
            }
            index -= plan.blocks.len();
        }
        Ok(None)
    }
}

/// A replay that only checks that a state can be rebuilt. It uses eight bytes of memory for each page.
#[derive(Debug)]
pub struct RestoreTest {
    history: Arc<History>,
    replay: Replay,
}

impl RestoreTest {
    /// Opens the image of the target.
    pub fn begin(
        history: Arc<History>,
        target: Target,
        pages: PageFormat,
    ) -> Result<Self, ArchiveError> {
        let replay = Replay::begin(target.plan, pages)?;
        Ok(Self { history, replay })
    }

    /// Reads 256 KiB of the image, or one block. Returns false when the state is complete and its checksum matches.
    pub fn advance(&mut self) -> Result<bool, ArchiveError> {
        self.replay.advance(&self.history, |_, _| Ok(()))
    }
}
