//! Ends replication of entries that are about to be purged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::types::LogId;

/// The last entry that this node is about to purge.
///
/// openraft does not purge entries that it is sending to a follower, and it is always sending to a slow one. Appends
/// that need entries up to this mark fail, so the log can be purged and the follower gets a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct PurgeMark(Arc<AtomicU64>);

impl PurgeMark {
    pub(crate) fn begin(&self, upto: u64) {
        self.0.fetch_max(upto, Ordering::AcqRel);
    }

    /// Whether the appends that follow `before` need entries that will be purged.
    pub(crate) fn needs_purged_entries(&self, before: Option<LogId>) -> bool {
        before.map_or(0, |before| before.index) < self.0.load(Ordering::Acquire)
    }
}
