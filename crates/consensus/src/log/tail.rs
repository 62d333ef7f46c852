//! Repairs the end of the Raft log at startup, in two steps.
//!
//! # Truncating a torn write
//!
//! After a power failure, any sector written since the last fsync may hold zeros or old data. After any crash, the last segment may
//! also end in preallocated space ([`super::files`]).
//!
//! [`super::synced`] stores an offset up to which the log is known to be synced. If the first invalid record is at or after it, the
//! log is truncated there. If the valid records end earlier, acknowledged data is lost, and the log fails to open. If the offset is
//! unknown, only unused space and an incomplete last record are removed.
//!
//! # Syncing the rest
//!
//! Raft treats the whole log as durable once it is open, but the previous process's last writes may be only in the page cache. A
//! plain fsync is not enough: if an earlier one failed, the kernel has marked those pages clean. So the last segment is rewritten
//! with its own bytes from the synced offset on (or entirely, if that is unknown), and then synced. The rewrite is in place, so it is
//! crash-safe and needs no free space.
//!
//! Earlier segments were synced before the next one was written. A last segment without a valid record is removed, and the previous
//! one is repaired instead, because release 0.1.0 could create a segment before it had synced the previous one.

use std::io;

use tidemark_host::{DiskPath, Mode};

use super::segment;
use crate::codec::damaged;

/// Bytes written at a time.
const STEP_BYTES: usize = 1 << 20;

/// Facts about the log that come from other files, used to distinguish a torn end from data loss.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogEvidence {
    /// The log was synced at least up to this offset, if that is known.
    pub(super) synced: Option<u64>,
    /// Whether another file shows that the log had entries.
    pub(super) is_used: bool,
}

/// Cuts off the torn end of the segments in `directory`, and makes the rest durable. Returns the bytes of the last segment, or none
/// for a new log. Blocks.
pub(super) fn repair(directory: &DiskPath, known: LogEvidence) -> io::Result<Vec<u8>> {
    let mut last = Vec::new();
    let mut empty = Vec::new();
    for (begins, segment) in segment::list(directory)?.into_iter().rev() {
        last = cut_torn(&segment, begins, known.synced)?;
        if !last.is_empty() {
            let synced = known.synced.unwrap_or(0).saturating_sub(begins);
            rewrite(&segment, &last, synced)?;
            break;
        }
        empty.push(segment);
    }
    if last.is_empty() && (known.is_used || known.synced.is_some()) {
        return Err(damaged("there is nothing in it, and there was"));
    }
    empty.iter().try_for_each(DiskPath::remove_file)?;
    directory.sync()?;
    Ok(last)
}

/// Truncates a segment after its last valid record, and returns the remaining bytes. Fails if synced data would be lost.
fn cut_torn(segment: &DiskPath, begins: u64, synced: Option<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = segment.read()?;
    let stopped = segment::records(&bytes).find_map(|(at, record)| Some((at, record.err()?)));
    let (sound, stopped) = stopped.map_or((bytes.len(), None), |(at, error)| (at, Some(error)));
    let (path, rest) = (segment.display(), &bytes[sound..]);
    let is_short = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
    let lost = match synced {
        Some(synced) if begins + (sound as u64) < synced => Some(format!(
            "the log was synced up to byte {synced} of all segments"
        )),
        None if !stopped.as_ref().is_some_and(is_short)
            && !segment::is_unused(rest, segment::salt(&bytes)) =>
        {
            Some("nothing tells how far the log was synced".to_owned())
        }
        Some(_) | None => None,
    };
    if let Some(lost) = lost {
        let found = stopped.map_or_else(|| "it ends".to_owned(), |error| error.to_string());
        return Err(damaged(format!(
            "byte {sound} of {path}: {found}, where {lost}"
        )));
    }
    if rest.is_empty() {
        return Ok(bytes);
    }
    tracing::info!(segment = %path, bytes = bytes.len(), sound, "the log was not closed: what follows its last record is cut off");
    let file = segment.open_with(Mode::WRITE)?;
    file.set_len(sound as u64)?;
    file.sync_all()?;
    bytes.truncate(sound);
    Ok(bytes)
}

