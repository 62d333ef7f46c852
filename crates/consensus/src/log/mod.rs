//! The log as records in files. It knows no threads and no openraft traits: [`super::log_store`] adds those.
//!
//! It has two halves, so that nobody who writes waits for the disk:
//!
//! 1. [`Contents`] checks each [`Record`], gives it its offset, and keeps it in memory. From then on it can be read.
//! 2. [`Contents::take`] returns what was written since the last time, and [`Files::write`] makes that durable.
//!
//! ```text
//! synced <= taken <= end          (offsets: bytes of all segments since the first)
//! ```
//!
//! [`open`] makes both halves from what a stop or a crash left. The bytes are in `docs/internals/formats/log.md`, and
//! `docs/internals/decisions/0004-log-flush.md` says why the log is our own.

mod contents;
mod disposal;
mod files;
mod opening;
mod options;
mod record;
pub(super) mod segment;
pub(super) mod synced;
mod tail;
#[cfg(test)]
mod tests;

pub(super) use self::contents::{Changes, Contents};
pub(super) use self::files::Files;
pub(super) use self::opening::open;
pub(super) use self::options::{LogOptions, SEGMENT_BYTES_MIN};
pub(super) use self::record::{LogState, Record, Salt};
