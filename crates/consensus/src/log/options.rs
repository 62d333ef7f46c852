//! Settings of the log.

use tidemark_host::DiskPath;
use tidemark_host::budget::Pool;
use tidemark_protocol::NodeId;

/// Smallest segment: each is a file.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// How the log is opened.
#[derive(Clone, Debug)]
pub(crate) struct LogOptions {
    /// Its directory, created if missing.
    pub(crate) directory: DiskPath,
    /// The node that owns the log.
    pub(crate) node: NodeId,
    /// Payloads kept in memory, in bytes, besides those that are not durable yet.
    pub(crate) cache: Pool,
    /// Payloads kept in memory, in number, besides those that are not durable yet.
    pub(crate) cache_entries: u64,
    /// Size on disk at which a segment is closed.
    pub(crate) segment_bytes: u64,
    /// Whether another file shows that the log had entries. A missing log is then an error.
    pub(crate) is_used: bool,
}

impl LogOptions {
    /// The size of its entries, counted whole, at which a segment is closed too. It bounds what a reader passes to reach
    /// an entry. Small segments get less room, because they are chosen for a log that is to be cut often.
    pub(super) fn segment_whole_bytes(&self) -> u64 {
        let factor = (self.segment_bytes / SEGMENT_BYTES_MIN).clamp(1, 8);
        self.segment_bytes.saturating_mul(factor)
    }
}
