//! Tracks the *coverage*: the period in which every committed transaction was archived. Within that period, a database without
//! archived transactions is known to have been idle.
//!
//! The coverage is saved to the file `reach` before each purge of the Raft log. If the Raft log was purged beyond the saved index,
//! archiving was off at the time, and the coverage starts over.
//!
//! The file is little-endian: magic, start time, last covered Raft index plus one, whether all databases are covered, CRC-32.

use std::io;

use bytes::{Buf, BufMut};
use tidemark_host::{DiskPath, if_exists};

pub(super) const FILE: &str = "reach";
const MAGIC: &[u8; 8] = b"TMRCH\0\0\x01";

/// The part of the Raft log that was archived without a gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Coverage {
    /// The time at which the coverage begins, in milliseconds since 1970.
    pub(super) since_ms: u64,
    /// The index of the last covered log entry.
    pub(super) index: Option<u64>,
    /// The history has the newest state of every database. A database without a history is empty.
    pub(super) is_whole: bool,
}

/// Whether the archive in this folder covers every database, so that a database without a history is empty. Returns false if the file
/// `reach` is missing or corrupt.
pub fn history_is_whole(directory: &DiskPath) -> io::Result<bool> {
    let found = if_exists(directory.join(FILE).read())?.and_then(|bytes| Coverage::decode(&bytes));
    Ok(found.is_some_and(|coverage| coverage.is_whole))
}

impl Coverage {
    /// Loads the stored coverage if it reaches `index`, the last purged Raft log entry. Otherwise starts a new one at `now_ms`.
    pub(super) fn open(directory: &DiskPath, index: Option<u64>, now_ms: u64) -> io::Result<Self> {
        let found = if_exists(directory.join(FILE).read())?.and_then(|bytes| Self::decode(&bytes));
        if let Some(found) = found.filter(|found| found.index >= index) {
            return Ok(found);
        }
        let new = Self {
            since_ms: now_ms,
            index,
            // If the Raft log was never purged, replaying it archives every database.
            is_whole: index.is_none(),
        };
        if let Err(error) = new.save(directory) {
            // Without the file, the coverage begins again at the next start.
            tracing::warn!(%error, "cannot note since when history is kept");
        }
        Ok(new)
    }

    /// Replaces the file durably.
    pub(super) fn save(&self, directory: &DiskPath) -> io::Result<()> {
        directory.join(FILE).replace(&self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut to = Vec::with_capacity(29);
        to.put_slice(MAGIC);
        to.put_u64_le(self.since_ms);
        to.put_u64_le(self.index.map_or(0, |index| index + 1));
        to.put_u8(self.is_whole.into());
        let crc = crc32fast::hash(&to);
        to.put_u32_le(crc);
        to
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut from, mut crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if crc.get_u32_le() != crc32fast::hash(from) {
            return None;
        }
        from = from.strip_prefix(MAGIC)?;
        let since_ms = from.try_get_u64_le().ok()?;
        let index = from.try_get_u64_le().ok()?.checked_sub(1);
        let is_whole = from.try_get_u8().ok()? != 0;
        from.is_empty().then_some(Self {
            since_ms,
            index,
            is_whole,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;

    /// A history that was disabled while the Raft log was purged must not count as complete.
    #[test]
    fn coverage_is_kept_unless_the_log_was_cut_behind_it() {
        let directory = TempDir::new().unwrap();
        let open = |index, now| Coverage::open(directory.path(), Some(index), now).unwrap();
        assert_eq!(open(5, 100).since_ms, 100);
        assert_eq!(open(5, 200).since_ms, 100);
        assert_eq!(open(6, 300).since_ms, 300, "entry 6 went by");
        std::fs::write(directory.path().join(FILE), b"damaged").unwrap();
        assert_eq!(open(6, 400).since_ms, 400);
    }
}
