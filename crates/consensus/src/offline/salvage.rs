//! Reads what is left of a voter's possibly corrupt Raft log, for recovery. It writes nothing, and builds an index in memory.
//!
//! An invalid record after the synced offset (in the file `log.synced`) is a harmless torn write. Any other is corruption: reading
//! continues at the next valid record, and [`super::replay`] determines what is lost. Delta-encoded entries that depend on a corrupt
//! record are lost too, except for their database and position.
//!
//! A crash never destroys `log.synced`. So if that file is missing and the log ends within a record, any amount of data may be lost.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Buf;
use openraft::EntryPayload;
use parking_lot::Mutex;
use tidemark_host::DiskPath;
use tidemark_host::data_directory::{APPLIED, LOG, MANIFEST};
use tidemark_protocol::transaction::{TransactionHeader, get_position};
use tidemark_protocol::{LocalId, Position};

use super::log_check::{looks_torn, next_record};
use super::place::{Chains, RecordLocation};
use crate::codec::StoredLogId;
use crate::delta::{self, Decoder};
use crate::entry::Proposal;
use crate::log::synced::SyncedFile;
use crate::log::{ENTRY_FRAME_BYTES, LogState, Record, segment, synced};
use crate::state_machine::applied::Applied;
use crate::{Command, LogIndex, Manifest, ManifestFile};

/// Fewer bytes than this cannot hold a transaction.
pub(crate) const TRANSACTION_BYTES_MIN: u64 = (ENTRY_FRAME_BYTES + delta::HEADER_BYTES) as u64;

/// What is left of the log of one voter.
#[derive(Debug, Default)]
pub struct SalvagedLog {
    pub(crate) entries: BTreeMap<u64, Entry>,
    pub(crate) state: LogState,
    /// The positions of the databases at the last persist.
    pub(crate) manifest: Option<Manifest>,
    /// How many voters the newest membership has.
    pub(crate) voters: usize,
    /// The database and position read from each damaged entry, by log index. No CRC verifies them.
    pub(crate) hints: BTreeMap<u64, (LocalId, Position)>,
    /// Bytes after the last entry that were synced and cannot be read.
    pub(crate) lost_bytes: u64,
    /// Whether `log.synced` is missing or damaged.
    lacks_synced: bool,
    /// Whether any record shows that the log uses deltas.
    pub(crate) has_deltas: bool,
    chains: Arc<Mutex<Chains>>,
    damage: Vec<String>,
}

/// An entry of the log.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) term: u64,
    pub(crate) kind: Kind,
    pub(crate) place: RecordLocation,
}

/// What an entry holds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Transaction(TransactionHeader),
    /// A chunk of a large transaction.
    Chunk,
    /// A blank or a membership.
    Other,
}

impl SalvagedLog {
    /// Reads the log in a data directory. `None`: the directory never had one.
    pub fn read(directory: &DiskPath) -> Option<Self> {
        let names = [LOG, "log.synced", APPLIED, MANIFEST];
        if !names.iter().any(|name| directory.join(name).exists()) {
            return None;
        }
        let mut log = Self::default();
        log.read_manifest(directory);
        let folder = directory.join(LOG);
        let mark = synced::path(&folder);
        let synced = mark.metadata().and_then(|_| SyncedFile::read(&folder));
        let synced = log.ok_or_report(&mark, synced);
        log.lacks_synced = synced.is_none();
        let synced = synced.flatten();
        let segments = log.ok_or_report(&folder, segment::list(&folder));
        let segments = segments.unwrap_or_default();
        let mut end = None;
        for (number, (begins, path)) in segments.iter().enumerate() {
            let Some(bytes) = log.ok_or_report(path, path.read()) else {
                continue;
            };
            let synced = synced.map(|synced| synced.saturating_sub(*begins));
            let is_last = number + 1 == segments.len();
            log.report_missing(&folder, end.unwrap_or(*begins)..*begins);
            log.read_segment(&Arc::new(path.clone()), &bytes, synced, is_last);
            end = Some(begins + bytes.len() as u64);
        }
        match (end, synced) {
            (Some(end), Some(synced)) => log.report_missing(&folder, end..synced),
            (Some(_), None) => {}
            (None, _) => {
                let text = format!("{} has no segment that can be read", folder.display());
                log.damage.push(text);
                log.lost_bytes = u64::MAX;
            }
        }
        Some(log)
    }

