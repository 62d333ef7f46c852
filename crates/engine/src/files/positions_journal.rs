//! The positions journal, from which a database recovers its position (epoch, sequence number and checksum) when it opens.
//!
//! The file `positions` lists the position that was durable at the last complete checkpoint, and then one position for each batch of
//! transactions written to the WAL since. Opening a database hashes its pages and looks the checksum up here. An entry that does not
//! match is ignored, so extra entries are harmless:
//!
//! * An entry is appended **before** the WAL write, without a sync. It survives a crash of the process. A power loss may cut off the
//!   tail, and frames of the WAL too. If no entry matches then, the Raft log is replayed from the first entry on.
//! * The file is replaced atomically **after** a complete checkpoint has synced the database file, and then holds only the durable
//!   position. A crash in between leaves the old list, which ends with that same position. The Raft log is then merely kept for
//!   longer.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | `TMPO` |
//! | 4 | 2 | version, 1 |
//! | 6 | 2 | zero |
//! | 8 | 16 | database |
//! | 24 + 24 n | 4 | epoch of entry n |
//! | + 4 | 8 | seq |
//! | + 12 | 8 | state checksum |
//! | + 20 | 4 | CRC-32 of the 20 bytes before |
//!
//! Little-endian. A torn or damaged entry ends the list; what follows it is cut off.

use std::io::{self, Read};
use std::sync::Arc;

use tidemark_host::budget::{Budget, CachedFile};
use tidemark_host::{DiskPath, Mode};
use tidemark_protocol::{Epoch, LocalId, Position, Seq, StateChecksum};

use crate::error::{EngineError, OpenError};
use crate::files::finding::Finding;
use crate::files::{self, POSITIONS, at};

const MAGIC: [u8; 4] = *b"TMPO";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 24;
const ENTRY_BYTES: usize = 24;

#[derive(Debug)]
pub(crate) struct Journal {
    directory: DiskPath,
    path: DiskPath,
    id: LocalId,
    /// The journal's file, opened by the first append.
    file: Option<CachedFile>,
    durable: Position,
    last: Position,
}

#[derive(Debug)]
pub(crate) struct OpenedJournal {
    pub(crate) journal: Journal,
    /// All entries, oldest first; never empty.
    pub(crate) entries: Vec<Position>,
}

impl Journal {
    /// Starts a journal whose only entry is `durable`, in place of any other.
    pub(crate) fn create(
        directory: &DiskPath,
        id: LocalId,
        durable: Position,
    ) -> Result<Self, EngineError> {
        files::replace(directory, POSITIONS, &encode(id, &durable))?;
        let path = directory.join(POSITIONS);
        Ok(Self {
            directory: directory.to_owned(),
            path,
            id,
            file: None,
            durable,
            last: durable,
        })
    }

    /// Starts the journal of a new directory. A journal that a power loss has emptied means that the database is empty.
    pub(crate) fn create_unsynced(
        directory: &DiskPath,
        id: LocalId,
        position: Position,
    ) -> Result<(), EngineError> {
        let (new, path) = (
            directory.join(format!("{POSITIONS}.new")),
            directory.join(POSITIONS),
        );
        let written = new.write(encode(id, &position));
        written
            .and_then(|()| new.rename(&path))
            .map_err(at("create", &path))
    }

    /// Opens the journal and truncates a damaged tail. Returns `None` if it is missing or has no valid entry.
    pub(crate) fn open(
        directory: &DiskPath,
        id: LocalId,
    ) -> Result<Option<OpenedJournal>, OpenError> {
        let path = directory.join(POSITIONS);
        let opened = path.open_with(Mode::APPEND);
        let mut file = match opened {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(at("open", &path))?,
        };
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(at("read", &path))?;
        if let Some(other) = database_id_of(&bytes).filter(|owner| *owner != id) {
            let reason = format!("its journal is of database {other}, expected {id}");
            return Err(OpenError::NotADatabase { path, reason });
        }
        let entries = decode(id, &bytes);
        let (Some(&durable), Some(&last)) = (entries.first(), entries.last()) else {
            return Ok(None);
        };
        let valid = HEADER_BYTES + entries.len() * ENTRY_BYTES;
        if valid < bytes.len() {
            file.set_len(valid as u64)
                .map_err(at("cut the damaged tail of", &path))?;
        }
        let directory = directory.to_owned();
        Ok(Some(OpenedJournal {
            journal: Self {
                directory,
                path,
                id,
                file: None,
                durable,
                last,
            },
            entries,
        }))
    }

    /// The position that is durable in the database file.
    pub(crate) fn durable(&self) -> Position {
        self.durable
    }

