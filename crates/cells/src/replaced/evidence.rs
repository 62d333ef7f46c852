//! What one cell knows about another. Any voter answers: it sees only what is committed, and that stays true.

use serde::{Deserialize, Serialize};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Catalogue, ClusterId, Epoch, Failure, LocalId, Position};

use crate::cluster::Cluster;
use crate::moves_table;
use crate::operations::refused;

/// The path to which an [`Inquiry`] is posted.
pub(crate) const EVIDENCE_PATH: &str = "/tidemark/v1/cells/evidence";
/// The path to which it is posted at a voter of the asker's own cell.
pub(crate) const HEARD_PATH: &str = "/tidemark/v1/cells/evidence/heard";
/// The most moves in one answer.
pub(super) const ARRIVALS_MAX: usize = 10_000;

/// A voter asks what another cell knows about its own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Inquiry {
    pub(super) cluster: ClusterId,
    /// The cell that asks.
    pub(super) cell: CellId,
    /// The newest epoch of the asked cell that the asker knows.
    pub(super) asked_epoch: Epoch,
    /// Whether it wants [`Evidence::arrivals`]. It does until a leader has answered once.
    pub(super) wants_arrivals: bool,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The cell that answers.
    pub(super) from: CellId,
    /// The state of the answering voter's catalogue.
    pub(super) catalogue: Position,
    /// Whether that voter leads. A follower may lack the newest facts.
    pub(super) leads: bool,
    /// The epoch of the asking cell, if that was recovered.
    pub(super) epoch: Option<Epoch>,
    pub(super) is_removed: bool,
    /// The newest state of the asking cell's catalogue that is known there.
    pub(super) seen: Option<Position>,
    /// The newest moves from the asking cell.
    pub(super) arrivals: Vec<Arrival>,
}

/// A move that the target has completed. So the source has committed that it gave the database away.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Arrival {
    /// The local id at the source.
    pub(super) source: LocalId,
    /// How often the database had moved after it.
    pub(super) number: u32,
    /// The epoch of the database at the time.
    pub(super) epoch: Epoch,
}

impl Evidence {
    /// Says what the asking cell has committed, and its catalogue at `position` lacks.
    pub(super) fn missing_from(&self, catalogue: &Catalogue, position: Position) -> Option<String> {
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

impl Cluster {
    /// Answers an inquiry. A cell that does not count, or not yet, refuses.
    pub(crate) async fn evidence(&self, inquiry: Inquiry) -> Result<Evidence, Failure> {
        let (cluster, cell) = (self.catalogue()?.cluster(), inquiry.cell);
        if cluster != inquiry.cluster {
            return Err(refused(format!("this is a voter of cluster {cluster}")));
        }
        if self.config.is_rehearsal {
            return Err(refused(crate::REHEARSAL));
        }
        let (term, catalogue) = (*self.voter.term().borrow(), self.position()?);
        // In a later epoch, an operator has restored this home to be a cluster of its own.
        if let Some(term) = term
            && !self.directory.has_cells()
            && catalogue.epoch == inquiry.asked_epoch
        {
            self.stop_before_cells(term, cell).await?;
        }
        self.check_in_cluster()?;
        if self.awaits_rejoin() {
            return Err(crate::not_rejoined(self.own()));
        }
        let mut rows = Vec::new();
        if inquiry.wants_arrivals {
            let newest = format!(
                "rowid IN (SELECT rowid FROM moves WHERE cell = ? AND +state IN ('open', 'done') \
                 ORDER BY rowid DESC LIMIT {ARRIVALS_MAX})"
            );
            rows = moves_table::select(&*self.voter, &newest, [cell.0.into()]).await?;
        }
        let arrivals = rows.into_iter().filter_map(|row| {
            Some(Arrival {
                source: row.source,
                number: row.number,
                epoch: row.position?.epoch,
            })
        });
        let epoch = self.later_epoch(cell, Epoch::FIRST).await?;
        Ok(Evidence {
            from: self.own(),
            catalogue,
            leads: term.is_some(),
            epoch,
            is_removed: self.directory.is_removed(cell),
            seen: self.newest_seen(cell).await?,
            arrivals: arrivals.collect(),
        })
    }

    /// Returns the answers of other cells that speak against this one, for a voter of this cell that reaches none of them.
    pub(crate) fn heard_against(&self, inquiry: &Inquiry) -> Result<Vec<Evidence>, Failure> {
        let (catalogue, position, own) = (self.catalogue()?, self.position()?, self.own());
        if (catalogue.cluster(), own) != (inquiry.cluster, inquiry.cell) {
            let cluster = catalogue.cluster();
            return Err(refused(format!(
                "this is a voter of cell {own} in cluster {cluster}"
            )));
        }
        let is_against = |evidence: &&Evidence| {
            evidence.is_removed
                || evidence.epoch > Some(position.epoch)
                || evidence.missing_from(&catalogue, position).is_some()
        };
        Ok(self
            .heard
            .borrow()
            .all()
            .filter(is_against)
            .cloned()
            .collect())
    }

    /// Whether an answer is from a cell that was neither removed nor replaced itself. No other may stop this one.
    pub(super) async fn is_current(&self, evidence: &Evidence) -> Result<bool, Failure> {
        let successor = self.later_epoch(evidence.from, evidence.catalogue.epoch);
        Ok(successor.await?.is_none() && !self.directory.is_removed(evidence.from))
    }
}
