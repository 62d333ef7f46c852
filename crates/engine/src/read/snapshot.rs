//! The raw pages of one committed state.

use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::error::EngineError;
use crate::ffi::{Code, Step};
use crate::files::hash::page_hash;
use crate::read::readers::Reader;
use crate::sql::engine_error;
use crate::state::shared::{Shared, SnapshotInfo};

/// Where the header says that the database has had corrected results. `stored-function-results.patch` sets this bit.
pub(crate) const ONCE_CORRECTED_BYTE: usize = 74;
pub(crate) const ONCE_CORRECTED_BIT: u8 = 0x80;

/// Reads the raw pages of one applied state, in a read transaction on its own connection. The owner keeps writing, but the WAL
/// cannot start over while a snapshot lives.
#[derive(Debug)]
pub struct Snapshot {
    reader: Reader,
    snapshot_info: SnapshotInfo,
    shared: Arc<Shared>,
}

impl Snapshot {
    pub(crate) fn take(shared: &Arc<Shared>) -> Result<Self, EngineError> {
        let unidentified = || EngineError::Unidentified {
            database: shared.id,
        };
        shared.position().ok_or_else(unidentified)?;
        let mut reader = Reader::open(shared)?;
        if let Ok(mut wal) = reader.wal.lock() {
            wal.ignore_branch_view();
        }
        reader.sql.begin_read()?;
        // The transaction takes its snapshot with the first statement.
        reader
            .sql
            .connection()
            .run_internal(c"PRAGMA user_version")
            .map_err(|code| {
                let error = engine_error(reader.sql.connection(), code, "take a snapshot");
                shared.known.error().unwrap_or(error)
            })?;
        let snapshot_info = reader.snapshot_info().ok_or_else(unidentified)?;
        Ok(Self {
            reader,
            snapshot_info,
            shared: shared.clone(),
        })
    }

    pub fn position(&self) -> Position {
        self.snapshot_info.position
    }

    pub fn page_count(&self) -> u32 {
        self.snapshot_info.pages
    }

    /// Reads a page, and verifies its hash. SQLite's lock-byte page is returned unverified.
    pub fn page(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), EngineError> {
        let read = self.read(page, into);
        read.map_err(|code| self.shared.known.error().unwrap_or_else(|| failed(code)))
    }

    /// Whether the database stores corrected results of SQL functions, or did so in a state that a restore may bring back. A release
    /// before 0.4.0 could damage such a database by writing to it.
    pub fn stores_corrected_results(&mut self) -> Result<bool, EngineError> {
        let mut first = [0; PAGE_SIZE];
        self.page(PageNo(1), &mut first)?;
        Ok(first[ONCE_CORRECTED_BYTE] & ONCE_CORRECTED_BIT != 0)
    }

    /// Reads a page as the files have it, even a damaged one. Only for callers that compare it with a hash themselves.
    pub(crate) fn page_unchecked(
        &mut self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        match self.read(page, into) {
            Ok(()) | Err(Code(Code::DAMAGED)) => Ok(()),
            Err(code) => Err(failed(code)),
        }
    }

    /// Returns the expected hash of every page, page 1 first, without reading any page.
    pub fn known_hashes(&self) -> Vec<u64> {
        let SnapshotInfo { version, pages, .. } = self.snapshot_info;
        self.shared.known.all_at(version, pages)
    }

    /// Lists the pages of `sqlite_schema`. Returns `None` if they are damaged, if memory is short, or if a table hides SQLite's `dbstat`.
    pub(crate) fn schema_pages(&mut self) -> Option<Vec<PageNo>> {
        self.reader.sql.load_schema().ok()?;
        let connection = self.reader.sql.connection();
        let sql = c"SELECT pageno FROM dbstat('main') WHERE name = 'sqlite_schema'";
        let mut rows = connection.prepare_internal(sql).ok()?;
        let mut pages = Vec::new();
        while let Step::Row = connection.internally(|| rows.step()).ok()? {
            let page = u32::try_from(rows.integer(0)).ok();
            pages.push(PageNo(page.filter(|page| *page > 0)?));
        }
        pages.contains(&PageNo(1)).then_some(pages)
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
        let hashes = self.hashes()?;
        Ok(StateChecksum(
            hashes.into_iter().fold(0, |sum, hash| sum ^ hash),
        ))
    }

    fn read(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), Code> {
        if page.0 == 0 || page.0 > self.snapshot_info.pages {
            return Err(Code(Code::MISUSE));
        }
        let wal = self.reader.wal.lock();
        wal.map_err(|_| Code(Code::INTERNAL))?.read_page(page, into)
    }
}

fn failed(code: Code) -> EngineError {
    EngineError::of_code("read a page of a snapshot", code)
}
