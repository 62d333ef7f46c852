//! Whether a database of this cell went through a state that a replica holds.
//!
//! A replica gets only what was committed, and a leader has all of that. So a leader lacks a replica's state only if the cell was
//! started from an old copy of its disks. Positions alone do not always show it: the cell may have written more since than it had
//! lost.

use std::time::Duration;

use tidemark_protocol::{LocalId, Position, Seq};
use tokio::time::timeout;

use super::Shipper;
use crate::stream::Lineage;

/// The timeout for opening a database or reading its history.
const LOOKUP_WAIT: Duration = Duration::from_secs(30);

impl Shipper {
    /// Looks for the state among the recent transactions, and then in the history.
    pub(super) async fn lineage(&self, database: LocalId, state: Position) -> Lineage {
        // A state from before a restore is compared with the end that the catalogue records: see `ancestry`.
        let newest = self.feed.newest(database);
        if state.seq == Seq::ZERO || newest.is_none_or(|newest| state.epoch < newest.epoch) {
            return Lineage::Unknown;
        }
        let found = match self.feed.lineage(database, state) {
            Lineage::Contains => return Lineage::Contains,
            Lineage::Lacks => timeout(LOOKUP_WAIT, self.in_open_files(database, state)).await,
            Lineage::Unknown => {
                let lookup = self.source.went_through(database, state, None);
                timeout(LOOKUP_WAIT, lookup).await.map(Lineage::from)
            }
        };
        found.unwrap_or(Lineage::Unknown)
    }

    /// Repeats the feed lookup with the database open. A damaged copy may be behind its own cell, so it yields `Unknown`.
    async fn in_open_files(&self, database: LocalId, state: Position) -> Lineage {
        match self.source.open(database).await {
            Some(open) if !open.is_damaged() => self.feed.lineage(database, state),
            Some(_) | None => Lineage::Unknown,
        }
    }
}
