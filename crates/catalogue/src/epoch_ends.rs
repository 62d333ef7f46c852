//! Records the position to which each database was restored, to detect bookmarks of writes that a restore lost.
//!
//! A restore starts a new epoch, whose positions compare as newer than all earlier ones, even lost ones. So the restored position is
//! stored as the end of the old epoch. Positions after it were lost. Those before it are checked in the history.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};
use tidemark_protocol::catalogue::EpochEnd;
use tidemark_protocol::{Epoch, Failure, FailureKind, LocalId, Position, Seq};

/// Whether a state of a database survived the restores of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreOutcome {
    /// The state is the restored one, or has a lower sequence number. A lower one may still belong to a diverged timeline: see
    /// [`Catalogue::ancestry_query`](crate::Catalogue::ancestry_query).
    Kept,
    /// The state was lost in a restore.
    Lost {
        /// The state that the restore brought back instead.
        end: Position,
    },
    /// No later restore is recorded: there was none, or an earlier release performed it.
    Unrecorded,
}

/// A query for whether `state` is an ancestor of `end` in a database's history.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct AncestryQuery {
    /// The database.
    pub database: LocalId,
    /// A state of an epoch that has ended.
    pub state: Position,
    /// The restored state, which is later in the same epoch as `state`.
    pub end: Position,
}

impl AncestryQuery {
    /// Returns the query if `state` is before `end`. The empty state needs none, as every history starts with it.
    pub(crate) fn between(database: LocalId, state: Position, end: Position) -> Option<Self> {
        (state.seq != Seq::ZERO && !state.reached(&end)).then_some(Self {
            database,
            state,
            end,
        })
    }
}

/// Returns the failure for a bookmark of `wanted`, which a restore to `end` did not bring back.
pub fn lost_bookmark(wanted: Position, end: Position) -> Failure {
    let text = format!(
        "bookmark names position {wanted}, which was lost: the cluster was restored with this database at \
         {end}, which does not build on it; begin a new session"
    );
    Failure::new(FailureKind::LostBookmark, text)
}

/// The end position of each old epoch, by database and by the epoch that followed.
#[derive(Clone, Debug, Default)]
pub(crate) struct EpochEnds(HashMap<LocalId, BTreeMap<Epoch, Position>, FixedState>);

impl EpochEnds {
    pub(crate) fn of(all: impl Iterator<Item = EpochEnd>) -> Self {
        let mut ends = Self::default();
        for end in all {
            let of_database = ends.0.entry(end.database).or_default();
            of_database.insert(end.next, end.position);
        }
        ends
    }

    pub(crate) fn of_database(&self, database: LocalId) -> Vec<EpochEnd> {
        let ends = self.0.get(&database).into_iter().flatten();
        let end = |(&next, &position)| EpochEnd {
            database,
            position,
            next,
        };
        ends.map(end).collect()
    }

    pub(crate) fn fate(&self, database: LocalId, state: Position) -> RestoreOutcome {
        match self.end_for(database, state) {
            Some(end) if state == end || state.age(&end).is_lt() => RestoreOutcome::Kept,
            Some(end) => RestoreOutcome::Lost { end },
            None => RestoreOutcome::Unrecorded,
        }
    }

    /// Returns the restored position that decides whether `state` survived.
    ///
    /// Walks back from the newest restore. A restore from an older epoch supersedes the restores in between.
    pub(crate) fn end_for(&self, database: LocalId, state: Position) -> Option<Position> {
        let mut newest = Epoch(u32::MAX);
        for (next, end) in self.0.get(&database).into_iter().flatten().rev() {
            if *next <= state.epoch {
                break;
            }
            if *next > newest {
                continue;
            }
            if end.epoch <= state.epoch {
                return Some(*end);
            }
            newest = end.epoch;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::StateChecksum;

    use super::*;

    const DB: LocalId = LocalId::from_bytes([1; 16]);

    fn at(epoch: u32, seq: u64) -> Position {
        Position {
            epoch: Epoch(epoch),
            seq: Seq(seq),
            checksum: StateChecksum(seq),
        }
    }

    /// The restores as `(end, next epoch)`, read back from their settings.
    fn ends(restores: &[(Position, u32)]) -> EpochEnds {
        EpochEnds::of(restores.iter().map(|(position, next)| {
            let end = EpochEnd {
                database: DB,
                position: *position,
                next: Epoch(*next),
            };
            let (key, value) = end.setting();
            EpochEnd::parse(&key, &value).expect("a setting")
        }))
    }

    #[test]
    fn states_beyond_or_beside_the_end_are_lost() {
        let ends = ends(&[(at(1, 5), 10), (at(10, 8), 20)]);
        let beside = Position {
            checksum: StateChecksum(0),
            ..at(1, 5)
        };
        for (state, fate) in [
            (at(1, 4), RestoreOutcome::Kept),
            (at(1, 5), RestoreOutcome::Kept),
            (beside, RestoreOutcome::Lost { end: at(1, 5) }),
            (at(1, 6), RestoreOutcome::Lost { end: at(1, 5) }),
            (at(10, 8), RestoreOutcome::Kept),
            (at(10, 9), RestoreOutcome::Lost { end: at(10, 8) }),
            (at(20, 99), RestoreOutcome::Unrecorded),
        ] {
            assert_eq!(ends.fate(DB, state), fate, "{state}");
        }
        assert_eq!(
            ends.fate(LocalId::CATALOGUE, at(1, 6)),
            RestoreOutcome::Unrecorded
        );
    }

    /// The second restore brought back what the first had lost, and lost what was written in between.
    #[test]
    fn restore_of_an_older_epoch_passes_over_the_one_in_between() {
        let ends = ends(&[(at(1, 5), 10), (at(1, 9), 20)]);
        assert_eq!(ends.fate(DB, at(1, 7)), RestoreOutcome::Kept);
        assert_eq!(
            ends.fate(DB, at(10, 6)),
            RestoreOutcome::Lost { end: at(1, 9) }
        );
    }

    #[test]
    fn nothing_is_said_of_a_restore_that_left_no_record() {
        assert_eq!(
            ends(&[(at(10, 8), 20)]).fate(DB, at(1, 99)),
            RestoreOutcome::Unrecorded
        );
    }
}