    /// Appends the position that the next write to the WAL will lead to.
    pub(crate) fn append(
        &mut self,
        position: &Position,
        budget: &Arc<Budget>,
    ) -> Result<(), EngineError> {
        if self.last == *position {
            return Ok(());
        }
        let mut append = || {
            let open = || CachedFile::open(self.path.clone(), Mode::APPEND.or_create(), budget);
            let file = self.file.take().map_or_else(open, Ok)?;
            self.file
                .insert(file)
                .handle()?
                .append(&encode_entry(position))
        };
        append().map_err(at("append to", &self.path))?;
        self.last = *position;
        Ok(())
    }

    /// Makes every later append fail.
    #[cfg(test)]
    pub(crate) fn sabotage(&mut self) {
        let file = CachedFile::open(self.path.clone(), Mode::READ, &Arc::default());
        self.file = Some(file.expect("the journal is there"));
    }

    /// Replaces all entries with `durable`. The database file must hold that state and be synced.
    pub(crate) fn rewrite(&mut self, durable: Position) -> Result<(), EngineError> {
        if self.durable == durable && self.last == durable {
            return Ok(());
        }
        *self = Self::create(&self.directory, self.id, durable)?;
        Ok(())
    }
}

/// Reads a journal's entries without changing the file. The result is empty if it cannot be read.
pub(crate) fn read(directory: &DiskPath, id: LocalId) -> Vec<Position> {
    let bytes = directory.join(POSITIONS).read();
    bytes.map_or_else(|_| Vec::new(), |bytes| decode(id, &bytes))
}

/// The most findings reported per journal. In a wholly corrupt one, every entry would be a finding.
const FINDINGS_MAX: usize = 20;

/// The result of inspecting a journal: its valid entries and its problems.
#[derive(Debug)]
pub(crate) struct JournalReport {
    /// The intact entries, oldest first.
    pub(crate) entries: Vec<Position>,
    /// Each problem's offset, found and expected values, and whether a crash can explain it.
    problems: Vec<(usize, String, String, bool)>,
}

/// Inspects the bytes of a database's journal, continuing past damaged entries.
pub(crate) fn inspect_journal(id: LocalId, bytes: &[u8]) -> JournalReport {
    let mut survey = JournalReport {
        entries: Vec::new(),
        problems: Vec::new(),
    };
    let header = encode(id, &crate::files::genesis::position());
    let header = &header[..HEADER_BYTES];
    if bytes.get(..HEADER_BYTES) != Some(header) {
        let found = bytes.get(..HEADER_BYTES).unwrap_or(bytes);
        let problems = (0, format!("{found:02x?}"), format!("{header:02x?}"), false);
        survey.problems.push(problems);
    }
    let entries = bytes.get(HEADER_BYTES..).unwrap_or_default();
    for (index, entry) in entries.chunks(ENTRY_BYTES).enumerate() {
        let offset = HEADER_BYTES + index * ENTRY_BYTES;
        let rest = &entries[index * ENTRY_BYTES..];
        if let Some(position) = decode_entry(entry) {
            survey.entries.push(position);
        } else if entry.len() < ENTRY_BYTES || rest.iter().all(|byte| *byte == 0) {
            let found = format!("{} bytes", rest.len());
            let expected = format!("an entry of {ENTRY_BYTES} bytes");
            survey.problems.push((offset, found, expected, true));
            break;
        } else {
            let found = format!("entry {index} with CRC {:02x?}", &entry[20..]);
            let crc = crc32fast::hash(&entry[..20]).to_le_bytes();
            survey
                .problems
                .push((offset, found, format!("CRC {crc:02x?}"), false));
        }
    }
    survey
}

impl JournalReport {
    /// Returns the problems as findings about the file at `path`.
    pub(crate) fn findings(&self, path: &DiskPath) -> impl Iterator<Item = Finding> {
        self.problems
            .iter()
            .take(FINDINGS_MAX)
            .map(move |(offset, found, expected, torn)| {
                let finding = Finding::damage(path, *offset as u64, found, expected);
                if *torn { finding.unfinished() } else { finding }
            })
    }
}

fn encode(id: LocalId, durable: &Position) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + ENTRY_BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&[0; 2]);
    bytes.extend_from_slice(&id.to_bytes());
    bytes.extend_from_slice(&encode_entry(durable));
    bytes
}

fn encode_entry(position: &Position) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    entry[..4].copy_from_slice(&position.epoch.0.to_le_bytes());
    entry[4..12].copy_from_slice(&position.seq.0.to_le_bytes());
    entry[12..20].copy_from_slice(&position.checksum.0.to_le_bytes());
    let crc = crc32fast::hash(&entry[..20]);
    entry[20..].copy_from_slice(&crc.to_le_bytes());
    entry
}

