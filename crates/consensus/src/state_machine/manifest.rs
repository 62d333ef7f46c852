//! The manifest lists the position of every database as of one Raft log index. It is the content of a Raft snapshot, and is saved to
//! the file `chain` before the log is purged.
//!
//! It makes the replay after a restart deterministic. A transaction is skipped unless it builds on its database's position. The
//! database files may be ahead of the replay, so that check starts from the manifest's positions instead.
//!
//! The replay may start before the manifest's index: after a crash between writing `chain` and `applied`, or if a chunked command was
//! incomplete. The state machine then skips the entries up to that index.
//!
//! The layout is little-endian: magic, index, count, then uuid, epoch, seq and checksum of each database, then a CRC-32.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use parking_lot::Mutex;
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::transaction::{get_position, put_position};
use tidemark_protocol::{CompactMap, LocalId, Position};

use crate::LogIndex;

const FILE: &str = tidemark_host::data_directory::MANIFEST;
const MAGIC: &[u8; 8] = b"TMCHN\0\0\x02";
/// Version 3 marks a cluster of several cells, and has the same layout. Only the file uses it, never a snapshot.
const MAGIC_WITH_CELLS: &[u8] = b"TMCHN\0\0\x03";
const ENTRY_BYTES: usize = 16 + 4 + 8 + 8;

/// The position of each database after one entry of the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Manifest {
    /// The index of the last entry that the manifest covers. `None` if there is no log yet.
    pub index: Option<LogIndex>,
    /// The position after the last applied transaction, for each database that has one.
    pub positions: CompactMap<LocalId, Position>,
}

/// The bytes are not a manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{bytes} bytes do not hold the positions of databases")]
pub struct ManifestError {
    bytes: usize,
}

/// The manifest's file, `chain`. Its index never decreases, even if a persist ends after a newer snapshot's install.
#[derive(Clone, Debug)]
pub struct ManifestFile {
    path: DiskPath,
    /// The lock is held while the file is replaced.
    saved: Arc<Mutex<FileState>>,
}

#[derive(Clone, Copy, Debug)]
struct FileState {
    index: Option<LogIndex>,
    /// Whether the file has version 3, which programs without support for cells refuse.
    needs_cells: bool,
}

impl ManifestFile {
    /// Reads the manifest in a node's directory. Before the first persist it is empty.
    pub fn load(directory: &DiskPath) -> io::Result<(Self, Manifest)> {
        let path = directory.join(FILE);
        let (bytes, manifest) = read(&path)?;
        let saved = Arc::new(Mutex::new(FileState {
            index: manifest.index,
            needs_cells: bytes.starts_with(MAGIC_WITH_CELLS),
        }));
        Ok((Self { path, saved }, manifest))
    }

    /// Makes `bytes`, the manifest after `index`, durable, unless the file is newer.
    pub fn save(&self, index: Option<LogIndex>, bytes: &[u8]) -> io::Result<()> {
        let mut saved = self.saved.lock();
        if saved.index <= index {
            let marked = saved.needs_cells.then(|| to_version_3(bytes));
            self.path.replace(marked.as_deref().unwrap_or(bytes))?;
            saved.index = index;
        }
        Ok(())
    }

    /// Permanently upgrades the file to version 3, so that a program without support for cells refuses the directory.
    pub fn require_cells(&self) -> io::Result<()> {
        let mut saved = self.saved.lock();
        if !saved.needs_cells {
            self.path.replace(&to_version_3(&read(&self.path)?.0))?;
            saved.needs_cells = true;
        }
        Ok(())
    }
}

