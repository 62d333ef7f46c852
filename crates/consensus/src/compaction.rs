//! Log compaction: the state machine persists what it has applied, and then the log is purged.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::RaftMetrics;
use tidemark_host::poll_until;
use tokio::time::timeout;

use crate::consensus::{Inner, stopped};
use crate::types::{Cell, LogId};
use crate::{Consensus, LogIndex, WaitError};

/// Pause before a persist is requested again. openraft ignores the request while an earlier persist runs.
const PERSIST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a leader waits for lagging voters before it erases the log. Afterwards they need a Raft snapshot.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the flush that follows a purge.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Which durable entries a purge leaves in the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keep {
    ForFollowers,
    /// Only the entries after this index.
    After(u64),
}

impl Consensus {
    /// Persists the state machine, then purges the Raft log in whole segments. Returns the index of the last persisted entry.
    ///
    /// A single voter keeps no persisted entries. With several voters, each keeps
    /// [`log_entries_kept`](crate::ConsensusConfig::log_entries_kept), and the leader also keeps the entries that a follower lacks.
    /// These are limited to [`log_bytes_kept`](crate::ConsensusConfig::log_bytes_kept) and a quarter of the free space, so that a
    /// dead voter cannot fill the others' disks.
    pub async fn snapshot(&self, within: Duration) -> Result<Option<LogIndex>, WaitError> {
        self.compact(Keep::ForFollowers, within).await
    }

    /// Like [`Consensus::snapshot`], but keeps no entries for other voters. So this node never again sends an entry that it has
    /// already applied.
    pub async fn purge_applied(&self, within: Duration) -> Result<(), WaitError> {
        self.compact(Keep::After(u64::MAX), within).await.map(drop)
    }

    /// Erases all current entries from the log's files, including the segments that are kept for reuse.
    pub async fn erase_log(&self, within: Duration) -> Result<(), WaitError> {
        let inner = &*self.inner;
        let late = |waited| WaitError::Deadline {
            action: "removing old entries from the log",
            waited,
        };
        let (offset, last) = inner.log.begin_erasure().map_err(|_| WaitError::Stopped)?;
        if let Some(last) = last {
            let has_last = |id: &Option<LogId>| id.is_some_and(|id| id.index >= last);
            let is_sent = |metrics: &RaftMetrics<Cell>| {
                metrics
                    .replication
                    .iter()
                    .flat_map(BTreeMap::values)
                    .all(has_last)
            };
            // Ignore a timeout: an unreachable voter must not block the erasure.
            let _ = timeout(FOLLOWERS_TIMEOUT, inner.wait_for(is_sent)).await;
            let applied = timeout(
                within,
                inner.wait_for(|metrics| has_last(&metrics.last_applied)),
            );
            applied.await.map_err(|_| late(within))??;
            self.compact(Keep::After(last), within).await?;
        }
        match poll_until(FLUSH_TIMEOUT, || inner.log.is_erased_before(offset)).await {
            true => Ok(()),
            false => Err(late(FLUSH_TIMEOUT)),
        }
    }

    async fn compact(&self, keep: Keep, within: Duration) -> Result<Option<LogIndex>, WaitError> {
        let inner = &*self.inner;
        let take = async {
            let _one_at_a_time = inner.snapshot.lock().await;
            // Also purge before persisting. Otherwise the log would never shrink if every persist outlasted the timeout.
            inner.begin_purge(keep).await?;
            inner.persist().await?;
            inner.purge(keep).await?;
            Ok(inner
                .metrics()
                .snapshot
                .map(|log_id| LogIndex(log_id.index)))
        };
        let late = WaitError::Deadline {
            action: "making applied entries durable",
            waited: within,
        };
        timeout(within, take).await.unwrap_or(Err(late))
    }
}

impl Inner {
    /// Has openraft build a snapshot: the state machine persists, and the file `applied` records it.
    async fn persist(&self) -> Result<(), WaitError> {
        let index = |log_id: Option<LogId>| log_id.map(|log_id| LogIndex(log_id.index));
        let committed = self.inspect_state(|state| state.local_committed().copied());
        if index(committed.await?) <= index(self.metrics().snapshot) {
            return Ok(());
        }
        let mut persists = self.persists.subscribe();
        let begun = persists.borrow().begun;
        let result = loop {
            // openraft ignores the trigger while an earlier persist runs, so it is repeated.
            if persists.borrow().begun == begun {
                self.raft.trigger().snapshot().await.map_err(stopped)?;
            }
            tokio::select! {
                ended = persists.wait_for(|persists| persists.ended > begun) => {
                    break ended.map_err(|_closed| WaitError::Stopped)?.result.clone();
                }
                () = tokio::time::sleep(PERSIST_RETRY_DELAY) => {}
            }
        };
        let durable = result.map_err(|reason| WaitError::Persist {
            reason: reason.to_string(),
        })?;
        self.wait_for(|metrics| index(metrics.snapshot) >= durable)
            .await
    }

    async fn purge(&self, keep: Keep) -> Result<(), WaitError> {
        let upto = self.begin_purge(keep).await?;
        self.wait_for(|m| m.purged.map(|log_id| log_id.index) >= upto)
            .await
    }

    /// Starts a purge, and returns the index of the last entry that it will remove.
    async fn begin_purge(&self, keep: Keep) -> Result<Option<u64>, WaitError> {
        let Some(upto) = self.last_purgeable(keep, &self.metrics()) else {
            return Ok(None);
        };
        self.purge_mark.begin(upto);
        self.raft.trigger().purge_log(upto).await.map_err(stopped)?;
        Ok(Some(upto))
    }

    /// Returns the last entry that this node need not keep, for itself or for others.
    fn last_purgeable(&self, keep: Keep, metrics: &RaftMetrics<Cell>) -> Option<u64> {
        let durable = metrics.snapshot?.index;
        if let Keep::After(index) = keep {
            return Some(durable.min(index));
        }
        if metrics.membership_config.nodes().count() <= 1 {
            return Some(durable);
        }
        let kept = durable.checked_sub(self.log_entries_kept);
        let replication = metrics.replication.iter().flat_map(BTreeMap::values);
        let had_by_all = replication
            .map(|matched| matched.map(|log_id| log_id.index))
            .fold(kept, std::cmp::min);
        let bytes_kept = self.log_bytes_kept.min(self.space.measure().free / 4);
        let too_long = self.log.index_before(bytes_kept);
        had_by_all.max(too_long.map(|index| index.min(durable)))
    }
}
