//! The file `hashes` stores the hash of each page of `main.db`, so that opening a large database needs no full scan.
//!
//! Opening combines these hashes with those of the WAL's pages, and looks up the resulting checksum in the `positions` journal. On a
//! mismatch it deletes the hash file and scans all pages. Otherwise each page is [checked when it is
//! read](crate::state::known_hashes). So a stale hash file cannot cause a wrong query result, but it could make intact pages look
//! damaged, or make Raft log replay skip a transaction. To prevent that, the header has a validity condition, which each checkpoint
//! updates:
//!
//! 1. Before the checkpoint, the WAL's salt and length are written to the header and synced. The hash file is now valid only while
//!    the WAL has those frames, which cover every page that the checkpoint may change or tear.
//! 2. After `main.db` is complete and synced, the changed hashes are appended. The header then gets the new length, and the
//!    modification time of `main.db` as its condition. Neither write is synced.
//!
//! | event | the next open |
//! |---|---|
//! | the process is killed | uses the header of step 1 or 2, and ignores entries that it does not count |
//! | a power loss after step 2 | finds one of the two headers, or a wrong CRC |
//! | the WAL is reset, lost or truncated between the steps | misses the required frames, and scans all pages |
//! | another program changes `main.db` | finds a different time or salt, and scans all pages |
//! | a read detects damage, and deletes the hash file | scans all pages, so that Raft log replay can try to repair them |
//!
//! If step 1 fails, the checkpoint fails. If step 2 fails, the hash file is deleted, and the next checkpoint recreates it. It is also
//! rewritten when too many changes have been appended. `docs/internals/formats/files.md` has the layout.

use std::io::{self, Read};

use bytes::{Buf, BufMut};
use tidemark_host::{DiskFile, DiskPath, Metadata, Mode};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::error::EngineError;
use crate::files::hash::PageHashes;
use crate::files::wal_format::WalKey;
use crate::files::{self, HASHES, WAL, at, main_path};
use crate::options::SMALL_BYTES_MAX;
use crate::state::known_hashes::{KnownHashes, Version};

/// A database up to this size has no hash file. Reading all its pages is faster than syncing that file's header.
const HASH_FILE_THRESHOLD: u64 = 256 << 10;
const MAGIC_AND_VERSION: [u8; 6] = *b"TMHA\x01\0";
const HEADER_BYTES: usize = 40;
const HASH_BYTES: usize = 8;
const CHANGE_BYTES: usize = 12;
/// Entries that are read or written in one call.
const BATCH: u32 = 16_384;

/// The stored hashes of an open database. It keeps no file handle.
#[derive(Debug)]
pub(crate) struct HashFile {
    directory: DiskPath,
    /// `None` if there is no file.
    header: Option<Header>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Header {
    valid_if: ValidIf,
    pages: u32,
    /// The number of hashes in the table after the header, which starts with page 1.
    table_count: u32,
    /// The number of changed hashes appended after the table, oldest first.
    change_count: u32,
    /// Covers the table and the changes.
    crc: u32,
}

/// The condition on `main.db` or its WAL under which the stored hashes are valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ValidIf {
    /// `main.db` was last modified at this second and nanosecond.
    Modified(i64, u32),
    /// The WAL has these frames.
    Wal(WalKey),
}

/// Stores the hashes of a new `main.db`, which is synced and has no WAL. A failure only makes the next open read every page.
pub(crate) fn create(directory: &DiskPath, hashes: &[u64]) {
    HashFile::absent(directory).create(hashes, None);
}

/// Whether the closed database in `directory` is small, or has the hashes of its last checkpoint. It reads only their header.
pub fn opens_quickly(directory: &DiskPath) -> bool {
    let large = main_path(directory).metadata().ok();
    large
        .filter(|main| main.size > SMALL_BYTES_MAX)
        .is_none_or(|main| {
            let file = directory.join(HASHES).open().ok();
            let header = file.and_then(|mut file| Header::read(&mut file));
            header.is_some_and(|header| header.valid_if == ValidIf::unchanged(&main))
        })
}

impl HashFile {
    fn absent(directory: &DiskPath) -> Self {
        Self {
            directory: directory.to_owned(),
            header: None,
        }
    }

