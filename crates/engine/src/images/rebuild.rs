//! Builds a new database file to replace one that replaying the Raft log cannot repair.
//!
//! The old files stay untouched until the new file is complete, verified against the target checksum, and synced. Installing it
//! removes the old WAL, renames the new file over the old one, and resets the positions journal, in this order. A crash between these
//! steps is safe: the next open matches the pages' checksum against the old journal, so it finds either their true position or none.
//! The rebuild is then repeated.

use tidemark_host::{DiskFile, DiskPath, if_exists};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::error::RebuildError;
use crate::ffi::SYNC_CHUNK_BYTES;
use crate::files::hash::{PageHashes, page_hash};
use crate::files::hash_file;
use crate::files::open_directory::{OpenDirectory, resolve};
use crate::files::positions_journal::Journal;
use crate::files::{self, MAIN, MAIN_NEW, at};
use crate::images::file_assembly::PartialFile;

/// A database file under construction beside the old one. Dropped without [`Rebuild::install`] it
/// leaves the old files as they were.
#[derive(Debug)]
pub struct Rebuild {
    directory: DiskPath,
    path: DiskPath,
    id: LocalId,
    target: Position,
    page_count: u32,
    file: DiskFile,
    /// The XOR of `hashes`: the checksum of the pages written so far.
    checksum: StateChecksum,
    /// The hash of each page written; zero for one that is missing.
    hashes: Vec<u64>,
    /// Bytes written since the last sync.
    unsynced: usize,
    is_prepared: bool,
}

impl Rebuild {
    /// Starts a file of `page_count` pages that is to hold the state `target`.
    pub fn begin(
        directory: &DiskPath,
        id: LocalId,
        target: Position,
        page_count: u32,
    ) -> Result<Self, RebuildError> {
        directory
            .create_dir_all()
            .map_err(at("create", directory))?;
        let directory = resolve(directory).map_err(at("resolve", directory))?;
        let path = directory.join(MAIN_NEW);
        let file = path.create().map_err(at("create", &path))?;
        let bytes = u64::from(page_count) * PAGE_SIZE as u64;
        file.set_len(bytes).map_err(at("size", &path))?;
        Ok(Self {
            directory,
            path,
            id,
            target,
            page_count,
            file,
            checksum: StateChecksum::default(),
            hashes: vec![0; page_count as usize],
            unsynced: 0,
            is_prepared: false,
        })
    }

    /// Writes a page, in any order; a page written again replaces the first image.
    pub fn write(&mut self, page: PageNo, image: &[u8; PAGE_SIZE]) -> Result<(), RebuildError> {
        let index = (page.0 as usize).wrapping_sub(1);
        let page_count = self.page_count;
        let hash = self.hashes.get_mut(index).ok_or(RebuildError::Page {
            page: page.0,
            page_count,
        })?;
        let offset = index as u64 * PAGE_SIZE as u64;
        self.file
            .write_all_at(image, offset)
            .map_err(at("write", &self.path))?;
        let new = page_hash(page, image);
        self.checksum.0 ^= *hash ^ new;
        *hash = new;
        self.unsynced += PAGE_SIZE;
        // Sync in small steps, so that a sync of the Raft log on the same disk never waits behind much data.
        if self.unsynced >= SYNC_CHUNK_BYTES {
            self.unsynced = 0;
            self.file.sync_data().map_err(at("sync", &self.path))?;
        }
        Ok(())
    }

    /// Hash of each page written so far, page 1 first; zero for one that is missing.
    pub fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// Verifies and syncs the new file. The old database may still be open.
    pub fn prepare(mut self) -> Result<Prepared, RebuildError> {
        let computed = self.checksum;
        if computed != self.target.checksum {
            return Err(RebuildError::Checksum {
                computed,
                target: self.target,
            });
        }
        self.file.sync_all().map_err(at("sync", &self.path))?;
        sync_parent(&self.directory)?;
        self.is_prepared = true;
        Ok(Prepared {
            directory: self.directory.clone(),
            path: self.path.clone(),
            id: self.id,
            target: self.target,
            hashes: Some(PageHashes::of(std::mem::take(&mut self.hashes))),
            is_installed: false,
        })
    }

    /// Verifies the new file and replaces the old one with it. The database must be closed.
    pub fn install(self) -> Result<(), RebuildError> {
        self.prepare()?.install()
    }
}

impl Drop for Rebuild {
    fn drop(&mut self) {
        if !self.is_prepared {
            discard(&self.path);
        }
    }
}

/// A verified, durable database file that waits to take the place of the old one. It holds no file handle. Dropped without
/// [`Prepared::install`] it leaves the old files as they were.
#[derive(Debug)]
pub struct Prepared {
    directory: DiskPath,
    path: DiskPath,
    id: LocalId,
    target: Position,
    /// The hashes of the file's pages, if known.
    hashes: Option<PageHashes>,
    is_installed: bool,
}

impl Prepared {
    /// Returns the path for a new file that will replace the database file in `directory`.
    pub fn path_in(directory: &DiskPath) -> DiskPath {
        directory.join(MAIN_NEW)
    }

    /// Adopts a file at [`Prepared::path_in`] that the caller has written, verified against `target`, and synced.
    pub fn verified(
        directory: &DiskPath,
        id: LocalId,
        target: Position,
    ) -> Result<Self, RebuildError> {
        let directory = resolve(directory).map_err(at("resolve", directory))?;
        sync_parent(&directory)?;
        Ok(Self {
            path: Self::path_in(&directory),
            directory,
            id,
            target,
            hashes: None,
            is_installed: false,
        })
    }

    /// Like [`Prepared::verified`], for a file at `path` whose pages have these hashes.
    pub fn received(
        directory: &DiskPath,
        path: DiskPath,
        id: LocalId,
        target: Position,
        hashes: Vec<u64>,
    ) -> Result<Self, RebuildError> {
        let mut prepared = Self::verified(directory, id, target)?;
        prepared.path = path;
        prepared.hashes = Some(PageHashes::of(hashes));
        Ok(prepared)
    }

    /// Returns the position of the new file's content.
    pub fn position(&self) -> Position {
        self.target
    }

    /// Replaces the old database file with the new one. The database must be closed.
    pub fn install(mut self) -> Result<(), RebuildError> {
        let _claim = OpenDirectory::claim(&self.directory).ok_or_else(|| RebuildError::Open {
            directory: self.directory.clone(),
        })?;
        files::remove_side_files(&self.directory)?;
        let old = files::main_path(&self.directory).open();
        files::rename(&self.directory, &self.path, MAIN)?;
        self.is_installed = true;
        if let Ok(old) = old {
            files::close_in_background(old);
        }
        Journal::create(&self.directory, self.id, self.target)?;
        files::clear_damage_mark(&self.directory)?;
        PartialFile::discard(&self.directory);
        if let Some(hashes) = &self.hashes {
            hash_file::create(&self.directory, hashes.as_slice());
        }
        Ok(())
    }
}

impl Drop for Prepared {
    fn drop(&mut self) {
        if !self.is_installed {
            discard(&self.path);
        }
    }
}

/// Syncs the parent directory, so that a newly created `directory` survives a crash.
fn sync_parent(directory: &DiskPath) -> Result<(), RebuildError> {
    if let Some(parent) = directory.parent() {
        files::sync_directory(&parent)?;
    }
    Ok(())
}

fn discard(path: &DiskPath) {
    if let Err(error) = if_exists(path.remove_file()) {
        // Only warn: the next open of the database removes the file.
        tracing::warn!(path = %path.display(), %error, "left an unfinished rebuild");
    }
}
