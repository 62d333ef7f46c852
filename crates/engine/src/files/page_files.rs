//! Reads and writes the pages in `main.db` and its WAL, in SQLite's format but without SQLite.
//!
//! So opening a database, applying a transaction and making a checkpoint need no connection. This module does only the I/O.
//! [`crate::state::shared`] knows which frames the readers need, and so which may be copied or overwritten.
//!
//! # What is on disk when
//!
//! * Frames are appended without a sync. A crash leaves some prefix of the commits, because each frame's checksum continues the one before.
//! * Frames are copied only after the WAL and the names of the files are synced, so a torn copy can be repeated.
//! * The WAL starts over only after all its frames are synced in `main.db`. A prefix of the old frames would then undo later ones. So
//!   the new header, or the truncation, is synced before any of them is overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::RwLock;
use tidemark_host::budget::{Budget, CachedFile};
use tidemark_host::{DiskFile, DiskPath, Mode};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::wal_format::{
    FRAME_BYTES, FRAMES_AT_ONCE, HEADER_BYTES, ValidFrames, WalEnd, wal_bytes,
};
use super::{MAIN, WAL, at, sync_directory};
use crate::error::EngineError;
use crate::ffi::{SYNC_CHUNK_BYTES, begin_write_back, completed_blocks, write_back};

/// Stands for the last frame of the WAL, whichever that is. Only the owner may read with it.
pub(crate) const ALL_FRAMES: u32 = u32::MAX;

#[derive(Debug)]
pub(crate) struct PageFiles {
    /// It is opened only once, because closing any handle would release the process's lock on the file.
    pub(crate) main: CachedFile,
    wal: CachedFile,
    /// The page and the number of each frame. The first frame has the number 1.
    index: RwLock<BTreeSet<(PageNo, u32)>>,
    are_names_synced: AtomicBool,
}

impl PageFiles {
    /// Opens and locks the files, and finds the last commit in the WAL.
    pub(crate) fn open(
        directory: &DiskPath,
        budget: &Arc<Budget>,
    ) -> Result<(Self, WalEnd), EngineError> {
        let open = |name, mode| {
            let path = directory.join(name);
            CachedFile::open(path.clone(), mode, budget).map_err(at("open", &path))
        };
        let main = open(MAIN, Mode::WRITE)?;
        main.lock()
            .map_err(at("keep other programs out of", main.path()))?;
        let wal = open(WAL, Mode::WRITE.or_create())?;
        let valid =
            on(&wal, "read", |file| ValidFrames::read(file, file.size()?))?.unwrap_or_default();
        let files = Self {
            main,
            wal,
            index: RwLock::new(valid.pages.into_iter().zip(1..).collect()),
            are_names_synced: AtomicBool::new(false),
        };
        Ok((files, valid.committed))
    }

    /// Returns the number of whole pages in the database file.
    pub(crate) fn main_pages(&self) -> Result<u32, EngineError> {
        on(&self.main, "measure", |file| {
            u32::try_from(file.size()? / PAGE_SIZE as u64).map_err(io::Error::other)
        })
    }

    /// Returns the newest frame of a page among the first `frames`.
    pub(crate) fn find_frame(&self, page: PageNo, frames: u32) -> Option<u32> {
        let index = (frames > 0).then(|| self.index.read())?;
        let newest = index.range((page, 1)..=(page, frames)).next_back();
        newest.map(|(_, frame)| *frame)
    }

    /// Returns the newest of `frames` for each page that they have.
    pub(crate) fn newest_frames(&self, frames: RangeInclusive<u32>) -> BTreeMap<PageNo, u32> {
        let index = self.index.read();
        index
            .iter()
            .copied()
            .filter(|(_, frame)| frames.contains(frame))
            .collect()
    }

    /// Reads a page from its frame, or else from the database file. Bytes beyond the end of the file are zeros.
    pub(crate) fn read(
        &self,
        page: PageNo,
        frame: Option<u32>,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        let (file, offset) = match frame {
            Some(frame) => (&self.wal, wal_bytes(frame) - PAGE_SIZE as u64),
            None => (&self.main, page_offset(page)),
        };
        let read = on(file, "read", |file| file.fill_at(into, offset))?;
        into[read..].fill(0);
        Ok(())
    }

    /// Reads the newest version of a page, without checking it.
    pub(crate) fn read_newest(
        &self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        self.read(page, self.find_frame(page, ALL_FRAMES), into)
    }

