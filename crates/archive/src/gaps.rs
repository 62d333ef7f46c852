//! Finds the ranges of states that a history lacks.

use tidemark_protocol::{Epoch, Position, Seq, StateChecksum};

use crate::history::{History, is_empty};

/// A range of states that a history lacks: in its middle, before its oldest state, or after its newest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MissingRange {
    /// The last state before the range, with its time. `None` if the history has nothing older.
    pub(crate) after: Option<(Position, u64)>,
    /// The first state after the range. `None` if the range has no end.
    pub(crate) until: Option<Position>,
}

/// Which states after the newest one of a history count as missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingTail {
    /// No later state is missing, because the writer continues the history.
    None,
    /// The states of epochs before this one are missing.
    Before(Epoch),
    /// All later states are missing.
    All,
}

impl MissingRange {
    /// Whether some of the transactions from `first` to `last` lie in this range.
    pub fn overlaps(&self, first: Position, last: Position) -> bool {
        self.after.is_none_or(|(after, _)| !after.reached(&last))
            && self.until.is_none_or(|until| !first.reached(&until))
    }
}

impl History {
    /// Returns the ranges of states since `horizon_ms` that this history lacks, oldest first.
    pub fn missing_ranges(&self, horizon_ms: u64, later: MissingTail) -> Vec<MissingRange> {
        let mut missing_ranges = Vec::new();
        let mut after: Option<(Position, u64)> = None;
        for stretch in self.stretches() {
            let is_apart = after.is_none_or(|(after, _)| !after.reached(&stretch.first));
            if is_apart && !is_empty(&stretch.first) && stretch.first_ms > horizon_ms {
                let until = Some(stretch.first);
                missing_ranges.push(MissingRange { after, until });
            }
            if after.is_none_or(|(after, _)| stretch.last.reached(&after)) {
                after = Some((stretch.last, stretch.last_ms));
            }
        }
        let until = match later {
            MissingTail::None => return missing_ranges,
            MissingTail::Before(epoch) => Some(Position {
                epoch,
                seq: Seq::ZERO,
                checksum: StateChecksum::default(),
            }),
            MissingTail::All => None,
        };
        missing_ranges.push(MissingRange { after, until });
        missing_ranges
    }
}
