//! Whether a database of this cell went through a state that a replica holds.
//!
//! A replica gets only what was committed, and a leader has all of that. So a leader lacks such a state only if the cell was
//! started from an old copy of its disks. Positions alone do not always show it: the cell may have written more since than it
//! had lost.

use std::time::Duration;

use tidemark_archive::{ArchiveError, History};
use tidemark_protocol::stream::Lineage;
use tidemark_protocol::{DatabaseId, Position, Seq};
use tokio::time::timeout;

use super::session::ShipContext;

/// Time for opening a database or reading its history.
const LOOK_WAIT: Duration = Duration::from_secs(30);

impl ShipContext {
    /// Looks for the state among the recent transactions, and then in the history.
    pub(crate) async fn lineage(&self, database: DatabaseId, state: Position) -> Lineage {
        // A state from before a restore is compared with the end that the catalogue records: see `descent`.
        let newest = self.recent.newest(database);
        if state.seq == Seq::ZERO || newest.is_none_or(|newest| state.epoch < newest.epoch) {
            return Lineage::Unknown;
        }
        let found = match self.recent.lineage(database, state) {
            Lineage::Contains => return Lineage::Contains,
            Lineage::Lacks => timeout(LOOK_WAIT, self.in_open_files(database, state)).await,
            Lineage::Unknown => timeout(LOOK_WAIT, self.in_history(database, state)).await,
        };
        found.unwrap_or(Lineage::Unknown)
    }

    /// Looks again with the database open. A damaged copy may be behind its own cell, and proves nothing.
    async fn in_open_files(&self, database: DatabaseId, state: Position) -> Lineage {
        match self.databases.wake(database).await {
            Some(line) if !line.is_damaged() => self.recent.lineage(database, state),
            Some(_) | None => Lineage::Unknown,
        }
    }

    async fn in_history(&self, database: DatabaseId, state: Position) -> Lineage {
        let Some(archive) = &self.archive else {
            return Lineage::Unknown;
        };
        let look = move |history: &History| {
            let covers = history.stretches().iter().any(|stretch| {
                let first = stretch.restorable;
                first.is_some_and(|first| state.reached(&first)) && stretch.last.reached(&state)
            });
            Ok(match history.page_count(state) {
                Ok(_) => Lineage::Contains,
                Err(ArchiveError::Unknown { .. }) if covers => Lineage::Lacks,
                Err(_) => Lineage::Unknown,
            })
        };
        let found = archive.read(database, look).await;
        found.unwrap_or(Lineage::Unknown)
    }
}
