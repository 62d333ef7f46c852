//! Since when no committed transaction was missed: what tells a database that nobody wrote to from one whose past was
//! not kept.
//!
//! File `reach`, little-endian: magic, that moment, the index of the entry up to which everything is in the history,
//! plus one, whether every database is in it, then the CRC-32 of all that. Replaced whole, before the log is cut. A manifest that stands
//! behind a later entry says that the log was cut while nothing was kept.

use std::io;
use std::path::Path;

use bytes::{Buf, BufMut};

pub(super) const FILE: &str = "reach";
const MAGIC: &[u8; 8] = b"TMRCH\0\0\x01";

/// What was seen without a gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reach {
    /// Since when, in milliseconds since 1970.
    pub(super) since_ms: u64,
    /// Up to which entry.
    pub(super) index: Option<u64>,
    /// The newest state of every database is in the history: one that has none is empty.
    pub(super) is_whole: bool,
}

/// Whether the history in this folder has every database: one that it does not know is empty. No, if nothing says so.
pub fn history_is_whole(directory: &Path) -> io::Result<bool> {
    let bytes = match std::fs::read(directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        read => read?,
    };
    Ok(Reach::decode(&bytes).is_some_and(|reach| reach.is_whole))
}

impl Reach {
    /// Reads the file, if it tells of everything before the log that is left, which begins behind `index`. Else the history
    /// begins now.
    pub(super) fn open(directory: &Path, index: Option<u64>, now_ms: u64) -> io::Result<Self> {
        let found = match std::fs::read(directory.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            found => found.ok().and_then(|bytes| Self::decode(&bytes)),
        };
        if let Some(found) = found.filter(|found| found.index >= index) {
            return Ok(found);
        }
        let new = Self {
            since_ms: now_ms,
            index,
            // The log has everything from the beginning.
            is_whole: index.is_none(),
        };
        if let Err(error) = new.save(directory) {
            // Without the file the history begins again at the next start.
            tracing::warn!(%error, "cannot note since when history is kept");
        }
        Ok(new)
    }

    /// Makes it durable.
    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        tidemark_host::replace_file(&directory.join(FILE), &self.encode())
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
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// What is at stake: a history that was off while the log was cut must not pass for one that has everything.
    #[test]
    fn reach_is_kept_unless_the_log_was_cut_behind_it() {
        let directory = tempfile::tempdir().unwrap();
        let open = |index, now| Reach::open(directory.path(), Some(index), now).unwrap();
        assert_eq!(open(5, 100).since_ms, 100);
        assert_eq!(open(5, 200).since_ms, 100);
        assert_eq!(open(6, 300).since_ms, 300, "entry 6 went by");
        std::fs::write(directory.path().join(FILE), b"damaged").unwrap();
        assert_eq!(open(6, 400).since_ms, 400);
    }
}
