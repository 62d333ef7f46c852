//! Starts the history of idle databases, so that they too can be recovered if every node is lost.
//!
//! A history normally starts at a database's next write. An idle database that predates the archive, or was installed from a peer,
//! would never get one. So some minutes after startup, the archive writes a base image of each such database in turn. A voter with a
//! backup does so at once, because the backup is not complete before.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_archive::History;
use tidemark_host::Backoff;
use tidemark_protocol::{LocalId, Position, Seq};
use tokio::time::sleep;

use super::base_image::{Continuity, continuity};
use super::{Archive, HistoryError};
use crate::Databases;

/// How often a voter with a backup looks for a gap. While it fails to close one, the pause grows to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(600);

impl Archive {
    /// Calls [`Self::record_idle_databases`] soon after each gap, once the other members were asked for what they have. It never ends.
    pub(crate) async fn record_idle_databases_promptly(&self, databases: &dyn Databases) {
        let is_whole = || self.shared.coverage.lock().is_whole;
        loop {
            sleep(PAUSE_MIN).await;
            let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
            while !is_whole() && !self.is_paused() && !self.is_fetching() {
                databases.caught_up().await;
                self.record_idle_databases(databases).await;
                sleep(backoff.pause()).await;
            }
        }
    }

    /// Begins the history of each database whose newest state is not recorded.
    pub(super) async fn record_idle_databases(&self, databases: &dyn Databases) {
        if self.shared.coverage.lock().is_whole {
            return;
        }
        let gaps = self.shared.gaps.load(Ordering::Acquire);
        let mut is_whole = !databases.has_damaged_copy();
        for (database, at) in written_databases(databases) {
            if self.is_paused() {
                return;
            }
            if let Err(error) = self.ensure_recorded(databases, database, at).await {
                tracing::warn!(%database, %error, "the history of a database cannot begin yet");
                is_whole = false;
            }
            // After a crash, the coverage must not count an image that was never finished.
            self.wait_for_image(database).await;
        }
        // A gap that opened meanwhile may affect a database that the loop had already handled.
        if is_whole && self.shared.gaps.load(Ordering::Acquire) == gaps {
            self.shared.coverage.lock().is_whole = true;
            self.sync(None).await;
        }
    }

    /// Begins the history of a database, unless it already leads to the newest state, `at`.
    pub fn ensure_recorded<'a>(
        &'a self,
        databases: &'a dyn Databases,
        database: LocalId,
        at: Position,
    ) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(async move {
            let is_recording = || self.shared.is_recording(database);
            if is_recording() || self.is_recorded(database, at).await? {
                return Ok(());
            }
            let Some(open) = databases.wake(database).await else {
                return Ok(());
            };
            match open.database().position() {
                Some(at) => self.begin(open, at, at, u64::MAX).await,
                // The local copy of the database is damaged. Another voter has the state.
                None => Ok(()),
            }
        })
    }

    /// Makes the history of a database durable up to its `last` state. Call it before deleting the database's files, which aborts an
    /// unfinished image. Returns `false` if the history still lacks that state, as it may while recording is paused.
    pub fn persist_last<'a>(
        &'a self,
        databases: &'a dyn Databases,
        database: LocalId,
        last: Position,
    ) -> BoxFuture<'a, Result<bool, HistoryError>> {
        Box::pin(async move {
            if last.seq == Seq::ZERO {
                return Ok(true);
            }
            if self.is_paused() {
                self.resume().await;
            }
            if !self.is_paused() {
                self.ensure_recorded(databases, database, last).await?;
            }
            self.wait_for_image(database).await;
            self.sync_database(database).await;
            if !self.is_paused() && self.shared.is_recording(database) {
                return Ok(true);
            }
            // Bypass `read` and its lock, so as not to wait while retention prunes another database.
            let directory = self.directory(database);
            let end =
                self.on_thread(move || History::open(&directory).map(|it| it.stretches().pop()));
            Ok((end.await??).is_some_and(|it| it.restorable.is_some() && it.last.reached(&last)))
        })
    }

    /// Whether the history on disk leads to this state.
    async fn is_recorded(&self, database: LocalId, at: Position) -> Result<bool, HistoryError> {
        let _exclusive = self.beginning.lock().await;
        let directory = self.directory(database);
        let found = self
            .on_thread(move || continuity(&directory, at, at))
            .await?;
        Ok(matches!(found?, Continuity::Continues(_)))
    }
}

/// Returns the position of each database that was ever written to, in the order of their ids.
pub(super) fn written_databases(databases: &dyn Databases) -> Vec<(LocalId, Position)> {
    let mut written = databases.positions();
    written.retain(|(_, at)| at.seq != Seq::ZERO);
    written.sort_unstable_by_key(|(database, _)| *database);
    written
}
