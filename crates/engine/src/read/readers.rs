//! A database's private reader connections.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};
use tidemark_protocol::Position;

use crate::error::EngineError;
use crate::options::Options;
use crate::read::reader_wal::ReaderWal;
use crate::sql::run_control::Control;
use crate::sql::{RunError, Sql};
use crate::state::idle::LastUse;
use crate::state::shared::Shared;

/// A schema with more pages takes too long to load for a read with a step limit.
pub(crate) const QUICK_SCHEMA_PAGES_MAX: usize = 16;

/// A read-only connection, and the virtual WAL that knows the position of its snapshot.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) sql: Sql,
    pub(crate) wal: Arc<std::sync::Mutex<ReaderWal>>,
}

impl Reader {
    pub(crate) fn open(shared: &Arc<Shared>) -> Result<Self, EngineError> {
        let wal = Arc::new(std::sync::Mutex::new(ReaderWal::new(shared.clone())));
        let mut sql = shared.connect(wal.clone())?;
        sql.set_read_only()?;
        Ok(Self { sql, wal })
    }

    pub(crate) fn wal(&self) -> MutexGuard<'_, ReaderWal> {
        lock(&self.wal)
    }

    /// Pins the applied state, and gives the connection its schema. The state stays pinned even after a failure.
    pub(crate) fn pin_and_load_schema(&mut self, control: &Control) -> Result<Position, RunError> {
        let pinned = self.wal().pin().map_err(RunError::Storage)?;
        self.load_schema(control).map(|()| pinned.position)
    }

    /// Gives the connection the schema of the pinned snapshot. Call this before the first statement of each transaction.
    #[inline]
    pub(crate) fn load_schema(&mut self, control: &Control) -> Result<(), RunError> {
        match self.sql.has_schema() && self.wal().has_same_schema() {
            true => Ok(()),
            false => self.load_schema_anew(control),
        }
    }

    #[cold]
    fn load_schema_anew(&mut self, control: &Control) -> Result<(), RunError> {
        if self.sql.connection().is_shared() {
            return self.sql.load_schema();
        }
        if control.steps_max.is_some() && self.wal().has_schema_above(QUICK_SCHEMA_PAGES_MAX) {
            return Err(RunError::Budget);
        }
        self.wal().track();
        let loaded = self.sql.load_schema_anew();
        self.wal().note_schema();
        loaded
    }

    /// Reserves the memory that the reader keeps while idle. Returns false if the budget does not allow it.
    fn may_stay_open(&mut self) -> bool {
        self.sql.resize_cache();
        self.sql.connection().reserve_or_empty_cache();
        self.sql.connection().may_stay_open()
    }
}

/// Locks a reader's WAL, ignoring poison. After a panic SQLite's own calls to the WAL fail, which closes the reader.
pub(super) fn lock(wal: &std::sync::Mutex<ReaderWal>) -> MutexGuard<'_, ReaderWal> {
    wal.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the current limit on a database's read connections. Each holds a parsed schema, so when schemas exceed their memory budget
/// the limit is one. A long read may open a second, so that one remains for short reads.
fn readers_max(options: &Options, control: &Control) -> usize {
    if options.budget.are_schemas_too_large() {
        return 1 + usize::from(control.steps_max.is_none() && options.readers_max > 1);
    }
    options.readers_max.max(1)
}

#[derive(Debug, Default)]
pub(crate) struct Readers {
    state: Mutex<State>,
    freed: Condvar,
    pub(crate) last_use: LastUse,
}

#[derive(Debug, Default)]
struct State {
    #[expect(
        clippy::vec_box,
        reason = "a reader is large, and each read moves one several times"
    )]
    idle: Vec<Box<Reader>>,
    open: usize,
}

/// A borrowed reader. It returns to the pool when it is dropped, unless it was closed or the node has no memory for it.
#[derive(Debug)]
pub(crate) struct PooledReader<'pool> {
    readers: &'pool Readers,
    reader: Option<Box<Reader>>,
}

impl PooledReader<'_> {
    /// Closes the reader instead of giving it back.
    pub(crate) fn close(mut self) {
        self.reader = None;
    }
}

impl Deref for PooledReader<'_> {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        self.reader.as_ref().expect("present until dropped")
    }
}

impl DerefMut for PooledReader<'_> {
    fn deref_mut(&mut self) -> &mut Reader {
        self.reader.as_mut().expect("present until dropped")
    }
}

impl Drop for PooledReader<'_> {
    fn drop(&mut self) {
        let is_kept =
            |reader: &mut Box<Reader>| !std::thread::panicking() && reader.may_stay_open();
        let reader = self.reader.take_if(is_kept);
        self.reader = None;
        let mut state = self.readers.state.lock();
        // A reader that is not reused was already dropped above, outside the lock.
        match reader {
            Some(reader) => state.idle.push(reader),
            None => self.readers.note_closed(&mut state, 1),
        }
        drop(state);
        // This makes no system call unless a thread waits.
        self.readers.freed.notify_one();
    }
}

impl Readers {
    /// Takes an idle reader, opens one, or waits for one. Returns `None` if all were busy until the deadline.
    pub(crate) fn acquire(
        &self,
        shared: &Arc<Shared>,
        control: &Control,
    ) -> Result<Option<PooledReader<'_>>, EngineError> {
        let mut state = self.state.lock();
        loop {
            self.last_use.note(&shared.options.budget);
            // The reader that was used last has the warmest cache.
            if let Some(reader) = state.idle.pop() {
                return Ok(Some(PooledReader {
                    readers: self,
                    reader: Some(reader),
                }));
            }
            if state.open < readers_max(&shared.options, control) {
                state.open += 1;
                drop(state);
                // Dropping this decrements `open` if the reader cannot be opened.
                let mut lease = PooledReader {
                    readers: self,
                    reader: None,
                };
                lease.reader = Some(Box::new(Reader::open(shared)?));
                return Ok(Some(lease));
            }
            let wait = control.deadline.saturating_duration_since(Instant::now());
            if wait.is_zero() {
                return Ok(None);
            }
            self.freed.wait_for(&mut state, wait);
        }
    }

    /// Takes an idle reader or opens one. It no longer counts against the pool's limit.
    pub(crate) fn detach(&self, shared: &Arc<Shared>) -> Result<Reader, EngineError> {
        let idle = {
            let mut state = self.state.lock();
            let idle = state.idle.pop();
            state.open -= usize::from(idle.is_some());
            idle
        };
        match idle {
            Some(reader) => Ok(*reader),
            None => Reader::open(shared),
        }
    }

    fn note_closed(&self, state: &mut State, count: usize) {
        state.open -= count;
        if state.open == 0 {
            self.last_use.clear();
        }
    }

    /// Closes the idle readers.
    pub(crate) fn close_idle(&self) {
        let mut state = self.state.lock();
        let idle = std::mem::take(&mut state.idle);
        self.note_closed(&mut state, idle.len());
        // Unlock first, so that the readers are closed outside the lock.
        drop(state);
    }

    /// Adds a reader without a transaction to the pool, or closes it if the pool is full.
    pub(crate) fn attach(&self, mut reader: Reader, shared: &Shared) {
        let may_stay = reader.may_stay_open();
        let mut state = self.state.lock();
        if !may_stay || state.open >= shared.options.readers_max {
            // Closing does I/O, so it happens outside the lock.
            drop(state);
            drop(reader);
            return;
        }
        self.last_use.note(&shared.options.budget);
        state.open += 1;
        state.idle.push(Box::new(reader));
        drop(state);
        self.freed.notify_one();
    }
}
