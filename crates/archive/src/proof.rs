//! Proving a history: what it says to have is made again. Nothing of that is written.
//!
//! Every state begins with an image. So [`History::goals`] has each image, with all that leads on from it to the next one:
//! that reads every byte on which a state rests, and what comes out must have the checksum of its position. The newest state
//! is one of these goals, and the oldest one is on their way. [`History::any_goal`] is any state in between.

use std::path::Path;
use std::sync::Arc;

use tidemark_protocol::Position;

use crate::Pages;
use crate::error::{ArchiveError, damaged};
use crate::history::{History, is_empty};
use crate::making::{Making, Plan};

/// A state that should be there.
#[derive(Clone, Debug)]
pub struct Goal {
    plan: Plan,
    clock_ms: u64,
}

impl Goal {
    /// Which.
    pub fn position(&self) -> Position {
        self.plan.to
    }

    /// A moment at which it was the newest, in milliseconds since 1970.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Whether the way to it reads a file of `history` that `is_meant`.
    pub(crate) fn reads(&self, history: &History, is_meant: impl Fn(&Path) -> bool) -> bool {
        let blocks = self.plan.blocks.iter();
        let segments = blocks.map(|(segment, _)| &history.segments[*segment].path);
        segments.chain(&self.plan.image).any(|path| is_meant(path))
    }
}

impl History {
    /// Fails if the newest state is older than `present`, or nothing leads to it.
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

    /// What is to be made again: all that leads to states since `horizon_ms`, and to the newest one in any case, which comes
    /// first.
    pub fn goals(&self, horizon_ms: u64) -> Vec<Goal> {
        let mut goals = self.legs();
        goals.reverse();
        let mut is_first = true;
        goals.retain(|goal| std::mem::take(&mut is_first) || goal.clock_ms >= horizon_ms);
        goals
    }

    /// The ways from each image to the next one, or to where its stretch ends. Oldest first.
    fn legs(&self) -> Vec<Goal> {
        let mut legs = Vec::new();
        for range in self.ranges() {
            let stretch = self.stretch(&self.segments[range.clone()]);
            let images = self.images.iter();
            let images = images.map(|(path, image)| (Some(path.as_path()), image.position));
            let inside =
                images.filter(|(_, at)| at.reached(&stretch.first) && stretch.last.reached(at));
            let empty = is_empty(&stretch.first).then_some((None, stretch.first));
            let begins: Vec<(Option<&Path>, Position)> = empty.into_iter().chain(inside).collect();
            let ends = begins.iter().skip(1).map(|(_, position)| *position);
            for (begin, end) in begins.iter().zip(ends.chain([stretch.last])) {
                let plan = self.way(*begin, end, range.clone());
                let last = plan.blocks.last();
                let last = last.map(|(segment, block)| &self.segments[*segment].blocks[*block]);
                legs.push(Goal {
                    clock_ms: last.map_or(stretch.last_ms, |last| last.header.clock_ms),
                    plan,
                });
            }
        }
        legs
    }

    /// Some state on the way to one of these, picked by `number`. `None`: there is none.
    pub fn any_goal(&self, goals: &[Goal], number: u64) -> Result<Option<Goal>, ArchiveError> {
        let count: usize = goals.iter().map(|goal| goal.plan.blocks.len()).sum();
        let pick = |count: usize, number: u64| {
            let index = number.checked_rem(count as u64)?;
            usize::try_from(index).ok()
        };
        let Some(mut index) = pick(count, number) else {
            return Ok(None);
        };
        for Goal { plan, .. } in goals {
            if let Some((segment, block)) = plan.blocks.get(index) {
                let segment = &self.segments[*segment];
                let read = segment.read(&segment.blocks[*block])?;
                let points = read.points().iter();
                let inside = points.filter(|point| {
                    !plan.from.reached(&point.position) && plan.to.reached(&point.position)
                });
                let inside: Vec<_> = inside.collect();
                let point = pick(inside.len(), number >> 32).map(|index| inside[index]);
                return Ok(point.map(|point| Goal {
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

/// A state that is being made again, only to see that it can be. It takes eight bytes for each of its pages.
#[derive(Debug)]
pub struct Proof {
    history: Arc<History>,
    making: Making,
}

impl Proof {
    /// Begins with the image.
    pub fn begin(history: Arc<History>, goal: Goal, pages: Pages) -> Result<Self, ArchiveError> {
        let making = Making::begin(goal.plan, pages)?;
        Ok(Self { history, making })
    }

    /// Goes on by 256 KiB of the image, or by a block of transactions. `false`: the state came out as it was.
    pub fn go_on(&mut self) -> Result<bool, ArchiveError> {
        self.making.go_on(&self.history, |_, _| Ok(()))
    }
}