    /// Reads the hashes, if they are intact and valid with this WAL. They do not cover pages that the WAL has changed.
    pub(crate) fn load(directory: &DiskPath, wal: WalKey) -> Option<(Self, PageHashes)> {
        let mut file = directory.join(HASHES).open().ok()?;
        let header = Header::read(&mut file)?;
        let is_valid = match header.valid_if {
            ValidIf::Wal(needed) => needed.is_within(wal),
            ValidIf::Modified(..) => {
                header.valid_if == ValidIf::unchanged(&main_path(directory).metadata().ok()?)
            }
        };
        if !is_valid || header.end() > file.size().ok()? {
            return None;
        }
        let hashes = header.read_hashes(&mut file)?;
        let (directory, header) = (directory.to_owned(), Some(header));
        Some((Self { directory, header }, hashes))
    }

    /// Removes an invalid hash file durably. Checkpoints no longer update it, so a power loss must not bring it back.
    pub(crate) fn remove(directory: &DiskPath) -> Result<Self, EngineError> {
        let path = directory.join(HASHES);
        if path.try_exists().map_err(at("look for", &path))? {
            files::remove(&path)?;
            files::sync_directory(directory)?;
        }
        Ok(Self::absent(directory))
    }

    /// Stores the hashes of `main.db` together with its WAL, if that has frames.
    pub(crate) fn create(&mut self, hashes: &[u64], wal: Option<WalKey>) {
        self.update(|this, main| {
            if wal.is_some() {
                // Sync the WAL first: the stored hashes must not describe pages that a power loss could undo.
                this.directory.join(WAL).open()?.sync_data()?;
            }
            let valid_if = wal.map_or_else(|| ValidIf::unchanged(main), ValidIf::Wal);
            let pages = u32::try_from(hashes.len()).map_err(io::Error::other)?;
            this.write_table(valid_if, pages, |skipped, into| {
                into.copy_from_slice(&hashes[skipped as usize..][..into.len()]);
            })
        });
    }

    /// Before a checkpoint, marks the hashes as valid only together with `wal`. Sync the result before copying any frame.
    pub(crate) fn before_checkpoint(&mut self, wal: WalKey) -> Result<UnsyncedHeader, EngineError> {
        let path = self.directory.join(HASHES);
        let Some(header) = self.header.as_mut().filter(|_| wal.frames() > 0) else {
            return Ok(UnsyncedHeader(None));
        };
        // Keep the old condition if the WAL restarted before `after_checkpoint` ran: the new WAL does not cover all changes.
        if !matches!(header.valid_if, ValidIf::Wal(needed) if !needed.is_within(wal)) {
            header.valid_if = ValidIf::Wal(wal);
        }
        let file = match path.open_with(Mode::WRITE) {
            // A reader found damage and removed the hash file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                files::sync_directory(&self.directory)?;
                self.header = None;
                return Ok(UnsyncedHeader(None));
            }
            opened => opened.map_err(at("open", &path))?,
        };
        header.write(&file).map_err(at("write", &path))?;
        Ok(UnsyncedHeader(Some((file, path))))
    }

    /// Stores the changed hashes after a complete checkpoint. `main.db` must hold `version` and be synced.
    pub(crate) fn after_checkpoint(&mut self, known: &KnownHashes, version: Version) {
        self.update(|this, main| {
            let pages = u32::try_from(main.size / PAGE_SIZE as u64).map_err(io::Error::other)?;
            let (valid_if, changes) =
                (ValidIf::unchanged(main), known.take_changed(version, pages));
            match this.header {
                Some(old) if changes.is_empty() && old.valid_if == valid_if => Ok(old),
                Some(old) if old.change_count as usize + changes.len() <= pages as usize / 2 => {
                    this.append(
                        Header {
                            valid_if,
                            pages,
                            ..old
                        },
                        &changes,
                    )
                }
                _ => this.write_table(valid_if, pages, |skipped, into| {
                    known.read().copy_at(version, skipped, into);
                }),
            }
        });
    }

    /// Updates the hash file by calling `write`, or deletes it if that fails. A small database gets no hash file.
    fn update(&mut self, write: impl FnOnce(&Self, &Metadata) -> io::Result<Header>) {
        let written = match main_path(&self.directory).metadata() {
            Ok(main) if self.header.is_none() && main.size <= HASH_FILE_THRESHOLD => return,
            main => main.and_then(|main| write(self, &main)),
        };
        self.header = written.as_ref().ok().copied();
        if let Err(error) = written {
            let directory = self.directory.display();
            tracing::warn!(%directory, %error, "page hashes are not stored; the next open reads the whole database");
            // A failed removal is safe: the file still has the header from `before_checkpoint`, or none.
            let _ = Self::remove(&self.directory);
        }
    }

    /// Writes a new hash file. `fill` gets the number of pages to skip, and a buffer for the next hashes.
    fn write_table(
        &self,
        valid_if: ValidIf,
        pages: u32,
        fill: impl Fn(u32, &mut [u64]),
    ) -> io::Result<Header> {
        let file = self.directory.join(HASHES).create()?;
        let mut header = Header {
            valid_if,
            pages,
            table_count: 0,
            change_count: 0,
            crc: 0,
        };
        while header.table_count < pages {
            let count = BATCH.min(pages - header.table_count);
            let mut hashes = vec![0; count as usize];
            fill(header.table_count, &mut hashes);
            let bytes: Vec<_> = hashes.into_iter().map(u64::to_le_bytes).collect();
            header.write_at_end(&file, bytes.as_flattened())?;
            header.table_count += count;
        }
        header.write(&file).map(|()| header)
    }

    fn append(&self, mut header: Header, changes: &[(PageNo, u64)]) -> io::Result<Header> {
        let file = self.directory.join(HASHES).open_with(Mode::WRITE)?;
        let mut bytes = Vec::with_capacity(changes.len() * CHANGE_BYTES);
        for (page, hash) in changes {
            bytes.put_u32_le(page.0);
            bytes.put_u64_le(*hash);
        }
        header.write_at_end(&file, &bytes)?;
        header.change_count += u32::try_from(changes.len()).map_err(io::Error::other)?;
        header.write(&file).map(|()| header)
    }
}

