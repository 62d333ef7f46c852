//! Lets a simulation control how long the Raft log's flushes take.

use std::fmt;

/// A simulated disk. It decides when the Raft log is synced, and when completion is reported.
pub trait SlowDisk: Send + Sync + 'static {
    /// Schedules a Raft log flush: calls `flush` later, and then the callback that it returns.
    ///
    /// Neither may run before this method returns or inside another flush, and after a crash they may never run. The next flush is
    /// requested only after both have run.
    fn flush(&self, flush: Flush);
}

/// Syncs all entries appended to the Raft log. Returns a callback that wakes the tasks waiting for them.
pub type Flush = Box<dyn FnOnce() -> Box<dyn FnOnce() + Send> + Send>;

impl fmt::Debug for dyn SlowDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SlowDisk")
    }
}
