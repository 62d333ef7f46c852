//! Settings of the log.

use tidemark_host::DiskPath;
use tidemark_host::budget::Pool;
use tidemark_protocol::NodeId;

/// The minimum segment size. Each segment is a file.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// How the log is opened.
#[derive(Clone, Debug)]
pub(crate) struct LogOptions {
    /// The log's directory, created if missing.
    pub(crate) directory: DiskPath,
    /// The node that owns the log.
    pub(crate) node: NodeId,
    /// The byte limit of the payload cache. Unsynced payloads are never evicted, so they may exceed it.
    pub(crate) cache: Pool,
    /// The entry limit of the payload cache. Unsynced payloads are never evicted, so they may exceed it.
    pub(crate) cache_entries: u64,
    /// Size on disk at which a segment is closed.
    pub(crate) segment_bytes: u64,
    /// Whether another file shows that the log had entries. A missing log is then an error.
    pub(crate) is_used: bool,
}

impl LogOptions {
    /// Returns the limit on a segment's size after delta decoding, which bounds the work to read an entry. It is up to 8 times the
    /// size on disk, and less for small segments, which are meant to be compacted often.
    pub(super) fn segment_decoded_bytes(&self) -> u64 {
        let factor = (self.segment_bytes / SEGMENT_BYTES_MIN).clamp(1, 8);
        self.segment_bytes.saturating_mul(factor)
    }
}
