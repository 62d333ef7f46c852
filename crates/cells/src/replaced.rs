//! Stops the voters of a cell that was given up, if they come back.
//!
//! A removed cell finds that in the list of cells. A cell that was recovered on other nodes finds their URLs there, so it
//! reports its own. The home answers that it is replaced, and the leader commits that for all its voters.

use std::sync::atomic::Ordering;

use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Epoch, Failure, Term};

use crate::cluster::{Cluster, not_serving};
use crate::operations::unavailable;
use crate::registry::read_json;
use crate::statements::{SET_SETTING, statement, text};

/// The prefix of the settings that have the newest epoch in which a cell is known to have reported.
pub(crate) const REPORTED: &str = "reported/";
/// The prefix of the settings that have the epoch of a cell's last rejoin.
pub(crate) const FENCED: &str = "fenced/";

impl Cluster {
    /// Fails if this voter knows that its cell was removed, or recovered on other nodes.
    pub fn check_in_cluster(&self) -> Result<(), Failure> {
        if !self.directory.has_cells() {
            return Ok(());
        }
        let own = self.directory.own();
        if self.directory.is_removed(own) {
            return Err(removed(own));
        }
        match self.is_replaced.load(Ordering::Acquire) {
            true => Err(replaced(own)),
            false => Ok(()),
        }
    }

    /// Reads from the catalogue whether this cell is replaced. A leader does so before it serves.
    pub async fn read_replaced(&self) -> Result<(), Failure> {
        if self.own() != CellId::HOME
            && self
                .later_epoch(self.own(), self.position()?.epoch)
                .await?
                .is_some()
        {
            self.is_replaced.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Like [`Self::check_in_cluster`] for the newest catalogue, and then waits for its next change.
    pub(crate) async fn watch_replaced(&self) -> Result<(), Failure> {
        let mut changes = self.voter.catalogue_position();
        if changes.borrow().is_some() {
            self.read_replaced().await?;
        }
        if let Err(failure) = self.check_in_cluster() {
            tracing::error!("{failure}");
            return std::future::pending().await;
        }
        changes.changed().await.map_err(|_| not_serving())
    }

    /// Records that this cell has a successor, which is in `epoch`.
    pub(crate) async fn record_replaced(&self, term: Term, epoch: Epoch) -> Result<(), Failure> {
        let row = [text(format!("{REPORTED}{}", self.own())), epoch.0.into()];
        self.write_catalogue(term, vec![statement(SET_SETTING, row)])
            .await
    }

    /// Returns the epoch of a recovery of `cell` after `epoch`, if this cell knows of one.
    pub(crate) async fn later_epoch(
        &self,
        cell: CellId,
        epoch: Epoch,
    ) -> Result<Option<Epoch>, Failure> {
        let [reported, fenced] = [REPORTED, FENCED].map(|kind| text(format!("{kind}{cell}")));
        let sql =
            "SELECT json(value) FROM settings WHERE key IN (?, ?) AND value > ? ORDER BY value";
        let later = statement(sql, [reported, fenced, epoch.0.into()]);
        Ok(read_json(&*self.voter, DatabaseId::CATALOGUE, later)
            .await?
            .pop())
    }
}

pub(crate) fn removed(cell: CellId) -> Failure {
    unavailable(format!(
        "cell {cell} was removed from the cluster: stop its nodes"
    ))
}

pub(crate) fn replaced(cell: CellId) -> Failure {
    unavailable(format!(
        "cell {cell} was recovered on other nodes: stop its old voters"
    ))
}
