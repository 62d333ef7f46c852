//! Verifies the Raft log of a stopped voter, without changing it.
//!
//! It runs the checks of startup on every record: CRCs, no gap between segments, consecutive entries, and terms and votes that never
//! decrease. Unlike startup, it continues after a corrupt record, and counts the delta-encoded entries that depend on it.
//!
//! It also reports missing data: unpurged entries, bytes before the offset in `log.synced`, or the whole log if the file `applied`
//! shows that there was one. A torn write after that offset is not corruption, because the next start truncates it. Without
//! `log.synced`, an incomplete record counts as a torn write if no valid record follows it.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use tidemark_engine::Finding;
use tidemark_host::DiskPath;
use tidemark_host::data_directory::{APPLIED, LOG};
use tidemark_protocol::NodeId;

use crate::codec::StoredLogId;
use crate::delta::Decoder;
use crate::log::synced::SyncedFile;
use crate::log::{LogState, Record, Salt, segment, synced};
use crate::state_machine::applied::Applied;
use crate::types::Membership;

/// How far past a bad record to search for the next valid one. No record is that long.
const LOOK_AHEAD: usize = 8 << 20;
/// The most offsets at which decoding is tried in the search for the next valid record.
const TRIES_MAX: usize = 4096;

/// The result of checking a log and the file `applied` beside it.
#[derive(Debug, Default)]
pub(crate) struct LogReport {
    /// The findings, in the order of the files.
    pub(crate) findings: Vec<Finding>,
    /// The number of valid records.
    pub(crate) records: u64,
    /// Bytes of all segments.
    pub(crate) bytes: u64,
    /// Voters of the newest membership here, without this node: id and base URL.
    pub(crate) others: BTreeMap<NodeId, String>,
    /// The manifest in `applied`, if any state is durable.
    pub(crate) manifest: Option<Bytes>,
}

/// Checks the log in a node's directory.
pub(crate) fn check_log(directory: &DiskPath, node: NodeId) -> LogReport {
    let mut report = LogReport::default();
    let log = directory.join(LOG);
    let path = directory.join(APPLIED);
    let applied = match Applied::read(&path) {
        Ok(applied) => Some(applied),
        Err(error) => {
            report.findings.push(finding_of(&path, &error));
            None
        }
    };
    let scan = scan_log(&log, applied.as_ref(), &mut report);
    let LogScan {
        state,
        mut membership,
        ..
    } = scan;
    let owner = state.identity.map(|identity| identity.node);
    if let Some(got) = owner.filter(|got| *got != node) {
        let expected = format!("the log of node {node}");
        report
            .findings
            .push(Finding::damage(&log, 0, format!("of node {got}"), expected));
    }
    if let Some(applied) = applied {
        report.manifest = applied.last.map(|_| applied.manifest.clone());
        let purged = state.purged.map(|purged| purged.index);
        let durable = applied.last.map(|last| last.index);
        if purged > durable {
            let found = format!("durable up to entry {durable:?}");
            let expected = format!("at least {purged:?}, up to which the log is cut");
            report
                .findings
                .push(Finding::damage(&path, 0, found, expected));
        }
        let older = applied.membership.membership().clone();
        membership = membership.or(Some(older));
    }
    if let Some(membership) = membership {
        let voters: Vec<u64> = membership.voter_ids().collect();
        let others = membership
            .nodes()
            .filter(|(id, _)| **id != node.0 && voters.contains(id));
        report.others = others
            .map(|(id, member)| (NodeId(*id), member.address.clone()))
            .collect();
    }
    report
}

/// Makes the finding for a file that could not be read or decoded.
fn finding_of(path: &DiskPath, error: &io::Error) -> Finding {
    let is_content = matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    );
    if is_content {
        Finding::damage(path, 0, error.to_string(), "a file of ours")
    } else {
        Finding::unread(path, error)
    }
}

