//! The log on disk. [`store`] implements openraft's traits and runs the log's thread. The other files depend on neither.
//!
//! The log has two halves, so that an append never waits for the disk:
//!
//! 1. [`Contents`] checks each [`Record`], gives it an offset and keeps it in memory. From then on it can be read.
//! 2. [`Contents::take`] returns what was written since the last call, and [`Files::write`] makes that durable.
//!
//! ```text
//! synced <= taken <= end          (offsets: bytes of all segments since the first)
//! ```
//!
//! The files have transactions as [deltas](crate::delta), and memory has them whole. A delta depends only on records before it in its
//! segment. So cutting a torn end or removing a segment harms no other record, and the replay after a crash has whole pages for a
//! torn database. Truncated and purged entries stay in their segment, as bases for later deltas.
//!
//! [`open_log`] builds both halves from what a stop or a crash left. The bytes are in `docs/internals/formats/log.md`,
//! and `docs/internals/decisions/0004-log-flush.md` says why the log is our own.

mod contents;
mod cursor;
mod disposal;
mod files;
pub(crate) mod flush_stats;
mod open;
mod options;
pub(crate) mod purge_mark;
mod record;
pub(super) mod segment;
pub(crate) mod store;
pub(super) mod synced;
mod tail;
#[cfg(test)]
mod tests;

pub(super) use self::contents::{Changes, Contents};
pub(super) use self::cursor::Cursor;
pub(super) use self::files::Files;
pub(super) use self::open::open_log;
pub(super) use self::options::{LogOptions, SEGMENT_BYTES_MIN};
pub(super) use self::record::{ENTRY_FRAME_BYTES, LogState, Record, Salt};