/// Returns the database id from a journal's header, if the magic and version match.
fn database_id_of(bytes: &[u8]) -> Option<LocalId> {
    let header = encode(LocalId::CATALOGUE, &crate::files::genesis::position());
    let is_ours = bytes.get(..8)? == &header[..8];
    let id = bytes.get(8..HEADER_BYTES)?.try_into().ok()?;
    is_ours.then(|| LocalId::from_bytes(id))
}

/// The valid entries; none if the header is not ours.
fn decode(id: LocalId, bytes: &[u8]) -> Vec<Position> {
    let header = encode(id, &crate::files::genesis::position());
    let Some(entries) = bytes.strip_prefix(&header[..HEADER_BYTES]) else {
        return Vec::new();
    };
    let (entries, _) = entries.as_chunks::<ENTRY_BYTES>();
    entries
        .iter()
        .map_while(|entry| decode_entry(entry))
        .collect()
}

fn decode_entry(entry: &[u8]) -> Option<Position> {
    let word = |from: usize| {
        entry
            .get(from..from + 4)?
            .try_into()
            .ok()
            .map(u32::from_le_bytes)
    };
    let double = |from: usize| {
        entry
            .get(from..from + 8)?
            .try_into()
            .ok()
            .map(u64::from_le_bytes)
    };
    let valid = crc32fast::hash(entry.get(..20)?) == word(20)?;
    let position = Position {
        epoch: Epoch(word(0)?),
        seq: Seq(double(4)?),
        checksum: StateChecksum(double(12)?),
    };
    valid.then_some(position)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.

    use tidemark_host::TempDir;

    use super::*;

    fn at(seq: u64) -> Position {
        let checksum = StateChecksum(seq.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Position {
            epoch: Epoch(3),
            seq: Seq(seq),
            checksum,
        }
    }

    fn id() -> LocalId {
        LocalId::from_bytes([7; 16])
    }

    fn reopened(directory: &DiskPath) -> Vec<Position> {
        Journal::open(directory, id())
            .expect("readable")
            .expect("present")
            .entries
    }

    #[test]
    fn entries_are_found_again_in_order_and_once() {
        let directory = TempDir::new().expect("a directory");
        let mut journal = Journal::create(directory.path(), id(), at(5)).expect("created");
        for seq in [6, 7, 7, 9] {
            journal.append(&at(seq), &Arc::default()).expect("appended");
        }
        assert_eq!(reopened(directory.path()), [at(5), at(6), at(7), at(9)]);
        journal.rewrite(at(9)).expect("rewritten");
        journal.append(&at(10), &Arc::default()).expect("appended");
        assert_eq!(reopened(directory.path()), [at(9), at(10)]);
    }

    /// Version 1 of the journal is still written byte for byte, and must always stay readable.
    #[test]
    fn golden_journal_of_version_1_is_read_and_written_the_same() {
        let golden = DiskPath::system(env!("CARGO_MANIFEST_DIR")).join("testdata/positions-1.bin");
        let golden = std::fs::read(golden).expect("the golden file");
        let directory = TempDir::new().expect("a directory");
        let path = directory.path().join(POSITIONS);
        let mut journal = Journal::create(directory.path(), id(), at(5)).expect("created");
        for seq in [6, 0x0102_0304_0506] {
            journal.append(&at(seq), &Arc::default()).expect("appended");
        }
        let written = std::fs::read(&path).expect("written");
        assert!(written == golden, "the journal is written differently");
        std::fs::write(&path, golden).expect("written");
        let read = reopened(directory.path());
        assert_eq!(read, [at(5), at(6), at(0x0102_0304_0506)]);
    }

    /// Whichever byte is lost or changed, the entries read are a prefix of those written.
    #[test]
    fn damage_ends_the_list_and_is_cut_off() {
        let directory = TempDir::new().expect("a directory");
        let path = directory.path().join(POSITIONS);
        let mut journal = Journal::create(directory.path(), id(), at(1)).expect("created");
        let all: Vec<Position> = (1..6).map(at).collect();
        for position in &all[1..] {
            journal.append(position, &Arc::default()).expect("appended");
        }
        let bytes = std::fs::read(&path).expect("readable");
        for length in HEADER_BYTES + ENTRY_BYTES..bytes.len() {
            std::fs::write(&path, &bytes[..length]).expect("written");
            let entries = reopened(directory.path());
            assert_eq!(entries, all[..(length - HEADER_BYTES) / ENTRY_BYTES]);
            let left = std::fs::metadata(&path).expect("there").len();
            assert_eq!(left % 24, 0, "the torn tail is gone");
        }
        for offset in HEADER_BYTES + ENTRY_BYTES..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[offset] ^= 1;
            std::fs::write(&path, damaged).expect("written");
            let entries = reopened(directory.path());
            assert_eq!(entries, all[..(offset - HEADER_BYTES) / ENTRY_BYTES]);
        }
    }
}