/// The state of the log as far as it was scanned.
#[derive(Debug, Default)]
struct LogScan {
    state: LogState,
    /// The newest membership.
    membership: Option<Membership>,
    /// The last entry before the first segment, according to that segment's state record.
    before: Option<StoredLogId>,
    /// Whether `state` is known. After damage it is not, until the next state record.
    is_known: bool,
}

fn scan_log(log: &DiskPath, applied: Option<&Applied>, report: &mut LogReport) -> LogScan {
    let mut scan = LogScan {
        is_known: true,
        ..LogScan::default()
    };
    let synced_end = synced(log, report);
    let mut files = match segment::list(log) {
        Ok(segments) => segments,
        // No log directory: the node was created but never started, or it lost its log.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            report.findings.push(Finding::unread(log, &error));
            return scan;
        }
    };
    drop_unfinished_segments(&mut files, synced_end, report);
    let mut ends: Option<u64> = None;
    for (number, &(begins, ref path)) in files.iter().enumerate() {
        let bytes = match path.read() {
            Ok(bytes) => bytes,
            Err(error) => {
                report.findings.push(Finding::unread(path, &error));
                ends = None;
                scan.mark_unknown();
                continue;
            }
        };
        if let Some(ends) = ends
            && ends != begins
        {
            let found = format!("a segment that begins at {begins}");
            report.findings.push(Finding::damage(
                path,
                0,
                found,
                format!("one that begins at {ends}"),
            ));
        }
        ends = Some(begins + bytes.len() as u64);
        report.bytes += bytes.len() as u64;
        let mut walk = SegmentScan {
            path,
            bytes: &bytes,
            begins,
            salt: None,
            is_last: number + 1 == files.len(),
            is_first: number == 0,
            synced: synced_end,
            scan: &mut scan,
            report: &mut *report,
        };
        walk.all();
    }
    report_missing(log, &files, ends, synced_end, applied, &scan, report);
    scan
}

/// Drops from `files` the segments that startup would remove: trailing ones whose first record was never synced.
fn drop_unfinished_segments(
    files: &mut Vec<(u64, DiskPath)>,
    synced: Option<u64>,
    report: &mut LogReport,
) {
    while let Some((begins, path)) = files.last() {
        if synced.is_some_and(|synced| *begins < synced) {
            return;
        }
        // The scan reports a segment that cannot be read.
        let Ok(bytes) = path.read() else {
            return;
        };
        let is_begun = match Record::decode(&bytes, &mut None) {
            Ok(_) => false,
            Err(error) => {
                let is_short = error.kind() == io::ErrorKind::UnexpectedEof;
                synced.is_some() || is_short || bytes.iter().all(|byte| *byte == 0)
            }
        };
        if !is_begun {
            return;
        }
        let found = format!("{} bytes of a segment that was begun", bytes.len());
        let finding = Finding::damage(path, 0, found, "no such segment").unfinished();
        report.findings.push(finding);
        files.pop();
    }
}

/// Reports what was synced and is missing, although the remaining records may all be valid.
fn report_missing(
    log: &DiskPath,
    files: &[(u64, DiskPath)],
    ends: Option<u64>,
    synced: Option<u64>,
    applied: Option<&Applied>,
    scan: &LogScan,
    report: &mut LogReport,
) {
    let (Some((_, first)), Some((begins, last))) = (files.first(), files.last()) else {
        let synced = synced.map(|synced| format!("up to byte {synced}, which were synced"));
        let applied = applied.and_then(|applied| applied.last);
        let applied = applied.map(|last| format!("with entry {}, which was applied", last.index));
        if let Some(what) = synced.or(applied) {
            let expected = format!("segments {what}");
            let finding = Finding::damage(log, 0, "no segment", expected);
            report.findings.push(finding);
        }
        return;
    };
    if let (Some(ends), Some(synced)) = (ends, synced)
        && ends < synced
    {
        let found = format!("the end of the log, at byte {ends} of all segments");
        let expected = format!("records up to byte {synced}, which were synced");
        let offset = ends.saturating_sub(*begins);
        let finding = Finding::damage(last, offset, found, expected);
        report.findings.push(finding);
    }
    if scan.is_known && scan.before > scan.state.purged {
        let found = format!("a segment that begins behind entry {:?}", scan.before);
        let purged = scan.state.purged;
        let expected = format!("the one before it: only entries up to {purged:?} were purged");
        let finding = Finding::damage(first, 0, found, expected);
        report.findings.push(finding);
    }
}

