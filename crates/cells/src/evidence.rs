//! The messages with which a voter checks whether its cell is replaced or stale. [`crate::replaced`] acts on them.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_catalogue::Catalogue;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{ClusterId, Epoch, LocalId, Position};

/// The path to which an [`Inquiry`] is posted.
pub(crate) const EVIDENCE_PATH: &str = "/tidemark/v1/cells/evidence";

/// The path at which a voter fetches the evidence that another voter of its own cell has collected.
pub(crate) const COLLECTED_PATH: &str = "/tidemark/v1/cells/evidence/heard";

/// The most moves in one answer.
pub(crate) const ARRIVALS_MAX: usize = 10_000;

/// A voter's request for another cell's records about the voter's own cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Inquiry {
    pub(crate) cluster: ClusterId,
    /// The cell that asks.
    pub(crate) cell: CellId,
    /// The newest epoch of the receiving cell that the sender has seen.
    pub(crate) asked_epoch: Epoch,
    /// Whether to include [`Evidence::arrivals`]. Set until a leader has answered once.
    pub(crate) wants_arrivals: bool,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The cell that answers.
    pub(crate) from: CellId,
    /// The state of the answering voter's catalogue.
    pub(crate) catalogue: Position,
    /// Whether the answering voter is the leader. A follower's data may be stale.
    pub(crate) leads: bool,
    /// The epoch of the asking cell, if it has been recovered.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) is_removed: bool,
    /// The newest catalogue position of the asking cell that the answering cell has seen.
    pub(crate) seen: Option<Position>,
    /// The newest moves from the asking cell.
    pub(crate) arrivals: Vec<Arrival>,
}

/// A move that its target cell has completed, which proves that the source cell committed the handover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    /// The local id at the source.
    pub(crate) source: LocalId,
    /// The database's number of moves, including this move.
    pub(crate) number: u32,
    /// The epoch of the database at the time of the move.
    pub(crate) epoch: Epoch,
}

impl Evidence {
    /// Describes a commit of the asking cell that its catalogue at `position` lacks, if this evidence shows one.
    pub(crate) fn missing_from(&self, catalogue: &Catalogue, position: Position) -> Option<String> {
        let from = self.from;
        let still_owned = self.arrivals.iter().find_map(|arrival| {
            let entry = catalogue.owned(arrival.source)?;
            // Owning a moved database is valid if a rejoin undid the move. Then its move count was raised, or its epoch is newer.
            let ends = catalogue.epoch_ends(entry.id);
            let was_recovered = ends.iter().any(|end| end.next > arrival.epoch);
            (entry.moves < arrival.number && !was_recovered).then_some(&entry.name)
        });
        if let Some(name) = still_owned {
            return Some(format!("database '{name}' has moved to cell {from} since"));
        }
        self.missing_at(position)
    }

    /// Describes a state of the asking cell's catalogue that `position` cannot have passed through, if this evidence shows one.
    fn missing_at(&self, position: Position) -> Option<String> {
        let seen = self.seen.filter(|it| it.epoch == position.epoch)?;
        let found = match seen.seq.cmp(&position.seq) {
            Ordering::Greater => format!("it at {seen}"),
            Ordering::Equal if seen != position => "other content there".to_owned(),
            Ordering::Equal | Ordering::Less => return None,
        };
        let from = self.from;
        Some(format!(
            "its catalogue is at {position}, and cell {from} has seen {found}"
        ))
    }
}

/// The evidence received from other cells since this voter started, or since its process was last paused.
#[derive(Clone, Debug, Default)]
pub(crate) struct EvidenceSet {
    /// The merged evidence from all voters of a cell in one epoch.
    by_cell: BTreeMap<(CellId, Epoch), Evidence>,
    pub(crate) is_first_round_over: bool,
}

impl EvidenceSet {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Evidence> {
        self.by_cell.values()
    }

    /// Merges a response. Returns whether it added anything new.
    pub(crate) fn add(&mut self, new: Evidence) -> bool {
        let key = (new.from, new.catalogue.epoch);
        let Some(known) = self.by_cell.get_mut(&key) else {
            self.by_cell.insert(key, new);
            return true;
        };
        let before = (known.epoch, known.is_removed, known.seen);
        known.epoch = known.epoch.max(new.epoch);
        known.is_removed |= new.is_removed;
        let seen = known.seen.into_iter().chain(new.seen);
        known.seen = seen.max_by_key(|it| (it.epoch, it.seq));
        let has_arrivals = !new.arrivals.is_empty() && (new.leads || known.arrivals.is_empty());
        if has_arrivals {
            known.arrivals = new.arrivals;
        }
        has_arrivals || before != (known.epoch, known.is_removed, known.seen)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Seq, StateChecksum};

    use super::*;

    #[test]
    fn catalogue_is_old_if_a_later_state_or_another_with_its_number_was_seen() {
        let at = |epoch, seq, checksum| Position {
            epoch: Epoch(epoch),
            seq: Seq(seq),
            checksum: StateChecksum(checksum),
        };
        let evidence = Evidence {
            from: CellId::HOME,
            catalogue: at(1, 1, 1),
            leads: true,
            epoch: None,
            is_removed: false,
            seen: Some(at(1, 6, 60)),
            arrivals: Vec::new(),
        };
        for old in [at(1, 5, 50), at(1, 6, 61)] {
            assert!(evidence.missing_at(old).is_some(), "{old}");
        }
        for current in [at(1, 6, 60), at(1, 7, 70), at(2, 5, 50), at(2, 6, 61)] {
            assert_eq!(evidence.missing_at(current), None);
        }
    }
}
