//! Finds corrupt or missing batches in a backup. A batch is one object with recent writes of many databases.
//!
//! A lost batch may have held the last write of any database. So every database is suspect, unless:
//!
//! - a later batch has data of that database, in which case a loss shows as a hole in its files; or
//! - the uploader has since restarted and completed a full upload pass. Such a pass ends with a batch that contains the file `reach`.
//!
//! Batches are numbered consecutively within one uploader *run* (from start to stop), and the oldest are deleted first. So a missing
//! number proves a loss only if it lies between two existing batches.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_archive::block::{self, BlockHeader};
use tidemark_archive::segment;
use tidemark_protocol::LocalId;

use super::batch::{self, Piece};
use super::object_names::{BATCHES, COVERAGE_FILE, database_of, is_image, split_jurisdiction};

/// A batch that is damaged, or several in a row that are missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchGap {
    /// A message that names the batch and its problem.
    pub text: String,
    /// An upper bound for the commit times in the lost batches, in milliseconds since 1970, if known.
    pub until_ms: Option<u64>,
    /// The databases that have data in later batches.
    pub continued: BTreeSet<LocalId>,
}

/// A summary of each batch of one backup, by uploader run and batch number.
#[derive(Debug, Default)]
pub(super) struct Batches(BTreeMap<(String, u64), BatchSummary>);

#[derive(Debug)]
struct BatchSummary {
    damage: Option<String>,
    /// The commit time of the batch's newest transaction. Zero if it has none; `None` if unknown.
    newest_ms: Option<u64>,
    databases: BTreeSet<LocalId>,
    has_coverage: bool,
}

impl Batches {
    /// Decodes and records a batch, or records its download error. Returns its pieces, or none if it is damaged.
    pub(super) fn read(&mut self, name: &str, content: Result<Bytes, String>) -> Vec<Piece> {
        let (pieces, damage, newest_ms) = match content.clone().and_then(batch::read) {
            Ok(pieces) => {
                let newest_ms = pieces.iter().filter_map(newest_ms).max();
                (pieces, None, newest_ms)
            }
            Err(reason) => {
                let pieces = content.ok().and_then(|bytes| batch::read_damaged(&bytes));
                let newest_ms = pieces.and_then(|pieces| {
                    let mut all = pieces.iter().map(newest_ms);
                    all.try_fold(0, |newest: u64, next| Some(newest.max(next?)))
                });
                let damage = format!("'{name}' is damaged: {reason}");
                (Vec::new(), Some(damage), newest_ms)
            }
        };
        let segments = pieces.iter().filter(|piece| !is_image(&piece.file));
        let seen = BatchSummary {
            damage,
            newest_ms,
            databases: segments.filter_map(|it| database_of(&it.file)).collect(),
            has_coverage: pieces.iter().any(|piece| piece.file == COVERAGE_FILE),
        };
        self.0.insert(run_and_number(name), seen);
        pieces
    }

    /// Returns the time when the newest transaction in a valid batch was committed.
    pub(super) fn newest_ms(&self) -> u64 {
        let sound = self.0.values().filter(|seen| seen.damage.is_none());
        sound.filter_map(|seen| seen.newest_ms).max().unwrap_or(0)
    }

    /// Returns the lost batches whose data no later run uploaded again. Missing numbers count only if `has_all_stores`.
    pub(super) fn gaps(&self, has_all_stores: bool) -> Vec<BatchGap> {
        let passed = self.0.iter().rfind(|(_, seen)| seen.has_coverage);
        let passed = passed.map(|((run, _), _)| run);
        let mut gaps = Vec::new();
        // Walk the batches from the newest to the oldest.
        let (mut continued, mut later_ms) = (BTreeSet::new(), None);
        let mut later: Option<&(String, u64)> = None;
        for (key @ (run, number), seen) in self.0.iter().rev() {
            if passed.is_some_and(|passed| run < passed) {
                break;
            }
            let mut add = |text, until_ms| {
                let continued = continued.clone();
                gaps.push(BatchGap {
                    text,
                    until_ms,
                    continued,
                });
            };
            if let Some((later_run, later)) = later.replace(key)
                && has_all_stores
                && later_run == run
                && *later > number + 1
            {
                let (first, last) = (number + 1, later - 1);
                let text =
                    format!("it lacks the batches {first:08x} to {last:08x} of '{BATCHES}{run}'");
                add(text, later_ms);
            }
            match &seen.damage {
                // The damaged batch had no transaction, so nothing is lost.
                Some(_) if seen.newest_ms == Some(0) => {}
                Some(damage) => add(damage.clone(), seen.newest_ms.or(later_ms)),
                None => {
                    continued.extend(&seen.databases);
                    later_ms = seen.newest_ms.filter(|newest| *newest > 0).or(later_ms);
                }
            }
        }
        gaps
    }
}

