//! What a voter asks other cells about its own, and what they answer. [`crate::replaced`] acts on it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_catalogue::Catalogue;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{ClusterId, Epoch, LocalId, Position};

/// The path to which an [`Inquiry`] is posted.
pub(crate) const EVIDENCE_PATH: &str = "/tidemark/v1/cells/evidence";

/// The path to which it is posted at a voter of the asker's own cell.
pub(crate) const HEARD_PATH: &str = "/tidemark/v1/cells/evidence/heard";

/// The most moves in one answer.
pub(crate) const ARRIVALS_MAX: usize = 10_000;

/// A voter asks what another cell knows about its own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Inquiry {
    pub(crate) cluster: ClusterId,
    /// The cell that asks.
    pub(crate) cell: CellId,
    /// The newest epoch of the asked cell that the asker knows.
    pub(crate) asked_epoch: Epoch,
    /// Whether it wants [`Evidence::arrivals`]. It does until a leader has answered once.
    pub(crate) wants_arrivals: bool,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The cell that answers.
    pub(crate) from: CellId,
    /// The state of the answering voter's catalogue.
    pub(crate) catalogue: Position,
    /// Whether that voter leads. A follower may lack the newest facts.
    pub(crate) leads: bool,
    /// The epoch of the asking cell, if that was recovered.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) is_removed: bool,
    /// The newest state of the asking cell's catalogue that is known there.
    pub(crate) seen: Option<Position>,
    /// The newest moves from the asking cell.
    pub(crate) arrivals: Vec<Arrival>,
}

/// A move that the target has completed. So the source has committed that it gave the database away.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    /// The local id at the source.
    pub(crate) source: LocalId,
    /// How often the database had moved after it.
    pub(crate) number: u32,
    /// The epoch of the database at the time.
    pub(crate) epoch: Epoch,
}

impl Evidence {
    /// Says what the asking cell has committed, and its catalogue at `position` lacks.
    pub(crate) fn missing_from(&self, catalogue: &Catalogue, position: Position) -> Option<String> {
        let from = self.from;
        let still_owned = self.arrivals.iter().find_map(|arrival| {
            let entry = catalogue.owned(arrival.source)?;
            // A rejoin may undo a move. The database then has more moves, or was recovered since.
            let ends = catalogue.epoch_ends(entry.id);
            let was_recovered = ends.iter().any(|end| end.next > arrival.epoch);
            (entry.moves < arrival.number && !was_recovered).then_some(&entry.name)
        });
        if let Some(name) = still_owned {
            return Some(format!("database '{name}' has moved to cell {from} since"));
        }
        let seen = self.seen?;
        (seen.epoch == position.epoch && seen.seq > position.seq).then(|| {
            format!("its catalogue is at {position}, and cell {from} has seen it at {seen}")
        })
    }
}

/// What the other cells have said since this voter started, or since its last pause.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers {
    /// The facts from all voters of a cell in one epoch.
    by_cell: BTreeMap<(CellId, Epoch), Evidence>,
    pub(crate) is_first_round_over: bool,
}

impl Answers {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Evidence> {
        self.by_cell.values()
    }

    /// Returns whether the answer has anything new.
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
