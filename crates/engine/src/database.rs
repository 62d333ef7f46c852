//! A database as readers see it.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tidemark_host::DiskPath;
use tidemark_host::budget::Budget;
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::{LocalId, PAGE_SIZE, Position, Rules, Statement};

use crate::error::{EngineError, OpenError, ReadError};
use crate::files::genesis;
use crate::files::open_directory::{OpenDirectory, resolve};
use crate::files::positions_journal::Journal;
use crate::files::{self, MAIN_NEW, POSITIONS, at};
use crate::options::Options;
use crate::owner::Owner;
use crate::read::branch_view::{BranchView, StatePages};
use crate::read::read_queue::{ReadPermit, ReadQueue};
use crate::read::reader_wal::ReaderWal;
use crate::read::readers::{QUICK_SCHEMA_PAGES_MAX, Reader, Readers};
use crate::read::snapshot::{Snapshot, read_schema};
use crate::read::time_slices::CpuQueues;
use crate::sql::run_control::Control;
use crate::sql::{Access, RunError, RunOptions, Sql, Texts};
use crate::state::connection_pool::schema_to_share;
use crate::state::shared::Shared;

/// The two handles of an open database.
#[derive(Debug)]
pub struct Opened {
    pub database: Arc<Database>,
    pub owner: Owner,
}

/// The readers' handle of an open database.
///
/// The files stay open, and the directory stays marked as open, until this, the owner and all snapshots are dropped.
#[derive(Debug)]
pub struct Database {
    pub(crate) readers: Readers,
    pub(crate) read_queue: ReadQueue,
    /// A verification is running. Only one runs at a time.
    pub(crate) verifying: AtomicBool,
    shared: Arc<Shared>,
}