/// Parses a batch's name into the uploader run that wrote it and its number in that run. Runs sort by age.
fn run_and_number(name: &str) -> (String, u64) {
    let (_, name) = split_jurisdiction(name);
    let name = name.strip_prefix(BATCHES).unwrap_or(name);
    let (name, _key) = name.split_once('.').unwrap_or((name, ""));
    let (run, number) = name.rsplit_once('-').unwrap_or((name, ""));
    let number = u32::from_str_radix(number, 16).unwrap_or(0);
    (run.to_owned(), number.into())
}

/// Returns the time when the newest transaction in a piece was committed, or zero. `None`: the piece does not parse as complete blocks.
fn newest_ms(Piece { file, from, bytes }: &Piece) -> Option<u64> {
    if file == COVERAGE_FILE {
        return Some(0);
    }
    database_of(file).filter(|_| !is_image(file))?;
    let (mut rest, mut newest) = (&bytes[..], 0);
    if *from == 0 {
        let (start, blocks) = rest.split_first_chunk()?;
        (rest, newest) = (blocks, segment::Start::decode(start).ok()?.clock_ms);
    }
    while !rest.is_empty() {
        let header = BlockHeader::decode(rest.first_chunk()?).ok()?;
        rest = rest.get(block::HEADER_BYTES + header.packed as usize..)?;
        newest = header.clock_ms;
    }
    Some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::batch::Batch;

    fn batch_of(file: &str) -> Bytes {
        let mut batch = Batch::new();
        batch.push(&Piece {
            file: file.to_owned(),
            from: 60,
            bytes: Bytes::from_static(b"bytes"),
        });
        batch.finish()
    }

    /// A backup must not look complete after losing the batch with a database's last write.
    #[test]
    fn lost_batch_is_a_gap_until_a_later_run_has_uploaded_everything() {
        let database = LocalId::from_bytes([1; 16]);
        let segment = batch_of(&format!("{database}/00000001-0000000000000000.log"));
        let mut batches = Batches::default();
        batches.read("log/01-aa-00000003", Ok(segment.clone()));
        assert_eq!(batches.gaps(true), [], "the oldest ones are removed");

        batches.read("log/01-aa-00000005.0f", Ok(segment.clone()));
        let gaps = batches.gaps(true);
        assert!(gaps[0].text.contains("00000004 to 00000004"), "{gaps:?}");
        assert_eq!(gaps[0].continued, [database].into());
        assert_eq!(batches.gaps(false), []);
        batches.read("jurisdictions/eu/log/01-aa-00000004", Ok(segment.clone()));
        assert_eq!(batches.gaps(true), []);

        assert_eq!(
            batches.read("log/01-aa-00000006", Ok(segment.slice(1..))),
            []
        );
        batches.read("log/01-aa-00000007", Ok(batch_of(COVERAGE_FILE)));
        batches.read("log/02-bb-00000000", Ok(batch_of("other")));
        let gaps = batches.gaps(true);
        assert_eq!((gaps.len(), gaps[0].continued.len()), (1, 0), "{gaps:?}");
        batches.read("log/02-bb-00000001", Ok(batch_of(COVERAGE_FILE)));
        assert_eq!(batches.gaps(true), []);
    }
}