/// A header written before a checkpoint and not yet synced. A background checkpoint syncs it on its own thread.
#[derive(Debug)]
#[must_use]
pub(crate) struct UnsyncedHeader(Option<(DiskFile, DiskPath)>);

impl UnsyncedHeader {
    pub(crate) fn sync(&self) -> Result<(), EngineError> {
        match &self.0 {
            Some((file, path)) => file.sync_data().map_err(at("sync", path)),
            None => Ok(()),
        }
    }
}

impl ValidIf {
    fn unchanged(main: &Metadata) -> Self {
        Self::Modified(main.modified.0, main.modified.1)
    }
}

impl Header {
    fn end(&self) -> u64 {
        HEADER_BYTES as u64
            + u64::from(self.table_count) * HASH_BYTES as u64
            + u64::from(self.change_count) * CHANGE_BYTES as u64
    }

    /// Appends entries and updates the CRC. The caller updates the entry count afterwards.
    fn write_at_end(&mut self, file: &DiskFile, entries: &[u8]) -> io::Result<()> {
        let mut crc = crc32fast::Hasher::new_with_initial(self.crc);
        crc.update(entries);
        self.crc = crc.finalize();
        file.write_all_at(entries, self.end())
    }

    fn write(&self, file: &DiskFile) -> io::Result<()> {
        let mut bytes = MAGIC_AND_VERSION.to_vec();
        let (kind, long, short) = match self.valid_if {
            ValidIf::Modified(seconds, nanoseconds) => (0, seconds.to_le_bytes(), nanoseconds),
            ValidIf::Wal(wal) => (1, wal.salt(), wal.frames()),
        };
        bytes.put_u16_le(kind);
        bytes.put_slice(&long);
        for word in [
            short,
            self.pages,
            self.table_count,
            self.change_count,
            self.crc,
        ] {
            bytes.put_u32_le(word);
        }
        bytes.put_u32_le(crc32fast::hash(&bytes));
        file.write_all_at(&bytes, 0)
    }

    fn read(file: &mut DiskFile) -> Option<Self> {
        let mut bytes = [0; HEADER_BYTES];
        file.read_exact(&mut bytes).ok()?;
        let mut rest = bytes.strip_prefix(&MAGIC_AND_VERSION)?;
        let header = Self {
            valid_if: match (rest.get_u16_le(), rest.get_i64_le(), rest.get_u32_le()) {
                (0, seconds, nanoseconds) => ValidIf::Modified(seconds, nanoseconds),
                (1, salt, frames) => ValidIf::Wal(WalKey::new(salt.to_le_bytes(), frames)),
                _ => return None,
            },
            pages: rest.get_u32_le(),
            table_count: rest.get_u32_le(),
            change_count: rest.get_u32_le(),
            crc: rest.get_u32_le(),
        };
        // Every page but the lock page has an entry.
        let pages_max = u64::from(header.table_count) + u64::from(header.change_count) + 1;
        let is_whole = rest.get_u32_le() == crc32fast::hash(&bytes[..HEADER_BYTES - 4]);
        (is_whole && u64::from(header.pages) <= pages_max).then_some(header)
    }