    /// A sentence for each piece of damage.
    pub fn damage(&self) -> &[String] {
        &self.damage
    }

    /// The position of a database at the last persist.
    pub fn persisted(&self, database: LocalId) -> Option<Position> {
        self.manifest.as_ref()?.positions.get(&database).copied()
    }

    fn ok_or_report<T>(&mut self, path: &DiskPath, read: io::Result<T>) -> Option<T> {
        let text = |error| format!("cannot read {}: {error}", path.display());
        read.map_err(|error| self.damage.push(text(error))).ok()
    }

    /// Reads the manifests in the files `chain` and `applied`, and keeps the newer one.
    fn read_manifest(&mut self, directory: &DiskPath) {
        let path = directory.join(APPLIED);
        let applied = self.ok_or_report(&path, Applied::read(&path));
        let applied = applied.unwrap_or_default();
        self.voters = applied.membership.membership().voter_ids().count();
        let own = self.ok_or_report(&directory.join(MANIFEST), ManifestFile::load(directory));
        let own = own.map(|(_, manifest)| manifest);
        // A manifest names the last command. It also holds for the blank and membership entries after that, which may be purged.
        let last = applied.last.map(|id| LogIndex(id.index));
        let as_of_last = Manifest::decode(&applied.manifest).map(|mut manifest| {
            manifest.index = manifest.index.max(last);
            manifest
        });
        let manifests = own.into_iter().chain(as_of_last);
        self.manifest = manifests.max_by_key(|manifest| manifest.index);
    }

    /// Notes that no segment has these bytes of the log.
    fn report_missing(&mut self, folder: &DiskPath, Range { start, end }: Range<u64>) {
        if start < end {
            let text = format!("{} lacks bytes {start} to {end}", folder.display());
            self.damage.push(text);
            self.lost_bytes = self.lost_bytes.saturating_add(end - start);
        }
    }

    /// Indexes the readable records of one segment. `synced` is relative to the segment's start.
    fn read_segment(
        &mut self,
        path: &Arc<DiskPath>,
        bytes: &[u8],
        synced: Option<u64>,
        is_last: bool,
    ) {
        let (mut at, mut salt) = (0, None);
        let (mut decoder, mut has_lost_delta) = (Decoder::default(), false);
        while at < bytes.len() {
            let rest = &bytes[at..];
            let error = match Record::decode(rest, &mut salt) {
                Ok((mut record, length)) => {
                    let place = RecordLocation {
                        path: Arc::clone(path),
                        bytes: at..at + length,
                        chains: Arc::clone(&self.chains),
                    };
                    if let Record::Delta(id, delta) = &record {
                        self.has_deltas = true;
                        place.add_to_chain(delta.database());
                        if let Ok(payload) = decoder.decode(delta) {
                            record = Record::Entry(*id, payload);
                        } else if !std::mem::replace(&mut has_lost_delta, true) {
                            self.damage.push(format!(
                                "{} has entries from byte {at} on that build on a damaged one",
                                path.display()
                            ));
                        }
                    }
                    self.add(&record, place);
                    at += length;
                    continue;
                }
                Err(error) => error,
            };
            let synced_bytes = synced.map(|synced| synced.saturating_sub(at as u64));
            let is_torn = match synced_bytes {
                Some(synced_bytes) => synced_bytes == 0,
                None => is_last && looks_torn(rest, salt, &error),
            };
            if is_torn {
                let is_cut = error.kind() == io::ErrorKind::UnexpectedEof
                    && rest.iter().any(|byte| *byte != 0);
                if is_cut && self.lacks_synced {
                    self.damage.push(format!(
                        "{} ends within the record at byte {at}, and no `log.synced` says how long it was",
                        path.display()
                    ));
                    self.lost_bytes = u64::MAX;
                }
                return;
            }
            let text = format!("{} is damaged at byte {at}: {error}", path.display());
            self.damage.push(text);
            let length = next_record(rest, salt).unwrap_or(rest.len());
            let lost = synced_bytes.unwrap_or(u64::MAX).min(length as u64);
            match read_damaged_header(rest, lost, self.state.last) {
                Some((id, hint)) => {
                    self.hints.insert(id.index, hint);
                    self.state.last = Some(id);
                }
                None if lost < TRANSACTION_BYTES_MIN => {}
                None => self.lost_bytes += lost,
            }
            at += length;
        }
    }

