//! Detects a replica that holds a database state which this cell does not have.
//!
//! Replicas receive only committed transactions, so this happens only if the cell was restarted from an old copy of its disks.
//! Comparing sequence numbers is not enough, because new writes may have taken the cell past the replica's number.

use std::time::Duration;

use tidemark_protocol::{LocalId, Position, Seq};
use tokio::time::timeout;

use super::Shipper;
use crate::stream::Lineage;

/// The timeout for opening a database or reading its history.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

impl Shipper {
    /// Looks for the state among the recent transactions, and then in the history.
    pub(super) async fn lineage(&self, database: LocalId, state: Position) -> Lineage {
        // `ancestry`, not this function, checks states of an earlier epoch (from before a restore).
        let newest = self.feed.newest(database);
        if state.seq == Seq::ZERO || newest.is_none_or(|newest| state.epoch < newest.epoch) {
            return Lineage::Unknown;
        }
        let found = match self.feed.lineage(database, state) {
            Lineage::Contains => return Lineage::Contains,
            Lineage::Lacks => {
                timeout(LOOKUP_TIMEOUT, self.recheck_after_open(database, state)).await
            }
            Lineage::Unknown => {
                let lookup = self.source.went_through(database, state, None);
                timeout(LOOKUP_TIMEOUT, lookup).await.map(Lineage::from)
            }
        };
        found.unwrap_or(Lineage::Unknown)
    }

    /// Repeats the feed lookup with the database open. A damaged copy may be behind its own cell, so it yields `Unknown`.
    async fn recheck_after_open(&self, database: LocalId, state: Position) -> Lineage {
        match self.source.open(database).await {
            Some(open) if !open.is_damaged() => self.feed.lineage(database, state),
            Some(_) | None => Lineage::Unknown,
        }
    }
}
