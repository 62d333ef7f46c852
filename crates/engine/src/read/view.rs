//! A snapshot whose queries report which pages they read, so that a caller can tell which writes may change their results.
//!
//! Pages are recorded as SQLite fetches them from the WAL, so each query must start with empty caches. FTS5 keeps its own cache
//! within a transaction, so each query needs a new transaction. To give them all the same snapshot, the view pins it in the virtual
//! WAL.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::{PAGE_SIZE, PageNo, Position, Statement};

use crate::database::{Database, read_error, read_on};
use crate::error::{EngineError, ReadError};
use crate::ffi::{self, Code, VirtualWal};
use crate::read::read_queue::ReadPermit;
use crate::read::reader_wal::ReaderWal;
use crate::read::readers::{Reader, lock};
use crate::sql::RunError;
use crate::sql::run_control::Control;
use crate::state::shared::SnapshotInfo;

/// A pinned snapshot on a pooled read connection, so cheaper than a [`crate::Snapshot`]. It blocks WAL restarts.
#[derive(Debug)]
pub struct View {
    /// `None` only during drop.
    borrowed: Mutex<Option<ViewReader>>,
    wal: Arc<std::sync::Mutex<ReaderWal>>,
    snapshot_info: SnapshotInfo,
    database: Arc<Database>,
}

#[derive(Debug)]
struct ViewReader {
    reader: Reader,
    /// The reader could not be reset after a read.
    is_broken: bool,
}

/// The outcome of a read, and what it depends on besides the version of the schema.
#[derive(Debug)]
pub struct TrackedRead {
    pub result: Result<(), ReadError>,
    /// The pages that were read, sorted. Page 1 is left out, because every read uses it and many writes change it.
    pub pages: Vec<PageNo>,
    /// The result depends on more than these pages, such as the clock, random numbers or the file header.
    pub is_volatile: bool,
    /// The rows that were read, also if the read failed.
    pub rows_read: u64,
}

impl Database {
    /// Takes a view of the state that readers see.
    pub fn view(self: &Arc<Self>) -> Result<View, EngineError> {
        let shared = self.shared();
        shared.known.error().map_or(Ok(()), Err)?;
        let reader = self.readers.detach(shared)?;
        let wal = Arc::clone(&reader.wal);
        let snapshot_info = lock(&wal).pin()?;
        Ok(View {
            snapshot_info,
            borrowed: Mutex::new(Some(ViewReader {
                reader,
                is_broken: false,
            })),
            wal,
            database: Arc::clone(self),
        })
    }
}

impl View {
    pub fn position(&self) -> Position {
        self.snapshot_info.position
    }

    pub fn page_count(&self) -> u32 {
        self.snapshot_info.pages
    }

    /// Reads a page, and fails unless it has its known hash.
    pub fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), EngineError> {
        let read = match (1..=self.snapshot_info.pages).contains(&page.0) {
            true => lock(&self.wal).read_frame(page.0, into),
            false => Err(Code(Code::MISUSE)),
        };
        read.map_err(|code| {
            let damage = self.database.shared().known.error();
            damage.unwrap_or_else(|| EngineError::of_code("read a page of a view", code))
        })
    }

    /// Returns the expected hash of every page, page 1 first, without reading any page.
    pub fn known_hashes(&self) -> Vec<u64> {
        let SnapshotInfo { version, pages, .. } = self.snapshot_info;
        self.database.shared().known.all_at(version, pages)
    }

    /// Runs read-only statements in a transaction of their own. The reads of one view run one after another.
    pub fn read_tracked<S: ResultSink>(
        &self,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> TrackedRead {
        self.read_for(None, statements, control, sink)
    }

    /// Reads under a permit, as [`Database::read_in`] does.
    pub fn read_tracked_in<S: ResultSink>(
        &self,
        permit: &ReadPermit,
        run_max: Option<Duration>,
        statements: &[Statement],
        sink: &mut S,
    ) -> TrackedRead {
        let control = Control::until(permit.until).within(run_max);
        self.read_for(Some(permit), statements, &control, sink)
    }

    fn read_for<S: ResultSink>(
        &self,
        permit: Option<&ReadPermit>,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> TrackedRead {
        let mut borrowed = self.borrowed.lock();
        let borrowed = borrowed.as_mut().expect("present until dropped");
        let shared = self.database.shared();
        let ran = borrowed.prepare(control);

        let reader = &mut borrowed.reader;
        reader.sql.take_volatile();
        reader.sql.take_rows_read();
        ffi::take_clock_was_read();
        lock(&self.wal).track();
        let ran = ran.and_then(|()| {
            let (ran, ended) = read_on(reader, shared, permit, statements, control, sink);
            ended.map_err(RunError::Storage).and(ran)
        });
        let mut pages = lock(&self.wal).take_tracked();
        pages.remove(&PageNo(1));

        borrowed.is_broken |= matches!(ran, Err(RunError::Storage(_)));
        TrackedRead {
            result: ran.map_err(|error| {
                sink.reset();
                read_error(error, shared, control)
            }),
            pages: pages.into_iter().collect(),
            is_volatile: reader.sql.take_volatile() | ffi::take_clock_was_read(),
            rows_read: reader.sql.take_rows_read(),
        }
    }
}

impl ViewReader {
    /// Loads the schema, so that its pages are not counted as those of the next read.
    fn prepare(&mut self, control: &Control) -> Result<(), RunError> {
        if self.is_broken {
            return Err(RunError::Storage(EngineError::of_code(
                "reset a reader",
                Code(Code::MISUSE),
            )));
        }
        self.reader.load_schema(control)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        lock(&self.wal).unpin();
        let borrowed = self.borrowed.get_mut().take();
        if let Some(borrowed) = borrowed.filter(|it| !it.is_broken && !std::thread::panicking()) {
            self.database
                .readers
                .attach(borrowed.reader, self.database.shared());
        }
    }
}

#[cfg(test)]
mod tests;