    fn add(&mut self, record: &Record, place: RecordLocation) {
        match record {
            Record::Entry(id, payload) => {
                let kind = match &payload.0 {
                    EntryPayload::Blank => Kind::Other,
                    EntryPayload::Membership(membership) => {
                        self.voters = membership.voter_ids().count();
                        Kind::Other
                    }
                    EntryPayload::Normal(Proposal::Whole(Command::Transaction(transaction))) => {
                        Kind::Transaction(*transaction.header())
                    }
                    EntryPayload::Normal(Proposal::Chunk(_) | Proposal::Interleaved(_)) => {
                        Kind::Chunk
                    }
                };
                // Drop any entries from this index on: the record that truncated them may be damaged.
                self.truncate_from(id.index);
                let term = id.term;
                self.entries.insert(id.index, Entry { term, kind, place });
                // Earlier lost bytes now show as a gap in the log indexes.
                self.lost_bytes = 0;
            }
            // A delta gets here only if it could not be decoded.
            Record::Delta(id, delta) => {
                self.truncate_from(id.index);
                self.hints
                    .insert(id.index, (delta.database(), delta.next()));
                self.lost_bytes = 0;
            }
            Record::Truncated(kept) => self.truncate_from(kept.map_or(0, |kept| kept.index + 1)),
            // This purge is from a snapshot install. Uncommitted entries up to it may conflict with the snapshot: drop them.
            Record::Purged(id)
                if self
                    .entries
                    .get(&id.index)
                    .is_none_or(|e| e.term != id.term) =>
            {
                let committed = self.state.committed.map_or(0, |id| id.index + 1);
                self.entries
                    .retain(|index, _| *index < committed || *index > id.index);
            }
            Record::Vote(_) | Record::Committed(_) | Record::Purged(_) | Record::State(_) => {}
        }
        self.state.apply(record);
        self.has_deltas |= self.state.has_deltas();
    }

    fn truncate_from(&mut self, index: u64) {
        self.entries.split_off(&index);
        self.hints.split_off(&index);
    }
}

/// Reads the id and the transaction's header of a damaged record, if its `length` is that of one entry that follows `last`.
fn read_damaged_header(
    mut record: &[u8],
    length: u64,
    last: Option<StoredLogId>,
) -> Option<(StoredLogId, (LocalId, Position))> {
    // The offsets are in `docs/internals/formats/common.md`: type, log id, kind and length of the entry, then the transaction record.
    record = record.get(4..4 + 16 + 5 + 72)?;
    let (term, index) = (record.get_u64_le(), record.get_u64_le());
    record.advance(1);
    let body = u64::from(record.get_u32_le());
    let is_transaction = record.starts_with(b"TMTX");
    record.advance(16);
    let mut database = [0; 16];
    record.copy_to_slice(&mut database);
    let (base, next) = (get_position(&mut record), get_position(&mut record));
    let follows = last.is_some_and(|last| (last.term, last.index + 1) == (term, index));
    let is_alone = (body..body + TRANSACTION_BYTES_MIN).contains(&length);
    let is_step = base.epoch == next.epoch && base.seq.0.checked_add(1) == Some(next.seq.0);
    let hint = (LocalId::from_bytes(database), next);
    (is_transaction && follows && is_alone && is_step)
        .then_some((StoredLogId { term, index }, hint))
}