/// Writes the file over with its own `bytes` from `offset` on, and syncs it.
fn rewrite(segment: &DiskPath, bytes: &[u8], mut offset: u64) -> io::Result<()> {
    let file = segment.open_with(Mode::WRITE)?;
    for step in bytes[usize::try_from(offset).map_err(damaged)?..].chunks(STEP_BYTES) {
        file.write_all_at(step, offset)?;
        offset += step.len() as u64;
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.

    use openraft::EntryPayload;
    use tidemark_host::TempDir;

    use super::*;
    use crate::Command;
    use crate::codec::{StoredLogId, StoredPayload};
    use crate::log::{Record, Salt};
    use crate::testing::transaction;

    fn name(offset: u64) -> String {
        segment::path(&DiskPath::system(""), offset)
            .display()
            .to_string()
    }

    #[test]
    fn segments_keep_their_bytes_and_other_files_are_left_alone() {
        let directory = TempDir::new().expect("temporary directory");
        let bytes = entries(300);
        assert!(bytes.len() > STEP_BYTES);
        let files = [
            (name(0), bytes.clone()),
            (name(77), bytes),
            ("LOCK".to_owned(), b"lock".to_vec()),
        ];
        for (name, content) in &files {
            std::fs::write(directory.path().join(name), content).expect("written");
        }
        repair(directory.path(), LogEvidence::default()).expect("settled");
        for (name, content) in files {
            let found = std::fs::read(directory.path().join(&name)).expect("still there");
            assert!(found == content, "{name} changed");
        }
    }

    /// The unit that a disk writes atomically.
    const SECTOR_BYTES: usize = 512;

    fn id(index: u64) -> StoredLogId {
        StoredLogId { term: 1, index }
    }

    /// Returns the encoded records of `count` entries, each with one page.
    fn entries(count: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for index in 0..count {
            let command = Command::Transaction(transaction(index, 1));
            let payload = StoredPayload(EntryPayload::Normal(command.into()));
            let record = Record::Entry(id(index), payload);
            record.encode(Salt::default(), &mut bytes).expect("encodes");
        }
        bytes
    }

    /// Runs `repair` on segments with these bytes. Returns their bytes afterwards (none if removed), or the error.
    fn settled(
        segments: &[(u64, &[u8])],
        synced: Option<u64>,
        is_used: bool,
    ) -> Result<Vec<Vec<u8>>, String> {
        let directory = TempDir::new().expect("temporary directory");
        let path = |begins: u64| directory.path().join(name(begins));
        for (begins, bytes) in segments {
            std::fs::write(path(*begins), bytes).expect("written");
        }
        let known = LogEvidence { synced, is_used };
        let result = repair(directory.path(), known).map_err(|error| error.to_string());
        let left = segments.iter().map(|(begins, bytes)| {
            let left = std::fs::read(path(*begins)).unwrap_or_default();
            assert!(result.is_ok() || left == *bytes, "refused and changed");
            left
        });
        let left = left.collect();
        result.map(|_| left)
    }

    /// Where the segment begins.
    const BEGINS: u64 = 5000;

    #[test]
    fn what_is_torn_behind_the_last_sync_is_cut_off_and_what_was_synced_is_refused() {
        let (synced, all) = (entries(2), entries(4));
        assert!(all.starts_with(&synced));
        let mark = Some(BEGINS + synced.len() as u64);
        let sound = |bytes: &[u8]| settled(&[(BEGINS, bytes)], mark, true);
        assert_eq!(sound(&all), Ok(vec![all.clone()]), "nothing is wrong");
        for lost in 0..all.len() / SECTOR_BYTES {
            let mut torn = all.clone();
            torn[lost * SECTOR_BYTES..(lost + 1) * SECTOR_BYTES].fill(0);
            if lost * SECTOR_BYTES < synced.len() {
                let refused = sound(&torn).expect_err("it was synced");
                assert!(refused.contains(&name(BEGINS)), "sector {lost}: {refused}");
                continue;
            }
            let left = sound(&torn).expect("never synced").remove(0);
            assert!(left.len() >= synced.len() && left.len() < (lost + 1) * SECTOR_BYTES);
            assert!(all.starts_with(&left), "sector {lost}");
            let unknown = settled(&[(BEGINS, &torn)], None, true);
            assert!(unknown.is_err(), "nobody knows what was synced");
        }
    }

    /// A corrupt length may point past the end of the file, and so look like a torn write.
    #[test]
    fn no_bit_of_what_was_synced_may_change_and_no_byte_of_it_be_missing() {
        let synced = entries(2);
        let mark = Some(BEGINS + synced.len() as u64);
        // The whole of the header and of the end of the last entry, and a sample of its page.
        let last = synced.len() / 2..synced.len();
        let bytes = last.filter(|at| at % (synced.len() / 2) < 200 || at % 97 == 0);
        for at in bytes {
            for bit in 0..8 {
                let mut rotten = synced.clone();
                rotten[at] ^= 1 << bit;
                let settled = settled(&[(BEGINS, &rotten)], mark, true);
                assert!(settled.is_err(), "bit {bit} of byte {at}");
            }
        }
        for cut in [0, 1, synced.len() / 2, synced.len() - 1] {
            let settled = settled(&[(BEGINS, &synced[..cut])], mark, true);
            assert!(settled.is_err(), "cut at {cut}");
        }
        let settled = settled(&[(0, &synced)], mark, true);
        assert!(settled.is_err(), "the last segment is missing");
    }

    #[test]
    fn a_new_segment_of_which_nothing_was_synced_gives_way_to_the_one_before() {
        let (before, mut torn) = (entries(2), entries(2));
        torn[..SECTOR_BYTES].fill(0);
        let begins = before.len() as u64;
        for synced in [begins, begins / 2] {
            let segments: [(u64, &[u8]); 2] = [(0, &before), (begins, &torn)];
            let left = settled(&segments, Some(synced), true);
            assert_eq!(left, Ok(vec![before.clone(), Vec::new()]));
        }
        let segments: [(u64, &[u8]); 2] = [(0, &before[..before.len() - 1]), (begins, &[])];
        let left = settled(&segments, Some(begins / 2), true).expect("the second was never synced");
        assert_eq!(left[0], before[..before.len() / 2]);
        assert!(settled(&segments, Some(begins), true).is_err());
    }

    #[test]
    fn a_new_log_has_nothing_to_settle_and_one_that_was_there_is_missed() {
        assert_eq!(settled(&[], None, false), Ok(Vec::new()));
        assert!(settled(&[], None, true).is_err());
        assert!(settled(&[], Some(9), false).is_err());
        assert!(settled(&[(0, &[])], None, true).is_err());
        let directory = TempDir::new().expect("temporary directory");
        assert!(repair(&directory.path().join("absent"), LogEvidence::default()).is_err());
    }
}
