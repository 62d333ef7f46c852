//! Databases that nobody writes to have a history as well: when every node is lost, it is all that is left of them.
//!
//! Those that were there before history was kept, and those that were taken over from a peer, get an image without
//! waiting for a transaction: one after the other, some minutes after the start, each once.

use std::sync::atomic::Ordering;

use tidemark_protocol::{DatabaseId, Position, Seq};

use super::base_image::{Found, look};
use super::{Archive, HistoryError};
use crate::Databases;

impl Archive {
    /// Begins the history of all databases whose newest state is in none, if there are any.
    pub(super) async fn begin_all(&self, databases: &dyn Databases) {
        if self.common.reach().is_whole {
            return;
        }
        let gaps = self.common.gaps.load(Ordering::Acquire);
        let mut is_whole = true;
        for (database, at) in standing(databases) {
            if self.common.paused.load(Ordering::Acquire) {
                return;
            }
            if let Err(error) = self.ensure_recorded(databases, database, at).await {
                tracing::warn!(%database, %error, "the history of a database cannot begin yet");
                is_whole = false;
            }
        }
        // What was missed meanwhile may be of one that was looked at before.
        if is_whole && self.common.gaps.load(Ordering::Acquire) == gaps {
            self.common.reach().is_whole = true;
            self.sync(None).await;
        }
    }

    /// Begins the history of a database, unless that leads to its newest state, which is at this position.
    pub async fn ensure_recorded(
        &self,
        databases: &dyn Databases,
        database: DatabaseId,
        at: Position,
    ) -> Result<(), HistoryError> {
        let is_joined = || self.common.joined().contains(&database);
        if is_joined() || self.is_kept(database, at).await? {
            return Ok(());
        }
        let Some(open) = databases.wake(database).await else {
            return Ok(());
        };
        match open.database().position() {
            Some(at) => self.begin(open, at, at, u64::MAX).await,
            // Damaged: another voter has it.
            None => Ok(()),
        }
    }

    /// Whether the history on disk leads to this state.
    async fn is_kept(&self, database: DatabaseId, at: Position) -> Result<bool, HistoryError> {
        let _alone = self.beginning.lock().await;
        let directory = self.directory(database);
        let found = self.on_thread(move || look(&directory, at, at)).await?;
        Ok(matches!(found?, Found::Joined(_)))
    }
}

/// Where each database stands that was ever written to, in an order that is the same each time.
pub(super) fn standing(databases: &dyn Databases) -> Vec<(DatabaseId, Position)> {
    let mut written = databases.positions();
    written.retain(|(_, at)| at.seq != Seq::ZERO);
    written.sort_unstable_by_key(|(database, _)| database.to_bytes());
    written
}
