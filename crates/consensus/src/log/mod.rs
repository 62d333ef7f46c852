//! The Raft log on disk, as a series of segment files. Only [`store`] implements openraft's traits and runs the flush thread.
//!
//! A write has two stages, so that an append never waits for the disk:
//!
//! 1. [`Contents`] validates each [`Record`], assigns its offset and keeps it in memory. It is readable from then on.
//! 2. [`Contents::take`] returns the new records, and [`Files::write`] makes them durable.
//!
//! ```text
//! synced <= taken <= end          (offsets: bytes of all segments since the first)
//! ```
//!
//! On disk, transactions are stored as [deltas](crate::delta) against earlier records of the same segment, even truncated or purged
//! ones. So each segment decodes to full pages on its own, without other segments or a database file that a crash may have torn.
//!
//! [`open_log`] recovers the log at startup. See `docs/internals/formats/log.md` and `docs/internals/decisions/0004-log-flush.md`.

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
