//! Checks whether one state of a history is an ancestor of another.

use tidemark_protocol::{Position, ShortBookmark, StateChecksum};

use crate::error::ArchiveError;
use crate::history::History;
use crate::segment::Segment;

impl History {
    /// Whether the history can rebuild `state`. Returns `None` if `state` is outside the restorable ranges, or if the files cannot be read.
    pub fn contains(&self, state: Position) -> Option<bool> {
        let covers = self.stretches().iter().any(|stretch| {
            let first = stretch.restorable;
            first.is_some_and(|first| state.reached(&first)) && stretch.last.reached(&state)
        });
        match self.page_count(state) {
            Ok(_) => Some(true),
            Err(ArchiveError::Unknown { .. }) if covers => Some(false),
            Err(_) => None,
        }
    }

    /// Returns the recorded state that has this epoch and sequence number.
    pub fn find_short_bookmark(
        &self,
        short: ShortBookmark,
    ) -> Result<Option<Position>, ArchiveError> {
        let at = Position {
            epoch: short.epoch,
            seq: short.seq,
            checksum: StateChecksum::default(),
        };
        self.ranges()
            .find_map(|range| state_at(&self.segments[range], at).transpose())
            .transpose()
    }

    /// Returns `first` and the states that follow it without a gap, at most `count` in all.
    pub fn states_from(
        &self,
        first: Position,
        count: usize,
    ) -> Result<Vec<Position>, ArchiveError> {
        let mut states = vec![first];
        for segment in &self.segments {
            for located in &segment.blocks {
                let (last, header) = (states[states.len() - 1], &located.header);
                if states.len() < count && last.reached(&header.base) && !last.reached(&header.last)
                {
                    let block = segment.read(located)?;
                    let all = block.points().iter().map(|point| point.position);
                    states.extend(all.filter(|state| !last.reached(state)));
                }
            }
        }
        states.truncate(count);
        Ok(states)
    }

    /// Whether `state`, an earlier state of the same epoch, is an ancestor of `end`. Returns `None` if the history does not reach
    /// back that far. Reads at most two blocks.
    pub fn went_through(
        &self,
        state: Position,
        end: Position,
    ) -> Result<Option<bool>, ArchiveError> {
        for range in self.ranges() {
            let run = &self.segments[range];
            if state_at(run, end)? == Some(end) {
                return Ok(state_at(run, state)?.map(|found| found == state));
            }
        }
        Ok(None)
    }
}

/// Returns the state that these segments have at the epoch and sequence number of `at`.
fn state_at(run: &[Segment], at: Position) -> Result<Option<Position>, ArchiveError> {
    for segment in run {
        let base = segment.start.base;
        if base.reached(&at) {
            return Ok(base.age(&at).is_eq().then_some(base));
        }
        let mut blocks = segment.blocks.iter();
        if let Some(located) = blocks.find(|located| located.header.last.reached(&at)) {
            if located.header.last.age(&at).is_eq() {
                return Ok(Some(located.header.last));
            }
            let block = segment.read(located)?;
            let mut states = block.points().iter().map(|point| point.position);
            return Ok(states.find(|state| state.age(&at).is_eq()));
        }
    }
    Ok(None)
}
