//! The sizes in SQLite's WAL file. `tools/inspect/wal.rs` has its fields.

use tidemark_protocol::PAGE_SIZE;

/// The size of the WAL header.
pub(crate) const HEADER_BYTES: usize = 32;
/// The size of a frame's header.
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
/// A page with its header.
pub(crate) const FRAME_BYTES: usize = FRAME_HEADER_BYTES + PAGE_SIZE;

/// Returns the size in bytes of a WAL with `frames` frames.
pub(crate) fn wal_bytes(frames: usize) -> usize {
    HEADER_BYTES + frames * FRAME_BYTES
}