fn read(path: &DiskPath) -> io::Result<(Vec<u8>, Manifest)> {
    let bytes = if_exists(path.read())?.unwrap_or_else(|| Manifest::default().encode());
    let manifest = Manifest::decode(&bytes).map_err(|error| {
        let text = format!("{}: {error}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    })?;
    Ok((bytes, manifest))
}

/// Converts a valid encoded manifest to version 3.
fn to_version_3(bytes: &[u8]) -> Vec<u8> {
    let mut marked = [MAGIC_WITH_CELLS, &bytes[MAGIC.len()..bytes.len() - 4]].concat();
    marked.put_u32_le(crc32fast::hash(&marked));
    marked
}

impl Manifest {
    /// Encodes the manifest, for the file and for a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let Self { index, positions } = self;
        let mut to = Vec::with_capacity(32 + positions.len() * ENTRY_BYTES);
        to.put_slice(MAGIC);
        // Store the index plus one, so that 0 means `None`.
        to.put_u64_le(index.map_or(0, |LogIndex(index)| index + 1));
        to.put_u32_le(u32::try_from(positions.len()).expect("fewer databases than that"));
        for (database, position) in positions.iter() {
            to.put_slice(&database.to_bytes());
            put_position(&mut to, position);
        }
        let crc = crc32fast::hash(&to);
        to.put_u32_le(crc);
        to
    }

    /// Reads what [`Manifest::encode`] made.
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        decode(bytes).ok_or(ManifestError { bytes: bytes.len() })
    }
}

fn decode(bytes: &[u8]) -> Option<Manifest> {
    let (mut from, mut crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    if crc.get_u32_le() != crc32fast::hash(from) {
        return None;
    }
    from = from
        .strip_prefix(MAGIC)
        .or(from.strip_prefix(MAGIC_WITH_CELLS))?;
    let index = from.try_get_u64_le().ok()?.checked_sub(1).map(LogIndex);
    let count = from.try_get_u32_le().ok()? as usize;
    if from.len() != count.checked_mul(ENTRY_BYTES)? {
        return None;
    }
    let entries = (0..count).map(|_| {
        let mut database = [0; 16];
        from.copy_to_slice(&mut database);
        let position = get_position(&mut from);
        (LocalId::from_bytes(database), position)
    });
    let positions = entries.collect();
    Some(Manifest { index, positions })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn manifest(index: Option<LogIndex>) -> Manifest {
        let positions = (1..5).map(|n| {
            let position = Position {
                epoch: Epoch(u32::from(n)),
                seq: Seq(u64::from(n) << 40),
                checksum: StateChecksum(!u64::from(n)),
            };
            (LocalId::from_bytes([n; 16]), position)
        });
        let positions = positions.collect();
        Manifest { index, positions }
    }

    #[test]
    fn the_file_has_version_3_from_when_cells_begin() {
        let directory = TempDir::new().unwrap();
        let load = || ManifestFile::load(directory.path()).unwrap();
        let bytes = || std::fs::read(directory.path().join(FILE)).unwrap();
        let at = |index| Manifest {
            index: Some(LogIndex(index)),
            ..Manifest::default()
        };
        load().0.save(at(6).index, &at(6).encode()).unwrap();
        assert!(bytes().starts_with(MAGIC));
        load().0.require_cells().unwrap();
        assert_eq!(
            bytes(),
            b"TMCHN\0\0\x03\x07\0\0\0\0\0\0\0\0\0\0\0\x88\x05\xd6\xc2"
        );
        load().0.save(at(9).index, &at(9).encode()).unwrap();
        assert!(bytes().starts_with(MAGIC_WITH_CELLS));
        assert_eq!(load().1, at(9));
    }

    #[test]
    fn manifest_never_goes_back() {
        let directory = TempDir::new().unwrap();
        let (file, _) = ManifestFile::load(directory.path()).unwrap();
        let newer = manifest(Some(LogIndex(8)));
        file.save(newer.index, &newer.encode()).unwrap();
        let older = Manifest::default();
        file.save(older.index, &older.encode()).unwrap();
        assert_eq!(ManifestFile::load(directory.path()).unwrap().1, newer);
    }

    #[test]
    fn manifest_read_back_is_the_same_and_a_damaged_one_is_refused() {
        let directory = TempDir::new().unwrap();
        let load = || ManifestFile::load(directory.path());
        let (file, empty) = load().unwrap();
        assert_eq!(empty, Manifest::default());
        let manifest = manifest(Some(LogIndex(0)));
        file.save(manifest.index, &manifest.encode()).unwrap();
        assert_eq!(load().unwrap().1, manifest);
        let path = directory.path().join(FILE);
        let good = std::fs::read(&path).unwrap();
        for offset in 0..good.len() {
            let mut bad = good.clone();
            bad[offset] ^= 1;
            std::fs::write(&path, &bad).unwrap();
            assert!(load().is_err(), "byte {offset}");
            std::fs::write(&path, &good[..offset]).unwrap();
            assert!(load().is_err(), "cut at {offset}");
        }
    }
}
