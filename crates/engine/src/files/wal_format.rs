//! The sizes in SQLite's WAL file. `tools/inspect/wal.rs` has its fields.

use tidemark_protocol::PAGE_SIZE;

/// Before the first frame.
pub(crate) const HEADER_BYTES: usize = 32;
/// Before each page.
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
/// A page with its header.
pub(crate) const FRAME_BYTES: usize = FRAME_HEADER_BYTES + PAGE_SIZE;

/// Bytes of a WAL with so many frames.
pub(crate) fn wal_bytes(frames: usize) -> usize {
    HEADER_BYTES + frames * FRAME_BYTES
}
