//! The pool of reader connections.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tidemark_protocol::Position;

use crate::control::Control;
use crate::error::EngineError;
use crate::ffi::{Connection, Setup, VirtualWal};
use crate::files;
use crate::idle::open_files;
use crate::options::Options;
use crate::reader_wal::ReaderWal;
use crate::shared::{Located, Shared};
use crate::sql::{Sql, engine_error};

/// A connection that only reads, and the WAL that knows where it stands.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) sql: Sql,
    pub(crate) probe: Arc<std::sync::Mutex<ReaderWal>>,
}

impl Reader {
    /// Opens one.
    pub(crate) fn open(shared: &Arc<Shared>) -> Result<Self, EngineError> {
        // It reads the schema, which may be damaged.
        Self::connect(shared).map_err(|error| shared.known.error().unwrap_or(error))
    }

    fn connect(shared: &Arc<Shared>) -> Result<Self, EngineError> {
        let options = &shared.options;
        let probe = Arc::new(std::sync::Mutex::new(ReaderWal::new(shared.clone())));
        let setup = Setup {
            exclusive: options.exclusive,
            limits: &options.limits,
            // Readers wait for nobody but, at the first read, for recovery.
            busy_timeout: Duration::from_secs(1),
        };
        let main = files::main_path(&shared.path);
        let connection = Connection::open(&main, probe.clone(), &setup).map_err(|code| {
            let message = code.name().to_owned();
            EngineError::Sqlite {
                doing: "open a reader",
                message,
                code: code.0,
            }
        })?;
        let mut sql = Sql::new(connection, options.statements_cached);
        sql.set_cache(options.cache_kib)?;
        sql.set_read_only()?;
        if probe.lock().is_ok_and(|mut probe| probe.inner().is_err()) {
            // SQLite takes a file without bytes for a new database, which has no WAL.
            let code = shared.known.found("main.db is empty");
            return Err(engine_error(sql.connection(), code, "open a reader"));
        }
        Ok(Self { sql, probe })
    }

    /// The snapshot it has, or had last.
    pub(crate) fn located(&self) -> Option<Located> {
        self.probe.lock().ok().and_then(|probe| probe.located())
    }

    /// Forgets which snapshot it had.
    pub(crate) fn forget(&self) {
        if let Ok(mut probe) = self.probe.lock() {
            probe.forget();
        }
    }

    /// Position of the snapshot it has, or had last.
    pub(crate) fn position(&self) -> Option<Position> {
        self.located().map(|located| located.position)
    }
}

/// As many as a database may have now, for a read with these bounds. One that runs long has a place that counts
/// (see `read_queue`), and beside it there must be a reader for short ones.
fn readers_max(options: &Options, control: &Control) -> usize {
    if control.steps_max.is_some() && open_files() > options.files_max {
        return 1;
    }
    options.readers_max.max(1)
}

/// Readers at rest, and how many there are.
#[derive(Debug)]
pub(crate) struct Readers {
    state: Mutex<State>,
    freed: Condvar,
}

#[derive(Debug)]
struct State {
    #[expect(
        clippy::vec_box,
        reason = "a reader is large, and each read moves one several times"
    )]
    idle: Vec<Box<Reader>>,
    open: usize,
    /// Threads that wait for one. It spares each read a system call when no thread waits.
    waiting: usize,
}

/// A reader on loan. Goes back to the pool when dropped, unless it broke.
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
        let reader = self.reader.take().filter(|_| !std::thread::panicking());
        let mut state = self.readers.state();
        // One that broke was closed by now, without the lock.
        match reader {
            Some(reader) => state.idle.push(reader),
            None => state.open -= 1,
        }
        let is_awaited = state.waiting > 0;
        drop(state);
        if is_awaited {
            self.readers.freed.notify_one();
        }
    }
}

impl Readers {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::new(State {
                idle: Vec::new(),
                open: 0,
                waiting: 0,
            }),
            freed: Condvar::new(),
        }
    }

    /// Takes a reader, opening one or waiting for one. `None`: all were busy until the deadline.
    pub(crate) fn acquire(
        &self,
        shared: &Arc<Shared>,
        control: &Control,
    ) -> Result<Option<PooledReader<'_>>, EngineError> {
        let mut state = self.state();
        loop {
            // The one used last: its cache is warm.
            if let Some(reader) = state.idle.pop() {
                return Ok(Some(PooledReader {
                    readers: self,
                    reader: Some(reader),
                }));
            }
            if state.open < readers_max(&shared.options, control) {
                state.open += 1;
                drop(state);
                // Counts the reader out again if it cannot be opened.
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
            state.waiting += 1;
            self.freed.wait_for(&mut state, wait);
            state.waiting -= 1;
        }
    }

    /// Takes one out of the pool, or opens one: it does not count among them any more.
    pub(crate) fn detach(&self, shared: &Arc<Shared>) -> Result<Reader, EngineError> {
        let idle = {
            let mut state = self.state();
            let idle = state.idle.pop();
            state.open -= usize::from(idle.is_some());
            idle
        };
        match idle {
            Some(reader) => Ok(*reader),
            None => Reader::open(shared),
        }
    }

    /// Puts one into the pool, at rest as it is, or closes it if there are enough.
    pub(crate) fn attach(&self, reader: Reader, readers_max: usize) {
        let mut state = self.state();
        if state.open >= readers_max {
            // Closing is file work, and not for under the lock.
            drop(state);
            drop(reader);
            return;
        }
        state.open += 1;
        drop(state);
        drop(PooledReader {
            readers: self,
            reader: Some(Box::new(reader)),
        });
    }

    /// Closes all that are at rest.
    pub(crate) fn close_idle(&self) {
        let idle = {
            let mut state = self.state();
            let idle = std::mem::take(&mut state.idle);
            state.open -= idle.len();
            idle
        };
        drop(idle);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