impl Database {
    /// Opens or creates the database in `directory`, and finds its position by matching the checksum of its pages. Without a match,
    /// reads fail. A large database uses its stored page hashes instead of a scan, so damage is detected only on a later read.
    pub fn open(directory: &DiskPath, id: LocalId, options: &Options) -> Result<Opened, OpenError> {
        let has_main = files::main_path(directory).exists();
        let is_new = !has_main && directory.create_dir().is_ok();
        if !has_main && !is_new && !directory.is_dir() {
            directory
                .create_dir_all()
                .map_err(at("create", directory))?;
        }
        let path = resolve(directory).map_err(at("resolve", directory))?;
        let claim = OpenDirectory::claim(&path).ok_or_else(|| OpenError::AlreadyOpen {
            directory: path.clone(),
        })?;
        // A start reads the internal databases before it replays the Raft log.
        match is_new && !id.is_internal() {
            true => create_files(&path, id)?,
            false => prepare_directory(&path, has_main)?,
        }
        let shared = Arc::new(Shared::open(id, path, options.clone(), claim)?);
        let owner = Owner::open(Arc::clone(&shared))?;
        Ok(Opened {
            database: Arc::new(Self {
                readers: Readers::default(),
                read_queue: ReadQueue::new(
                    options.readers_max,
                    CpuQueues::new(options.budget.sql_turns.clone()),
                ),
                verifying: AtomicBool::new(false),
                shared,
            }),
            owner,
        })
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns the budget of the node that has this database.
    pub fn budget(&self) -> &Budget {
        &self.shared.options.budget
    }

    pub fn id(&self) -> LocalId {
        self.shared.id
    }

    /// Returns the position that readers see. It is `None` while the database is unidentified.
    pub fn position(&self) -> Option<Position> {
        self.shared.position()
    }

    /// Whether some committed pages are only in memory, not yet in the WAL: see [`Owner::keep_dirty_pages`].
    pub fn has_dirty_pages(&self) -> bool {
        self.shared.has_dirty_pages()
    }

    /// Describes the first page that failed its hash check. Once there is one, all statements on these files fail.
    pub fn damage(&self) -> Option<&str> {
        self.shared.known.damage()
    }

    /// Lets a new branch serve reads while its own files are still empty: readers get `pages`, at `position`. The caller must have
    /// verified the checksum of the pages.
    pub fn show(&self, position: Position, pages: Arc<dyn StatePages>) {
        drop(self.shared.show(BranchView { position, pages }));
    }

    /// Returns the position that reads report: [`Database::position`], or that of the branch view while the files are empty.
    pub fn read_position(&self) -> Option<Position> {
        self.shared.read_position()
    }

    /// Runs read-only statements on one snapshot, streaming into the sink. Returns the snapshot's
    /// exact position.
    pub fn read<S: ResultSink>(
        &self,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> Result<Position, ReadError> {
        self.read_for(None, statements, control, sink)
    }

    /// Runs a read that [`Database::queue_read`] admitted. It stops at the permit's deadline, or after `run_max` if earlier.
    pub fn read_in<S: ResultSink>(
        &self,
        permit: &ReadPermit,
        run_max: Option<Duration>,
        statements: &[Statement],
        sink: &mut S,
    ) -> Result<Position, ReadError> {
        let control = Control::until(permit.until).within(run_max);
        self.read_for(Some(permit), statements, &control, sink)
    }

    fn read_for<S: ResultSink>(
        &self,
        permit: Option<&ReadPermit>,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> Result<Position, ReadError> {
        let shared = &self.shared;
        if shared.is_damaged() {
            return Err(shared.damaged_error());
        }
        if self.readers.last_use.get().is_none()
            && let Some(read) = self.read_on_shared(permit, statements, control, sink)
        {
            return read.map_err(|error| read_error(error, shared, control));
        }
        let readers_max = shared.options.readers_max;
        let mut reader = self
            .readers
            .acquire(shared, control)
            .map_err(|error| read_error(RunError::Storage(error), shared, control))?
            .ok_or(ReadError::Busy { readers_max })?;
        let pinned = reader.wal().pin();
        let position = pinned.map_err(|_| shared.damaged_error())?.position;
        let (ran, ended) = read_on(&mut reader, shared, permit, statements, control, sink);
        reader.wal().unpin();
        if ended.is_err() || matches!(ran, Err(RunError::Storage(_))) {
            reader.close();
        }
        match ran.and(ended.map_err(RunError::Storage)) {
            Ok(()) => Ok(position),
            Err(error) => {
                sink.reset();
                Err(read_error(error, shared, control))
            }
        }
    }

    /// Reads on a shared connection. Returns `None` if the request needs a private one.
    fn read_on_shared<S: ResultSink>(
        &self,
        permit: Option<&ReadPermit>,
        statements: &[Statement],
        control: &Control,
        sink: &mut S,
    ) -> Option<Result<Position, RunError>> {
        let shared = &self.shared;
        let (snapshot, schema) = schema_to_share(shared, &self.readers.last_use, statements, sink)?;
        let (pool, position) = (schema.pool()?, snapshot.position());
        let wal = ReaderWal::for_shared(Arc::clone(shared), snapshot);
        let wal = Arc::new(Mutex::new(wal));
        let sql = pool.take(shared, wal.clone(), Access::Read).ok()?;
        let mut reader = Reader { sql, wal };
        let (ran, ended) = read_on(&mut reader, shared, permit, statements, control, sink);
        let ran = ended.map_err(RunError::Storage).and(ran);
        let starts_over = reader.sql.connection().has_refused_as_shared();
        if !matches!(ran, Err(RunError::Storage(_))) {
            pool.give_back(reader.sql, Access::Read);
        }
        if starts_over || ran.is_err() {
            sink.reset();
        }
        (!starts_over).then_some(ran.map(|()| position))
    }

    /// Closes the private read connections that are not in use.
    pub fn close_idle_readers(&self) {
        self.readers.close_idle();
    }

    /// Whether the owner or a reader has a private connection.
    pub fn has_connections(&self) -> bool {
        self.readers.last_use.get().is_some() || self.shared.owner_use.get().is_some()
    }

    /// Takes a snapshot of the applied state, for reading its raw pages.
    pub fn snapshot(&self) -> Result<Snapshot, EngineError> {
        Snapshot::take(&self.shared)
    }

    /// Returns the size of the committed state in bytes.
    pub fn file_size(&self) -> u64 {
        u64::from(self.shared.pages()) * PAGE_SIZE as u64
    }

    /// Returns the bytes of the file without its free pages.
    pub fn used_size(&self) -> Result<u64, EngineError> {
        let (mut snapshot, mut first) = (self.snapshot()?, [0; PAGE_SIZE]);
        snapshot.page(tidemark_protocol::PageNo(1), &mut first)?;
        let pages = snapshot
            .page_count()
            .saturating_sub(crate::files::free_pages(&first));
        Ok(u64::from(pages) * PAGE_SIZE as u64)
    }

    /// Counts the tables, without SQLite's own. It parses no SQL, so that a corrupt database can still be described, restored and
    /// deleted. If the pages of the schema are malformed, it counts the tables before the fault.
    ///
    /// With a step limit, it fails on a large schema as a read does.
    pub fn table_count(&self, control: &Control) -> Result<u64, ReadError> {
        match self.count_tables(control) {
            Ok(_) if self.shared.is_damaged() => Err(self.shared.damaged_error()),
            counted => counted.map_err(|error| read_error(error, &self.shared, control)),
        }
    }

    fn count_tables(&self, control: &Control) -> Result<u64, RunError> {
        let snapshot = self.snapshot().map_err(RunError::Storage)?;
        let failed = |source: io::Error| at("read the schema of", &self.shared.path)(source);
        let is_late = || Instant::now() >= control.deadline;
        let read = |page, into: &mut _| match is_late() {
            true => Err(failed(io::ErrorKind::TimedOut.into())),
            false => snapshot.read(page, into),
        };
        let pages_max = match control.steps_max {
            Some(_) => QUICK_SCHEMA_PAGES_MAX,
            None => usize::MAX,
        };
        let mut count = 0;
        let walked = read_schema((&read, snapshot.page_count()), pages_max, &mut |row| {
            let start = row.name.get(..7).unwrap_or_default();
            count += u64::from(row.is_table && !start.eq_ignore_ascii_case(b"sqlite_"));
        });
        let Err(tidemark_rows::Error::Read { source, .. }) = walked else {
            return Ok(count);
        };
        Err(if source.kind() == io::ErrorKind::FileTooLarge {
            RunError::Budget
        } else if is_late() {
            RunError::Deadline
        } else {
            RunError::Storage(failed(source))
        })
    }
}

/// Gives a new directory the files of an empty database. Their names become durable when the WAL is first synced.
///
/// A power loss before that may remove `main.db` or empty the journal. The next open makes either anew, and the Raft log still has all
/// transactions. Only a torn `main.db` would look like damage, so its content is synced before it gets its name.
fn create_files(directory: &DiskPath, id: LocalId) -> Result<(), EngineError> {
    let (new, main) = (directory.join(MAIN_NEW), files::main_path(directory));
    let write = || {
        let file = new.create()?;
        file.write_all_at(&genesis::PAGE, 0)?;
        file.sync_data()?;
        new.rename(&main)
    };
    write().map_err(at("create", &main))?;
    Journal::create_unsynced(directory, id, genesis::position())
}

/// Removes what a crash has left in the directory, and gives it a database file if it has none.
fn prepare_directory(directory: &DiskPath, has_main: bool) -> Result<(), OpenError> {
    for left_over in [MAIN_NEW.to_owned(), format!("{POSITIONS}.new")] {
        files::remove(&directory.join(left_over))?;
    }
    let main = files::main_path(directory);
    if !has_main && !main.try_exists().map_err(at("look for", &main))? {
        // Without a database file, any WAL or journal here belongs to an earlier database.
        files::remove_side_files(directory)?;
        files::remove(&directory.join(POSITIONS))?;
        files::replace(directory, files::MAIN, &genesis::PAGE)?;
        if let Some(parent) = directory.parent() {
            files::sync_directory(&parent)?;
        }
    }
    Ok(())
}

/// Runs the statements on the pinned snapshot, in a transaction of their own. Returns their result, and that of ending the transaction.
pub(crate) fn read_on<S: ResultSink>(
    reader: &mut Reader,
    shared: &Shared,
    permit: Option<&ReadPermit>,
    statements: &[Statement],
    control: &Control,
    sink: &mut S,
) -> (Result<(), RunError>, Result<(), EngineError>) {
    if let Err(error) = reader.load_schema(control) {
        return (Err(error), Ok(()));
    }
    let is_single = Sql::is_single(statements);
    if !is_single && let Err(error) = reader.sql.begin_read() {
        return (Err(RunError::Storage(error)), Ok(()));
    }
    let ran = run_on(reader, shared, permit, statements, (control, false), sink);
    let sql = &mut reader.sql;
    let ended = if is_single { Ok(()) } else { sql.roll_back() };
    (ran, ended.and_then(|()| sql.reset_settings()))
}

/// Runs the statements in the reader's transaction, if any. With `stays_open`, that transaction continues afterwards.
pub(crate) fn run_on<S: ResultSink>(
    reader: &mut Reader,
    shared: &Shared,
    permit: Option<&ReadPermit>,
    statements: &[Statement],
    (control, stays_open): (&Control, bool),
    sink: &mut S,
) -> Result<(), RunError> {
    let pinned = reader
        .wal()
        .pinned()
        .expect("the caller has pinned a snapshot");
    let sql = &mut reader.sql;
    let options = RunOptions {
        pages: pinned.pages,
        seq: pinned.position.seq,
        stays_open,
        ..RunOptions::new(Access::Read, Rules::Request, control)
    };
    // A read with a step limit or a brief permit runs on a thread that other work is waiting for.
    let is_awaited = control.steps_max.is_some() || permit.is_some_and(|permit| permit.is_brief);
    sql.connection().set_urgent(is_awaited);
    if let Some(permit) = permit {
        let cancellation = permit.cancellation.clone();
        sql.connection().cancel_on(Some(cancellation));
        let turns = permit.turns.as_ref();
        sql.connection()
            .set_time_slicer(turns.map(|it| it.begin(control.deadline)));
    }
    let ran = sql.run(Texts::of(statements), options, sink).map(|_| ());
    if permit.is_some() {
        sql.connection().cancel_on(None);
        sql.connection().set_time_slicer(None);
    }
    // Check even after a success: some SQLite modules ignore a failed page read.
    if shared.is_damaged()
        && let Some(damage) = shared.known.error()
    {
        return Err(RunError::Storage(damage));
    }
    ran
}

pub(crate) fn read_error(error: RunError, shared: &Shared, control: &Control) -> ReadError {
    match error {
        _ if shared.is_damaged() => shared.damaged_error(),
        RunError::NotReadOnly { statement } => ReadError::NotReadOnly { statement },
        RunError::Forbidden { .. } => unreachable!("statements of readers change no schema"),
        RunError::Sql(error) => error.into(),
        RunError::Answer(limit) => limit.into(),
        RunError::Budget => ReadError::Budget {
            steps_max: control.steps_max.unwrap_or_default(),
        },
        RunError::Deadline => ReadError::Deadline,
        // The database's position is unknown, so no snapshot could be taken.
        RunError::Storage(_) if shared.position().is_none() => shared.damaged_error(),
        RunError::Storage(error) => error.into(),
    }
}
