//! Lets a simulation control how long the Raft log's flushes take.

use std::fmt;

/// A simulated disk. It decides when the log is synced, and when completion is reported.
pub trait SlowDisk: Send + Sync + 'static {
    /// Schedules a flush of the log: first `flush`, then the function that it returns.
    ///
    /// Neither may run before this call returns, or inside another flush. After a crash they may never run. The log asks
    /// for no other flush until both have run.
    fn flush(&self, flush: Flush);
}

/// Makes all that was appended to the log durable. Returns a callback that wakes the waiters.
pub type Flush = Box<dyn FnOnce() -> Box<dyn FnOnce() + Send> + Send>;

impl fmt::Debug for dyn SlowDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SlowDisk")
    }
}
