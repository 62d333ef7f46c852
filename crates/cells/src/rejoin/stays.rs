//! Rejoin steps 2 and 3 at each cell: ends undecided moves, and reports the periods that databases spent here.

use tidemark_catalogue::moves::recovery::{self, Stay};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Epoch, Failure, Term};

use crate::operations::Operations;

impl Operations {
    /// Ends the undecided moves with `cell`, once per epoch. Returns the UUIDs of the databases that may involve `cell`.
    pub(crate) async fn fence(
        &self,
        term: Term,
        cell: CellId,
        epoch: Epoch,
    ) -> Result<Vec<DatabaseId>, Failure> {
        let (cluster, own) = (&self.cluster, self.cluster.own());
        let fence = recovery::fence(own, cell, epoch, cluster.clock.unix_ms());
        cluster.write_catalogue(term, fence).await?;
        recovery::databases_involving(&*cluster.voter, own, cell).await
    }

    pub(crate) async fn stays(
        &self,
        term: Term,
        uuids: &[DatabaseId],
    ) -> Result<Vec<Stay>, Failure> {
        let cluster = &self.cluster;
        cluster.await_writes(term).await?;
        let mut stays = recovery::stays(&*cluster.voter, cluster.own(), uuids).await?;
        let (catalogue, epoch) = (cluster.catalogue()?, cluster.position()?.epoch);
        for stay in stays.iter_mut().filter(|_| cluster.awaits_rejoin()) {
            let mut ends = catalogue.epoch_ends(stay.local).into_iter();
            stay.recovered_at = ends.find(|end| end.next == epoch).map(|end| end.position);
        }
        Ok(stays)
    }
}