/// Returns the offset in `log.synced`, if it has one.
fn synced(log: &DiskPath, report: &mut LogReport) -> Option<u64> {
    SyncedFile::read(log).unwrap_or_else(|error| {
        let path = synced::path(log);
        report.findings.push(finding_of(&path, &error));
        None
    })
}

impl LogScan {
    /// Marks the state of the log as unknown, because some records cannot be read.
    fn mark_unknown(&mut self) {
        self.state = LogState::default();
        self.is_known = false;
    }
}

/// The scan of one segment.
struct SegmentScan<'a> {
    path: &'a DiskPath,
    bytes: &'a [u8],
    /// The segment's offset in the log.
    begins: u64,
    /// The salt of the segment's first valid record.
    salt: Option<Salt>,
    is_last: bool,
    is_first: bool,
    /// Up to which offset the log was synced, at least.
    synced: Option<u64>,
    scan: &'a mut LogScan,
    report: &'a mut LogReport,
}

impl SegmentScan<'_> {
    fn all(&mut self) {
        let (mut at, mut decoder) = (0, Decoder::default());
        let (mut first_lost, mut lost) = (None, 0);
        while at < self.bytes.len() {
            match Record::decode(&self.bytes[at..], &mut self.salt) {
                Ok((record, length)) => {
                    if let Record::Delta(_, delta) = &record
                        && decoder.decode(delta).is_err()
                    {
                        first_lost.get_or_insert(at);
                        lost += 1;
                    }
                    self.record(&record, at);
                    at += length;
                }
                Err(error) => match self.report_bad_record(at, &error) {
                    Some(next) => at = next,
                    None => break,
                },
            }
        }
        if let Some(at) = first_lost {
            let found = format!("entries that cannot be decoded, {lost} in all");
            self.damage(at, found, "the earlier versions of their pages");
        }
    }

    fn damage(&mut self, at: usize, found: impl Into<String>, expected: impl Into<String>) {
        let finding = Finding::damage(self.path, at as u64, found, expected);
        self.report.findings.push(finding);
    }

    /// Reports that no record decodes at `at`, and returns where the next one begins.
    fn report_bad_record(&mut self, at: usize, error: &io::Error) -> Option<usize> {
        let rest = &self.bytes[at..];
        let is_unfinished = self.is_last
            && match self.synced {
                Some(synced) => self.begins + at as u64 >= synced,
                None => looks_torn(rest, self.salt, error),
            };
        if is_unfinished {
            let found = format!("{} bytes after the last whole record", rest.len());
            let finding = Finding::damage(self.path, at as u64, found, "the end").unfinished();
            self.report.findings.push(finding);
            return None;
        }
        let found = format!("no record: {error}");
        self.damage(at, found, "a record whose CRC fits");
        self.scan.mark_unknown();
        next_record(rest, self.salt).map(|next| at + next)
    }

    fn record(&mut self, record: &Record, at: usize) {
        self.report.records += 1;
        // After damage the last entry is not known, until the next one comes.
        let is_unclear = !self.scan.is_known && self.scan.state.last.is_none();
        if !is_unclear && let Err(misfit) = self.scan.state.check(record) {
            self.damage(at, misfit.found, misfit.expected);
        }
        if let Record::State(state) = record {
            let (mut state, known) = (state.clone(), &self.scan.state);
            state.drop_purged_tail();
            if at == 0 && self.is_first {
                self.scan.before = state.last;
            } else if at == 0 && self.scan.is_known && state != *known {
                self.damage(at, format!("{state:?}"), format!("{known:?}"));
            }
            self.scan.is_known = true;
        }
        if let Record::Entry(_, payload) = record
            && let EntryPayload::Membership(membership) = &payload.0
        {
            self.scan.membership = Some(membership.clone());
        }
        self.scan.state.apply(record);
    }
}

