//! Reports what this cell has recorded about another cell. Followers respond too: their data may lag, but is committed.

use tidemark_catalogue::moves;
use tidemark_protocol::{Epoch, Failure};

use crate::cluster::Cluster;
use crate::evidence::{ARRIVALS_MAX, Arrival, Evidence, Inquiry};
use crate::failures::refused;

impl Cluster {
    /// Answers an inquiry. Fails if this cell is a rehearsal, is removed, replaced or stale, or has yet to rejoin.
    pub(crate) async fn evidence(&self, inquiry: Inquiry) -> Result<Evidence, Failure> {
        let (cluster, cell) = (self.catalogue()?.cluster(), inquiry.cell);
        if cluster != inquiry.cluster {
            return Err(refused(format!("this is a voter of cluster {cluster}")));
        }
        if self.config.is_rehearsal {
            return Err(refused(crate::REHEARSAL));
        }
        let (term, catalogue) = (*self.voter.term().borrow(), self.position()?);
        // Another cell exists, but this catalogue lists none, so it is stale. In a later epoch, though, an operator has restored this
        // cell as a separate cluster.
        if let Some(term) = term
            && !self.directory.has_cells()
            && catalogue.epoch == inquiry.asked_epoch
        {
            self.stop_stale_home(term, cell).await?;
        }
        self.check_in_cluster()?;
        if self.awaits_rejoin() {
            return Err(crate::not_rejoined(self.own()));
        }
        let mut rows = Vec::new();
        if inquiry.wants_arrivals {
            rows = moves::arrivals_from(&*self.voter, cell, ARRIVALS_MAX).await?;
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

    /// Returns the evidence that this cell is removed, replaced or stale, for a fellow voter that reaches no other cell.
    pub(crate) fn evidence_against(&self, inquiry: &Inquiry) -> Result<Vec<Evidence>, Failure> {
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
            .collected
            .borrow()
            .all()
            .filter(is_against)
            .cloned()
            .collect())
    }

    /// Whether the evidence is from a cell that is neither removed nor replaced. Only such evidence may stop this cell.
    pub(super) async fn is_current(&self, evidence: &Evidence) -> Result<bool, Failure> {
        let successor = self.later_epoch(evidence.from, evidence.catalogue.epoch);
        Ok(successor.await?.is_none() && !self.directory.is_removed(evidence.from))
    }
}