    fn read_hashes(&self, file: &mut DiskFile) -> Option<PageHashes> {
        let mut crc = crc32fast::Hasher::new();
        let mut hashes = PageHashes::with_page_capacity(self.pages.max(self.table_count));
        read_entries(file, self.table_count, &mut crc, |hash| {
            hashes.push(u64::from_le_bytes(*hash));
        })?;
        hashes.resize(self.pages);
        read_entries::<CHANGE_BYTES>(file, self.change_count, &mut crc, |change| {
            let mut change = &change[..];
            hashes.set(PageNo(change.get_u32_le()), change.get_u64_le());
        })?;
        drop(hashes.take_changed());
        (crc.finalize() == self.crc).then_some(hashes)
    }
}

fn read_entries<const BYTES: usize>(
    file: &mut DiskFile,
    count: u32,
    crc: &mut crc32fast::Hasher,
    mut take: impl FnMut(&[u8; BYTES]),
) -> Option<()> {
    let mut buffer = vec![[0; BYTES]; BATCH.min(count) as usize];
    for done in (0..count).step_by(BATCH as usize) {
        let entries = &mut buffer[..BATCH.min(count - done) as usize];
        file.read_exact(entries.as_flattened_mut()).ok()?;
        crc.update(entries.as_flattened());
        entries.iter().for_each(&mut take);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;
    use tidemark_protocol::LocalId;

    use super::*;
    use crate::files::hash::{Change, LOCK_PAGE};

    const GOLDEN: &[u8] = include_bytes!("../../testdata/hashes-1.bin");

    fn wal() -> WalKey {
        WalKey::new(*b"saltSALT", 7)
    }

    fn load(directory: &DiskPath) -> Option<Vec<u64>> {
        HashFile::load(directory, wal()).map(|(_, hashes)| hashes.as_slice().to_vec())
    }

    #[test]
    fn golden_file_of_version_1_is_read_and_written_the_same() {
        let home = TempDir::new().unwrap();
        let file = HashFile::absent(home.path());
        let table = file.write_table(ValidIf::Wal(wal()), 3, |_, into| {
            into.copy_from_slice(&[10, 20, 30])
        });
        let header = Header {
            pages: 4,
            ..table.unwrap()
        };
        file.append(header, &[(PageNo(2), 21), (PageNo(4), 40)])
            .unwrap();
        assert_eq!(home.path().join(HASHES).read().unwrap(), GOLDEN);
        assert_eq!(load(home.path()).unwrap(), [10, 21, 30, 40]);
    }

    #[test]
    fn file_with_any_byte_changed_or_lost_does_not_count() {
        let home = TempDir::new().unwrap();
        for offset in 0..GOLDEN.len() {
            let mut flipped = GOLDEN.to_vec();
            flipped[offset] ^= 1 << (offset % 8);
            for bytes in [&flipped, &GOLDEN[..offset]] {
                home.path().join(HASHES).write(bytes).unwrap();
                assert_eq!(load(home.path()), None, "{offset}");
            }
        }
    }

    /// `main.db` is one version behind the newest, as with dirty pages. It grows and shrinks across the lock page.
    #[test]
    fn file_follows_random_changes_and_grows_by_them_alone() {
        let home = TempDir::new().unwrap();
        let main = main_path(home.path()).create().unwrap();
        let mut seed = 33_u64;
        let mut random = || {
            seed = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes());
            (seed >> 32) as u32
        };
        let known = KnownHashes::new(LocalId::CATALOGUE, home.path().to_owned());
        let mut pages = LOCK_PAGE.0 - 5;
        known.begin(PageHashes::of((1..=u64::from(pages)).collect()));
        let mut file = HashFile::absent(home.path());
        for round in 0..30 {
            let (version, expected) = (known.version(), known.read().newest.as_slice().to_vec());
            main.set_len(u64::from(pages) * PAGE_SIZE as u64).unwrap();
            let pages_after = LOCK_PAGE.0 - 5 + random() % 10;
            let changed = (pages + 1..=pages_after).chain([1 + random() % 3, pages_after]);
            let changed = changed.map(PageNo).filter(|page| *page != LOCK_PAGE);
            let changed = changed.map(|page| (page, 1 + u64::from(random() % 3)));
            known.advance(&[Change {
                pages: changed.collect(),
                pages_after,
            }]);
            pages = pages_after;
            let before = file.header.map(|header| header.end());
            file.after_checkpoint(&known, version);
            assert!(load(home.path()).unwrap() == expected, "round {round}");
            let end = file.header.unwrap().end();
            assert!(before.is_none_or(|before| (before..before + 300).contains(&end)));
        }
    }
}