/// Whether the invalid record at the start of `rest` looks like a torn write, rather than corruption.
pub(crate) fn looks_torn(rest: &[u8], salt: Option<Salt>, error: &io::Error) -> bool {
    let is_short = error.kind() == io::ErrorKind::UnexpectedEof && !has_corrupt_length(rest);
    (is_short || segment::is_unused(rest, salt)) && next_record(rest, salt).is_none()
}

/// Returns the offset of the next valid record, searching from the second byte.
pub(crate) fn next_record(bytes: &[u8], mut salt: Option<Salt>) -> Option<usize> {
    let near = &bytes[..bytes.len().min(LOOK_AHEAD)];
    let starts = near.windows(4).enumerate().skip(1);
    // There are few types of record, which rules out most offsets.
    let mut likely = starts.filter(|(_, kind)| kind[..3] == [0; 3] && (1..=5).contains(&kind[3]));
    likely
        .by_ref()
        .take(TRIES_MAX)
        .map(|(at, _)| at)
        .find(|at| Record::decode(&bytes[*at..], &mut salt).is_ok())
}

/// Whether a record that looks truncated is really complete, but corrupt. Tries repairs, and returns true if one makes the CRC match:
/// another length field, another type, or in a short record any single bit flip.
fn has_corrupt_length(rest: &[u8]) -> bool {
    const SHORT: usize = 512;
    const LENGTH_AT: usize = 4 + 16 + 1;
    let Some((rest, crc)) = rest.split_last_chunk() else {
        return false;
    };
    let Some((covered, salt)) = rest.split_last_chunk() else {
        return false;
    };
    let (salt, crc) = (Salt(u32::from_be_bytes(*salt)), u32::from_be_bytes(*crc));
    let mut bytes = covered.to_vec();
    let mut fits_with = |at: usize, data: &[u8]| {
        let Some(place) = bytes.get_mut(at..at + data.len()) else {
            return false;
        };
        let before = place.to_vec();
        place.copy_from_slice(data);
        let fits = salt.crc(&bytes) == crc;
        bytes[at..at + data.len()].copy_from_slice(&before);
        fits
    };
    let length = covered.len().checked_sub(LENGTH_AT + 4);
    let length = length.and_then(|length| u32::try_from(length).ok());
    let of_length = length.is_some_and(|length| fits_with(LENGTH_AT, &length.to_le_bytes()));
    let of_type = (0..=5_u32).any(|kind| fits_with(0, &kind.to_be_bytes()));
    let bits = if covered.len() <= SHORT {
        covered.len() * 8
    } else {
        0
    };
    let of_bit = (0..bits).any(|bit| fits_with(bit / 8, &[covered[bit / 8] ^ (1 << (bit % 8))]));
    of_length || of_type || of_bit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_cut_short_does_not_fit_and_a_whole_one_with_another_length_does() {
        let mut record = vec![0, 0, 0, 1];
        record.extend([0; 16]);
        record.push(16);
        record.extend(700_u32.to_le_bytes());
        record.extend([7; 700]);
        let crc = u64::from(crc32fast::hash(&record));
        record.extend(crc.to_be_bytes());
        for cut in 1..record.len() {
            assert!(!has_corrupt_length(&record[..cut]), "cut at {cut}");
        }
        for at in [3, 21, 22, 23, 24] {
            let mut bad = record.clone();
            bad[at] ^= 2;
            assert!(has_corrupt_length(&bad), "byte {at}");
        }
        let mut bad = record.clone();
        bad[400] ^= 1;
        assert!(!has_corrupt_length(&bad), "what says nothing of its length");
    }
}