    /// Writes `pages` as one commit after `end`, and returns the new end. If `end` has no frames, the WAL starts over.
    pub(crate) fn append(
        &self,
        mut end: WalEnd,
        pages: &[(PageNo, &[u8; PAGE_SIZE])],
        pages_after: u32,
    ) -> Result<WalEnd, EngineError> {
        on(&self.wal, "write to", |file| {
            if pages.is_empty() || pages_after == 0 {
                return Err(io::Error::other("a commit has no pages"));
            }
            let began = wal_bytes(end.key.frames());
            let mut bytes =
                Vec::with_capacity(HEADER_BYTES + pages.len().min(FRAMES_AT_ONCE) * FRAME_BYTES);
            if end.key.frames() == 0 {
                self.index.write().clear();
                end = WalEnd::encode_header(&mut bytes);
                if file.size()? > 0 {
                    file.write_all_at(&bytes, 0)?;
                    file.sync_all()?;
                    bytes.clear();
                }
            }
            let mut left = pages.len();
            for piece in pages.chunks(FRAMES_AT_ONCE) {
                let numbers = end.key.frames() + 1..;
                for page in piece {
                    left -= 1;
                    end.encode_frame(*page, if left == 0 { pages_after } else { 0 }, &mut bytes);
                }
                file.write_all_at(&bytes, wal_bytes(end.key.frames()) - bytes.len() as u64)?;
                bytes.clear();
                self.index
                    .write()
                    .extend(piece.iter().map(|(page, _)| *page).zip(numbers));
            }
            if let (Ok(from), Ok(to)) = (began.try_into(), wal_bytes(end.key.frames()).try_into())
                && let Some(filled) = completed_blocks(from..to)
            {
                begin_write_back(file, filled);
            }
            Ok(end)
        })
    }

    /// Copies `frames` to the database file and syncs it. Stops before the first page that `check` rejects. `pages_after` is the new
    /// size of the file, if no reader needs the old one.
    pub(crate) fn copy(
        &self,
        frames: &BTreeMap<PageNo, u32>,
        pages_after: Option<u32>,
        check: impl Fn(PageNo, &[u8; PAGE_SIZE]) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        on(&self.wal, "sync", |file| match write_back(file) {
            Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error),
            _ => file.sync_all(),
        })?;
        self.sync_names()?;
        let mut image = [0; PAGE_SIZE];
        for ((page, frame), count) in frames.iter().zip(1_usize..) {
            self.read(*page, Some(*frame), &mut image)?;
            check(*page, &image)?;
            on(&self.main, "write to", |file| {
                file.write_all_at(&image, page_offset(*page))
            })?;
            if count.is_multiple_of(SYNC_CHUNK_BYTES / PAGE_SIZE) {
                on(&self.main, "sync", |file| file.sync_all())?;
            }
        }
        if let Some(pages) = pages_after {
            on(&self.main, "resize", |file| {
                file.set_len(u64::from(pages) * PAGE_SIZE as u64)
            })?;
        }
        on(&self.main, "sync", |file| file.sync_all())
    }

    /// Makes the names of the files durable, and that of the directory if the database is new.
    pub(crate) fn sync_names(&self) -> Result<(), EngineError> {
        if !self.are_names_synced.load(Relaxed) {
            let levels = if self.main_pages()? <= 1 { 2 } else { 1 };
            let above = std::iter::successors(self.main.path().parent(), DiskPath::parent);
            above.take(levels).try_for_each(|it| sync_directory(&it))?;
            self.are_names_synced.store(true, Relaxed);
        }
        Ok(())
    }

    /// Cuts the WAL to zero bytes. All its frames must have been copied.
    pub(crate) fn truncate_wal(&self) -> Result<(), EngineError> {
        self.index.write().clear();
        on(&self.wal, "truncate", |file| match file.size()? {
            0 => Ok(()),
            _ => file.set_len(0).and_then(|()| file.sync_all()),
        })
    }
}

fn page_offset(page: PageNo) -> u64 {
    u64::from(page.0 - 1) * PAGE_SIZE as u64
}

fn on<T>(
    file: &CachedFile,
    doing: &'static str,
    work: impl FnOnce(&DiskFile) -> io::Result<T>,
) -> Result<T, EngineError> {
    let done = file.handle().and_then(|handle| work(&handle));
    done.map_err(at(doing, file.path()))
}
