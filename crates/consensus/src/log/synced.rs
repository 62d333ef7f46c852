//! The file `log.synced` records how far the Raft log was synced, so that startup can distinguish a torn write from corruption.
//!
//! After each fsync of the log, its end offset (counted across all segments) is written here, without another fsync. After a power
//! failure the file may therefore be stale or empty, but its offset is never too high.
//!
//! An invalid record at or after that offset counts as torn, and the log is truncated there ([`super::tail`]). An invalid record
//! before it is corruption, and the log fails to open. The layout is in `docs/internals/formats/log.md`.

use std::io;

use tidemark_host::{DiskFile, DiskPath, Mode, if_exists};

use crate::codec::damaged;

const MAGIC: &[u8; 8] = b"TMSYN\0\0\x02";
/// Version 1 is ignored: it stored an entry's id, which does not show whether a later vote was synced.
const MAGIC_1: &[u8; 8] = b"TMSYN\0\0\x01";
/// Magic, offset, CRC: within a sector, so that it is never torn.
const BYTES: usize = 8 + 8 + 4;
const BYTES_1: usize = 28;

/// The open file `log.synced`.
#[derive(Debug)]
pub(crate) struct SyncedFile(DiskFile);

impl SyncedFile {
    /// Reads the offset from the file beside the log's directory, if it has one. A damaged file gives
    /// [`io::ErrorKind::InvalidData`].
    pub(crate) fn read(log: &DiskPath) -> io::Result<Option<u64>> {
        if_exists(path(log).read())?.map_or(Ok(None), |bytes| decode(&bytes))
    }

    /// Opens the file, and records durably that the log is synced up to `end`.
    pub(crate) fn begin(log: &DiskPath, end: u64) -> io::Result<Self> {
        let path = path(log);
        let file = path.open_with(Mode::WRITE.or_create())?;
        file.write_all_at(&encode(end), 0)?;
        file.set_len(BYTES as u64)?;
        file.sync_all()?;
        let directory = path.parent().expect("a log lies in a directory");
        directory.sync()?;
        Ok(Self(file))
    }

    /// Records durably that the log is synced up to `end`.
    pub(crate) fn note_durably(&self, end: u64) -> io::Result<()> {
        self.0.write_all_at(&encode(end), 0)?;
        self.0.sync_data()
    }

    /// Records that the log is synced up to `end`.
    pub(crate) fn note(&self, end: u64) {
        // Ignore errors: a stale offset is harmless, and other writes will detect a failing disk.
        let _ = self.0.write_all_at(&encode(end), 0);
    }
}

pub(crate) fn path(log: &DiskPath) -> DiskPath {
    log.with_extension("synced")
}

fn encode(end: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..16].copy_from_slice(&end.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..16]);
    bytes[16..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> io::Result<Option<u64>> {
    if bytes.is_empty() || bytes.len() == BYTES_1 && bytes.starts_with(MAGIC_1) {
        return Ok(None);
    }
    let end = bytes.get(8..16).and_then(|end| end.try_into().ok());
    let end = end.map(u64::from_le_bytes);
    match end.filter(|end| bytes == encode(*end)) {
        Some(end) => Ok(Some(end)),
        None => Err(damaged("not an offset and its CRC")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.

    use tidemark_host::TempDir;

    use super::*;

    #[test]
    fn the_last_offset_is_read_and_damage_is_noticed() {
        let directory = TempDir::new().expect("temporary directory");
        let log = directory.path().join("log");
        assert_eq!(SyncedFile::read(&log).expect("no file"), None);
        let version_1 = [&MAGIC_1[..], &[7; 20]].concat();
        std::fs::write(path(&log), version_1).expect("written");
        assert_eq!(SyncedFile::read(&log).expect("read"), None);
        let synced = SyncedFile::begin(&log, 9).expect("begun");
        assert_eq!(SyncedFile::read(&log).expect("read"), Some(9));
        synced.note(300);
        assert_eq!(SyncedFile::read(&log).expect("read"), Some(300));
        let good = std::fs::read(path(&log)).expect("there");
        assert_eq!(good.len(), BYTES);
        for at in 0..BYTES {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(decode(&bad).is_err(), "bit {bit} of byte {at}");
            }
            assert!(at == 0 || decode(&good[..at]).is_err(), "cut at {at}");
        }
    }
}
