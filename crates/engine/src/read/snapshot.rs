//! The raw pages of one committed state.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position, StateChecksum};
use tidemark_rows::{Pages, SchemaRow, schema_rows};

use crate::error::EngineError;
use crate::ffi::Code;
use crate::files::hash::page_hash;
use crate::state::dirty_pages::DirtyPages;
use crate::state::shared::{Shared, SnapshotInfo};

/// Where the header says that the database has had corrected results. `stored-function-results.patch` sets this bit.
pub(crate) const ONCE_CORRECTED_BYTE: usize = 74;
pub(crate) const ONCE_CORRECTED_BIT: u8 = 0x80;

/// Reads the raw pages of one applied state. The owner keeps writing, but the WAL cannot start over while a snapshot lives.
#[derive(Debug)]
pub struct Snapshot {
    snapshot_info: SnapshotInfo,
    dirty: DirtyPages,
    /// See [`crate::state::wal_readers`].
    read_mark: u32,
    shared: Arc<Shared>,
}

impl Snapshot {
    pub(crate) fn take(shared: &Arc<Shared>) -> Result<Self, EngineError> {
        let Some((snapshot_info, dirty, read_mark)) = shared.begin_read() else {
            return Err(EngineError::Unidentified {
                database: shared.id,
            });
        };
        Ok(Self {
            snapshot_info,
            dirty,
            read_mark,
            shared: Arc::clone(shared),
        })
    }

    pub(crate) fn info(&self) -> SnapshotInfo {
        self.snapshot_info
    }

    pub fn position(&self) -> Position {
        self.snapshot_info.position
    }

    pub fn page_count(&self) -> u32 {
        self.snapshot_info.pages
    }

    /// Reads a page, and verifies its hash. SQLite's lock-byte page is returned unverified.
    pub fn page(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), EngineError> {
        self.read(page, into)
    }

    /// Returns the header's two bytes on corrected results. The second has a bit for each group of SQL functions whose corrected
    /// results the database's expressions store.
    pub(crate) fn corrected_results(&self) -> Result<[u8; 2], EngineError> {
        let mut first = [0; PAGE_SIZE];
        self.read(PageNo(1), &mut first)?;
        Ok([first[ONCE_CORRECTED_BYTE], first[ONCE_CORRECTED_BYTE + 1]])
    }

    /// Whether the database stores corrected results of SQL functions, or did so in a state that a restore may bring back. A release
    /// before 0.4.0 could damage such a database by writing to it.
    pub fn stores_corrected_results(&mut self) -> Result<bool, EngineError> {
        Ok(self.corrected_results()?[0] & ONCE_CORRECTED_BIT != 0)
    }

    /// Reads a page as the files have it, even a damaged one. Only for callers that compare it with a hash themselves.
    pub(crate) fn page_unchecked(
        &mut self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        match self.read(page, into) {
            Err(EngineError::Damaged { .. }) => Ok(()),
            read => read,
        }
    }

    /// Returns the expected hash of every page, page 1 first, without reading any page.
    pub fn known_hashes(&self) -> Vec<u64> {
        let SnapshotInfo { version, pages, .. } = self.snapshot_info;
        self.shared.known.all_at(version, pages)
    }

    /// Returns the expected hash of a page, without reading it.
    pub(crate) fn known_hash(&self, page: PageNo) -> u64 {
        let table = self.shared.known.read();
        table.hash_at(self.snapshot_info.version, page)
    }

    /// Whether each of these pages exists and has this hash. It reads no page.
    pub(crate) fn has_hashes(&self, hashes: &[(PageNo, u64)]) -> bool {
        let SnapshotInfo { version, pages, .. } = self.snapshot_info;
        let table = self.shared.known.read();
        let mut all = hashes.iter();
        all.all(|(page, hash)| page.0 <= pages && table.hash_at(version, *page) == *hash)
    }

    /// Calls [`read_schema`] with the pages of this snapshot.
    pub(crate) fn read_schema(
        &self,
        pages_max: usize,
        visit: &mut dyn FnMut(&SchemaRow<'_>),
    ) -> Result<Vec<PageNo>, tidemark_rows::Error> {
        let read = |page, into: &mut _| self.read(page, into);
        read_schema((&read, self.page_count()), pages_max, visit)
    }

    /// Reads and hashes every page, page 1 first.
    pub fn hashes(&mut self) -> Result<Vec<u64>, EngineError> {
        let mut image = [0; PAGE_SIZE];
        (1..=self.snapshot_info.pages)
            .map(PageNo)
            .map(|page| {
                self.page_unchecked(page, &mut image)
                    .map(|()| page_hash(page, &image))
            })
            .collect()
    }

    /// The checksum recomputed from all pages.
    pub fn checksum(&mut self) -> Result<StateChecksum, EngineError> {
        Ok(StateChecksum::of(&self.hashes()?))
    }

    pub(crate) fn read(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), EngineError> {
        if page.0 == 0 || page.0 > self.snapshot_info.pages {
            return Err(EngineError::of_code(
                "read a page of a snapshot",
                Code(Code::MISUSE),
            ));
        }
        if self.dirty.read(page, into) {
            return Ok(());
        }
        let at = (self.snapshot_info.version, self.read_mark);
        self.shared
            .known
            .read_page(&self.shared.files, at, page, into)
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.shared.wal().end_read(self.read_mark);
    }
}

type ReadPage<'r> = &'r dyn Fn(PageNo, &mut [u8; PAGE_SIZE]) -> Result<(), EngineError>;

/// Visits the rows of `sqlite_schema`, and returns its pages in order. Fails if they are damaged, or more than `pages_max`.
pub(crate) fn read_schema(
    (read_page, page_count): (ReadPage<'_>, u32),
    pages_max: usize,
    visit: &mut dyn FnMut(&SchemaRow<'_>),
) -> Result<Vec<PageNo>, tidemark_rows::Error> {
    let pages = ListedPages {
        read_page,
        page_count,
        pages_max,
        read: RefCell::default(),
    };
    schema_rows(&pages, visit)?;
    Ok(pages.read.into_inner().into_iter().collect())
}

/// Lists the pages that are read.
struct ListedPages<'r> {
    read_page: ReadPage<'r>,
    page_count: u32,
    pages_max: usize,
    read: RefCell<BTreeSet<PageNo>>,
}

impl Pages for ListedPages<'_> {
    fn page_count(&self) -> u32 {
        self.page_count
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let mut read = self.read.borrow_mut();
        read.insert(page);
        if read.len() > self.pages_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        (self.read_page)(page, into).map_err(io::Error::other)
    }
}
