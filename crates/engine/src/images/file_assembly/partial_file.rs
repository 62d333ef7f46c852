//! `main.db.part`: a sparse file with the pages received so far while a database is copied from a peer.
//!
//! No progress is stored. To resume, the receiver hashes the file's pages, and the peer resends those that differ from its own,
//! whether torn, lost or outdated. A failed write or sync deletes the file, as the kernel's cache may then differ from the disk.

use std::io;

use tidemark_host::{DiskFile, DiskPath, Mode};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::PAGES_MAX;
use crate::error::EngineError;
use crate::ffi::SYNC_CHUNK_BYTES;
use crate::files::hash::page_hash;
use crate::files::{self, at};

const NAME: &str = tidemark_host::data_directory::IMAGE_PART;

#[derive(Debug)]
pub(crate) struct PartialFile {
    path: DiskPath,
    /// Opened or created on first use.
    file: Option<DiskFile>,
    /// The hash of each page, page 1 first. Zero stands for a hole.
    hashes: Vec<u64>,
    /// Bytes written since the last sync.
    unsynced: usize,
}

impl PartialFile {
    pub(super) fn path_in(directory: &DiskPath) -> DiskPath {
        directory.join(NAME)
    }

    /// Hashes the pages left by an earlier attempt, if any.
    pub(super) fn open(directory: &DiskPath) -> Result<Self, EngineError> {
        let mut partial = Self {
            path: Self::path_in(directory),
            file: None,
            hashes: Vec::new(),
            unsynced: 0,
        };
        if partial.path.exists() {
            partial.hashes = partial.with_file("read", hash_pages)?;
        }
        Ok(partial)
    }

    /// Removes the file of this directory, if there is one.
    pub(crate) fn discard(directory: &DiskPath) {
        remove(&Self::path_in(directory));
    }

    pub(super) fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    pub(super) fn has(&self, page: PageNo) -> bool {
        self.hashes.get(index(page)).is_some_and(|hash| *hash != 0)
    }

    pub(super) fn write(
        &mut self,
        page: PageNo,
        image: &[u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        self.with_file("write", |file| file.write_all_at(image, offset(page)))?;
        if self.hashes.len() <= index(page) {
            self.hashes.resize(index(page) + 1, 0);
        }
        self.hashes[index(page)] = page_hash(page, image);
        self.unsynced += PAGE_SIZE;
        // Sync in small steps, so that a sync of the Raft log on the same disk never waits behind much data.
        if self.unsynced >= SYNC_CHUNK_BYTES {
            self.unsynced = 0;
            self.with_file("sync", |file| file.sync_data())?;
        }
        Ok(())
    }

    /// Reads a page that the file has, and compares it with its hash.
    pub(super) fn read(
        &mut self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        let hash = self.hashes[index(page)];
        self.with_file("read", |file| {
            file.read_exact_at(into, offset(page))?;
            if page_hash(page, into) != hash {
                return Err(io::Error::other(format!("page {page} changed on disk")));
            }
            Ok(())
        })
    }

    /// Closes the file until its next use. It syncs first, or a failed write could go unnoticed.
    pub(super) fn close(&mut self) -> Result<(), EngineError> {
        if std::mem::take(&mut self.unsynced) > 0 {
            self.with_file("sync", |file| file.sync_data())?;
        }
        self.file = None;
        Ok(())
    }

    /// Gives the file its final size, and makes it durable.
    pub(super) fn seal(mut self, page_count: u32) -> Result<DiskPath, EngineError> {
        let bytes = u64::from(page_count) * PAGE_SIZE as u64;
        self.with_file("size", |file| file.set_len(bytes))?;
        self.with_file("sync", |file| file.sync_all())?;
        Ok(self.path)
    }

    /// Removes the file, and forgets its pages.
    pub(super) fn clear(&mut self) {
        (self.file, self.hashes, self.unsynced) = (None, Vec::new(), 0);
        remove(&self.path);
    }

    fn with_file<T>(
        &mut self,
        doing: &'static str,
        work: impl FnOnce(&DiskFile) -> io::Result<T>,
    ) -> Result<T, EngineError> {
        let file = self.file.take().map_or_else(|| self.open_file(), Ok);
        file.and_then(|file| work(self.file.insert(file)))
            .map_err(|error| {
                self.clear();
                at(doing, &self.path)(error)
            })
    }

    fn open_file(&self) -> io::Result<DiskFile> {
        // Create the file only before its first page. If it vanishes later, that must be an error.
        let is_new = self.hashes.is_empty();
        if let Some(directory) = self.path.parent().filter(|_| is_new) {
            directory.create_dir_all()?;
        }
        self.path.open_with(Mode {
            creates: is_new,
            ..Mode::WRITE
        })
    }
}

fn hash_pages(file: &DiskFile) -> io::Result<Vec<u64>> {
    let pages = file.size()? / PAGE_SIZE as u64;
    let pages = u32::try_from(pages).unwrap_or(PAGES_MAX).min(PAGES_MAX);
    let mut hashes = vec![0; pages as usize];
    let mut image = [0; PAGE_SIZE];
    for page in (1..=pages).map(PageNo) {
        file.read_exact_at(&mut image, offset(page))?;
        if image != [0; PAGE_SIZE] {
            hashes[index(page)] = page_hash(page, &image);
        }
    }
    Ok(hashes)
}

fn remove(path: &DiskPath) {
    let is_large = |file: &DiskFile| file.size().is_ok_and(|size| size > SYNC_CHUNK_BYTES as u64);
    let large = path.open().ok().filter(is_large);
    if let Err(error) = files::remove(path) {
        tracing::warn!(%error, "an unfinished image remains");
    }
    if let Some(file) = large {
        files::close_in_background(file);
    }
}

fn index(page: PageNo) -> usize {
    page.0 as usize - 1
}

fn offset(page: PageNo) -> u64 {
    index(page) as u64 * PAGE_SIZE as u64
}
