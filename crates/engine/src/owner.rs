//! The owner: the one place where a database changes.
//!
//! On a primary:
//!
//! 1. [`Owner::execute`] runs a request inside `BEGIN IMMEDIATE … COMMIT` on the tip. SQLite hands the
//!    changed pages to the overlay; hashing them gives the next position; the record is encoded once,
//!    and its bytes are what the overlay keeps, the log stores and the replicas receive.
//! 2. The cell commits the record, elsewhere.
//! 3. [`Owner::acknowledge`] applies it, with all before it, to the WAL file: readers see it.
//!    [`Owner::discard`] drops what will never be acknowledged.
//!
//! On a follower or replica [`Owner::apply`] does the same from records: it checks the chain, computes
//! each checksum before anything is written, and injects once.
//!
//! # What is on disk when
//!
//! An apply or an injection writes a journal entry and WAL frames, and syncs neither: the log is what
//! makes a transaction durable. A process that dies loses nothing of either. A power loss may take any
//! tail of both; the content is then some state since the last checkpoint, or, if the journal's tail is
//! gone too, an unidentified one, and [`Owner::replay`] from [`Owner::durable`] on repairs it.
//!
//! A checkpoint syncs the WAL before it copies the first page, so that a torn copy can be repeated from
//! the WAL, and syncs the database file at its end; only then is the journal rewritten (see there), and
//! only then does [`Owner::durable`] move. When the WAL starts over, SQLite writes and syncs its new
//! header first.
//!
//! Before a large one a [`Copier`](crate::Copier) does most of that on another thread. The owner writes on meanwhile, and makes
//! no checkpoint until that has ended.
//!
//! A transaction that reads a damaged page fails as a whole ([`crate::known_hashes`]). A checkpoint stops before such a page, and leaves
//! the files as a crash would.
//!
//! A failed write or sync is final: the owner refuses everything from then on until the database is
//! opened again, because nobody can tell what the files hold.

mod apply;
mod backfill;
mod checkpoint;
mod interactive;
mod invariants;
mod open;
mod restore;
mod script;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard};

use tidemark_protocol::render::{Interest, ResultSink};
use tidemark_protocol::transaction::{
    RECORD_BYTES_MAX, TRANSACTION_BYTES_MAX, TransactionError, TransactionHeader,
};
use tidemark_protocol::{
    PAGE_SIZE, PageNo, Position, Right, Rights, Rules, Seq, Statement, Transaction,
    TransactionBuilder, with_causes,
};

use self::backfill::BackfillState;
pub use self::checkpoint::{CheckpointMode, CheckpointReport};
use self::interactive::Interactive;
use self::open::{Hashed, hash_all, identify, take_over};
use self::script::{Given, Script};
use crate::control::{Control, Stamp};
use crate::error::{EngineError, ExecuteError, OpenError};
use crate::ffi::{Code, Connection, InnerWal, Setup, VirtualWal, WalKey};
use crate::files;
use crate::hash::{Ahead, Change, LOCK_PAGE, PageHashes};
use crate::overlay::Overlay;
use crate::positions_journal::Journal;
use crate::shared::Shared;
use crate::sql::{Access, Ran, RunError, RunOptions, Sql};
use crate::sql_file::SqlFile;

/// Fewest differing pages of the tip that are worth a sweep.
const TIP_PAGES_SWEPT: usize = 4096;

/// The one owner of all writes, injections and checkpoints of a database. `Send`, not `Sync`.
#[derive(Debug)]
pub struct Owner {
    sql: Sql,
    wal: Arc<Mutex<Overlay>>,
    shared: Arc<Shared>,
    journal: Journal,
    /// The hashes from the acknowledged state to the tip.
    tip: Ahead,
    /// When the tip has this many differences, those that are none any more are sought.
    tip_pages_next_sweep: usize,
    /// What each pending transaction does to the hashes, oldest first.
    changes: VecDeque<Change>,
    /// What readers see; `None` while unidentified.
    acknowledged: Option<Position>,
    /// The newest snapshot of the WAL.
    wal_key: WalKey,
    copying: BackfillState,
    /// The content is at no position, whatever it is.
    is_marked: bool,
    /// The connection's settings are made. They need a readable schema.
    is_set_up: bool,
    poison: Option<String>,
    /// The transaction that stays open, if there is one.
    interactive: Option<Interactive>,
    _not_sync: PhantomData<Cell<()>>,
}

impl Owner {
    /// Opens the files, hashes every page, unless somebody knows the hashes, and identifies the position.
    pub(crate) fn open(shared: Arc<Shared>, known: Option<PageHashes>) -> Result<Self, OpenError> {
        let options = &shared.options;
        let main = files::main_path(&shared.path);
        let mut wal = Overlay::default();
        wal.keep_in(&shared.path);
        let wal = Arc::new(Mutex::new(wal));
        let setup = Setup {
            exclusive: options.exclusive,
            limits: &options.limits,
            busy_timeout: options.checkpoint_wait,
        };
        let failed = |doing, message: String, code: Code| match code.primary() {
            Code::NOTADB | Code::CORRUPT => OpenError::NotADatabase {
                path: main.clone(),
                reason: message,
            },
            _ => EngineError::Sqlite {
                doing,
                message,
                code: code.0,
            }
            .into(),
        };
        let connection = Connection::open(&main, wal.clone(), &setup)
            .map_err(|code| failed("open", code.name().to_owned(), code))?;
        // The first transaction opens the WAL and recovers it; this one needs no schema.
        connection
            .run_internal(c"PRAGMA user_version")
            .map_err(|code| failed("read", connection.message(), code))?;
        let hashed = {
            let mut wal = wal.lock().expect("nobody else has this lock yet");
            let hashed = match known {
                Some(hashes) => take_over(&mut wal, hashes),
                None => hash_all(&mut wal),
            };
            hashed.map_err(|code| failed("hash pages", code.name().to_owned(), code))?
        };
        let (hashes, key) = match hashed {
            Hashed::All(hashes, key) => (hashes, key),
            Hashed::Absent { pages, present } => {
                return Err(OpenError::NotADatabase {
                    path: main,
                    reason: format!(
                        "it should have {pages} pages, but with its log it has {present} at most"
                    ),
                });
            }
        };
        let (journal, identified) = identify(&shared, &hashes)?;
        let is_marked = files::is_marked(&shared.path);
        let acknowledged = identified.filter(|_| !is_marked);
        let (tip, pages) = (Ahead::of(&hashes), hashes.page_count());
        shared.known.begin(hashes);
        wal.lock()
            .expect("nobody else has this lock yet")
            .compare_with(Arc::clone(&shared.known));
        shared.record(key, acknowledged, pages);
        let sql = Sql::new(connection, options.statements_cached);
        let mut owner = Self {
            sql,
            wal,
            journal,
            tip,
            tip_pages_next_sweep: TIP_PAGES_SWEPT,
            changes: VecDeque::new(),
            acknowledged,
            wal_key: key,
            copying: BackfillState::after(key),
            is_marked,
            is_set_up: false,
            poison: None,
            interactive: None,
            shared,
            _not_sync: PhantomData,
        };
        owner.set_up()?;
        Ok(owner)
    }

    /// The acknowledged state: what readers see. `None` while unidentified.
    pub fn position(&self) -> Option<Position> {
        self.acknowledged
    }

    /// The state including transactions that await acknowledgement. `None` while unidentified.
    pub fn tip(&self) -> Option<Position> {
        let pending = self
            .wal
            .lock()
            .ok()?
            .pending()
            .back()
            .map(|last| last.header().next);
        pending.or(self.acknowledged)
    }

    /// Has `pulse` called every now and then, some hundred steps apart, while statements run, by the thread that
    /// runs them: for what must not wait until they end. It can be set once.
    pub fn set_pulse(&self, pulse: impl Fn() + Send + 'static) {
        self.sql.connection().set_pulse(Box::new(pulse));
    }

    /// Runs statements as one transaction on top of the tip. The change stays in memory, invisible to
    /// readers, until acknowledged. `None`: nothing was written; the answer depends on the tip.
    ///
    /// Whatever fails, nothing happened. A `VACUUM` by itself is a transaction like any other, whose record holds the
    /// whole database.
    pub fn execute<S: ResultSink>(
        &mut self,
        statements: &[Statement],
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        self.execute_under(
            Rules::Request,
            Rights::ALL,
            statements,
            stamp,
            control,
            sink,
        )
    }

    /// As [`Owner::execute`], with the statements taken by `rules`, of a client that has these `rights`. One that may not
    /// write gets nowhere here, whatever the statements are: SQLite calls some read-only that write by the way.
    pub fn execute_under<S: ResultSink>(
        &mut self,
        rules: Rules,
        rights: Rights,
        statements: &[Statement],
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let given = Given::Statements(statements);
        self.execute_given((rules, given), rights, stamp, control, sink)
    }

    /// As [`Owner::execute_under`] with the text of a file, under [`Rules::Script`].
    pub fn execute_file<S: ResultSink>(
        &mut self,
        file: &SqlFile,
        rights: Rights,
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let given = (Rules::Script, Given::File(file));
        self.execute_given(given, rights, stamp, control, sink)
    }

    fn execute_given<S: ResultSink>(
        &mut self,
        given: (Rules, Given<'_>),
        rights: Rights,
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let right = Right::Write;
        if !rights.has(right) {
            return Err(ExecuteError::Forbidden { right });
        }
        self.end_abandoned()?;
        let base = self.ready_to_write()?;
        let ran = self.run_transaction(given, (base.seq, rights), control, sink);
        let sealed = self.settle(ran, control).inspect_err(|_| sink.reset())?;
        let Some((pages, pages_after)) = sealed else {
            return Ok(None);
        };
        self.record(base, pages, pages_after, stamp, sink.recorded())
            .map(Some)
            .inspect_err(|_| sink.reset())
    }

    /// Checks that a transaction may begin and returns the state it begins on. It is bounded like that of a request.
    fn ready_to_write(&self) -> Result<Position, ExecuteError> {
        self.check_poison()?;
        self.check_sound()?;
        let base = self.tip().ok_or(ExecuteError::Damaged {
            database: self.shared.id,
        })?;
        let (bytes, max) = (self.overlay_bytes(), self.shared.options.overlay_bytes_max);
        if bytes >= max {
            return Err(ExecuteError::Backlog { bytes, max });
        }
        self.lock()?.bound(TRANSACTION_BYTES_MAX);
        Ok(base)
    }

    /// Undoes the transaction that stays open, or what a request left behind that panicked on its way, in its sink
    /// perhaps.
    fn end_abandoned(&mut self) -> Result<(), EngineError> {
        self.interactive = None;
        if self.sql.is_at_rest() {
            return Ok(());
        }
        let ended = self.sql.roll_back().and_then(|()| self.sql.switch_back());
        if let Err(error) = ended {
            return Err(self.poison(error));
        }
        let mut wal = self.lock()?;
        if wal.take_sealed().is_some() {
            wal.invalidate();
        }
        Ok(())
    }

    /// Leaves the connection without a transaction and takes what was committed.
    fn settle(
        &mut self,
        ran: Result<(), RunError>,
        control: &Control,
    ) -> Result<Option<(TransactionBuilder, u32)>, ExecuteError> {
        // Some of SQLite's modules go on after a page could not be read.
        let ran = self
            .shared
            .known
            .error()
            .map_or(ran, |damage| Err(RunError::Storage(damage)));
        let rolled_back = if ran.is_err() {
            self.sql.roll_back()
        } else {
            Ok(())
        };
        if let Err(error) = rolled_back.and_then(|()| self.sql.switch_back()) {
            return Err(self.poison(error).into());
        }
        let sealed = self.lock()?.take_sealed();
        match ran {
            Ok(()) => Ok(sealed),
            Err(error) => {
                if sealed.is_some() {
                    // SQLite believes it committed; what its cache holds will never be.
                    self.lock()?.invalidate();
                }
                Err(self.execute_error(error, control))
            }
        }
    }

    fn run_transaction<S: ResultSink>(
        &mut self,
        (rules, given): (Rules, Given<'_>),
        (seq, rights): (Seq, Rights),
        control: &Control,
        sink: &mut S,
    ) -> Result<(), RunError> {
        let is_vacuum = rules == Rules::Request
            && matches!(given, Given::Statements(statements) if self.sql.is_vacuum(statements))
            && sink.interest() != Interest::Description;
        if is_vacuum || rules == Rules::Script {
            let mut wal = self.lock().map_err(RunError::Storage)?;
            wal.bound(RECORD_BYTES_MAX);
        }
        let pages = self.tip.page_count();
        let limits = &self.shared.options.limits;
        let statement_bytes_max = match rules {
            Rules::Request => limits.sql_length,
            Rules::Script => limits.script_sql_length(),
        };
        let connection = self.sql.connection();
        connection.set_statement_bytes_max(statement_bytes_max);
        let script = Script::new(rules, given).map_err(|source| {
            RunError::Storage(EngineError::Io {
                doing: "read a file of SQL for",
                path: self.shared.path.clone(),
                source,
            })
        })?;
        if !is_vacuum {
            self.sql.begin_write().map_err(RunError::Storage)?;
        }
        self.sql.forget_savepoints();
        let wal = Arc::clone(&self.wal);
        let terms = RunOptions {
            access: Access::Write,
            rules,
            rights,
            control,
            pages_known: &|| pages,
            seq_known: &|| seq,
            between: &|| release_savepoints(&wal),
            stands: false,
        };
        script.make_numbers(self.sql.connection(), rights)?;
        let ran = self.sql.run(script.texts(), terms, sink);
        let ran = ran.and_then(|ran| {
            script.make_tables(self.sql.connection(), rights, control)?;
            Ok(ran)
        });
        let Ran {
            count,
            unended,
            is_void,
        } = ran.map_err(|error| script.place(error))?;
        if is_void {
            self.sql.roll_back().map_err(RunError::Storage)?;
        } else if !is_vacuum {
            self.commit_for(count - 1, sink)?;
        }
        if let Some(last) = unended {
            let sealed = self.lock().map_err(RunError::Storage)?.sealed_pages();
            last.end(sealed.unwrap_or(pages), sink)?;
        }
        Ok(())
    }

    /// Commits a request. Full-text search writes rows then, and a deferred constraint may fail: both count for the client.
    fn commit_for<S: ResultSink>(
        &mut self,
        statement: usize,
        sink: &mut S,
    ) -> Result<(), RunError> {
        let mut committed = self.sql.commit(statement);
        if let Some(state) = sink.connection() {
            state.counters = self.sql.connection().counters();
            if let Err(RunError::Sql(error)) = &mut committed {
                let mut state = state.clone();
                if statement == 0 {
                    // Outside of a transaction SQLite fails the statement itself, which then counts no rows.
                    let counters = &mut state.counters;
                    let changes = std::mem::take(&mut counters.changes);
                    counters.total_changes = counters.total_changes.wrapping_sub(changes);
                }
                error.connection = Some(Box::new(state));
            }
        }
        committed
    }

    /// Makes the record of a transaction that SQLite has committed into the overlay.
    fn record(
        &mut self,
        base: Position,
        mut pages: TransactionBuilder,
        pages_after: u32,
        stamp: &Stamp,
        answer: &[u8],
    ) -> Result<Transaction, ExecuteError> {
        if let Err(source) = self.fill_growth(&mut pages, pages_after) {
            self.lock()?.invalidate();
            return Err(self.no_room(source));
        }
        let images = (0..pages.image_count()).map(|index| pages.image(index));
        let change = Change::new(images, pages_after);
        self.tip.advance(&self.shared.known.read().newest, &change);
        let next = Position {
            epoch: base.epoch,
            seq: Seq(base.seq.max(stamp.after).0 + 1),
            checksum: self.tip.checksum(),
        };
        let header = TransactionHeader {
            database: self.shared.id,
            base,
            next,
            request: stamp.request,
            proposed_at_ms: stamp.proposed_at_ms,
            pages_after,
        };
        let bytes = pages.byte_count();
        let transaction = match pages.finish(header, answer) {
            Ok(transaction) => transaction,
            Err(error) => {
                self.lock()?.invalidate();
                self.tip = Ahead::after(&self.shared.known.read().newest, &self.changes);
                if let TransactionError::Room { reason } = error {
                    return Err(self.no_room(io::Error::other(reason)));
                }
                let max = RECORD_BYTES_MAX;
                return Err(ExecuteError::TooLarge { bytes, max });
            }
        };
        self.changes.push_back(change);
        self.lock()?.push(transaction.clone());
        self.check()?;
        Ok(transaction)
    }

    /// A large transaction cannot be kept in a file.
    fn no_room(&self, source: io::Error) -> ExecuteError {
        EngineError::Io {
            doing: "keep a large transaction beside",
            path: self.shared.path.clone(),
            source,
        }
        .into()
    }

    /// Every page by which the database grows must be in the record, or copies that once had more pages
    /// would differ from those that never had. SQLite writes them all; this makes sure.
    fn fill_growth(&self, pages: &mut TransactionBuilder, pages_after: u32) -> io::Result<()> {
        if pages_after <= self.tip.page_count() {
            return Ok(());
        }
        let grown = (self.tip.page_count() + 1..=pages_after).map(PageNo);
        let missing: Vec<PageNo> = {
            let given: std::collections::HashSet<PageNo> = (0..pages.image_count())
                .map(|index| pages.image(index).0)
                .collect();
            grown
                .filter(|page| *page != LOCK_PAGE && !given.contains(page))
                .collect()
        };
        if missing.is_empty() {
            return Ok(());
        }
        for page in missing {
            pages.try_push(page, &[0; PAGE_SIZE])?;
        }
        pages.compact(pages_after)
    }

    /// Frames in the WAL file's current generation.
    pub fn wal_frames(&self) -> u32 {
        self.wal_key.frames()
    }

    /// Bytes of transactions that await acknowledgement.
    pub fn overlay_bytes(&self) -> usize {
        self.wal.lock().map_or(0, |wal| wal.bytes())
    }

    /// The last position known to be durable in the database file: the log may be purged up to here.
    /// While unidentified: where a replay has to start.
    pub fn durable(&self) -> Position {
        self.journal.durable()
    }

    /// The hash of every page of the acknowledged state, page 1 first, as read at open and kept up to
    /// date since; of an unidentified state too. For finding the pages in which two copies differ.
    pub fn page_hashes(&self) -> Vec<u64> {
        self.shared.known.read().newest.as_slice().to_vec()
    }

    /// Reads a page as the files hold it, without what awaits acknowledgement; of an unidentified state
    /// too.
    pub fn page(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), EngineError> {
        self.check_poison()?;
        let within = self.is_interactive();
        let mut wal = self.lock()?;
        let read = if within {
            // The snapshot of the open transaction, which is the newest: nothing was applied since.
            wal.read_page(page, into)
        } else {
            wal.inner().and_then(InnerWal::begin_read).and_then(|_| {
                let read = wal.read_page(page, into);
                wal.inner()?.end_read();
                read
            })
        };
        read.map_err(|code| {
            self.shared
                .known
                .error()
                .unwrap_or_else(|| EngineError::Sqlite {
                    doing: "read a page",
                    message: code.name().to_owned(),
                    code: code.0,
                })
        })
    }

    /// Why it refuses everything, once a write or sync has failed.
    pub fn failure(&self) -> Option<&str> {
        self.poison.as_deref()
    }

    /// Closes the connection. Transactions that await acknowledgement are dropped.
    pub fn close(self) {}

    /// Makes the settings that need a readable schema, once the content is known to be good.
    fn set_up(&mut self) -> Result<(), EngineError> {
        if self.is_set_up || self.acknowledged.is_none() {
            return Ok(());
        }
        self.sql.set_cache(self.shared.options.cache_kib)?;
        self.is_set_up = true;
        Ok(())
    }

    fn execute_error(&mut self, error: RunError, control: &Control) -> ExecuteError {
        let too_large = self
            .wal
            .lock()
            .ok()
            .and_then(|mut wal| wal.take_too_large());
        if let Err(damaged) = self.check_sound() {
            return damaged;
        }
        if let Some((bytes, max)) = too_large {
            return ExecuteError::TooLarge { bytes, max };
        }
        match error {
            RunError::Forbidden { right } => ExecuteError::Forbidden { right },
            RunError::Sql(error) => error.into(),
            RunError::Answer(limit) => limit.into(),
            RunError::Budget => ExecuteError::Budget {
                steps_max: control.steps_max.unwrap_or_default(),
            },
            RunError::Deadline => ExecuteError::Deadline,
            RunError::Storage(error) => error.into(),
            RunError::NotReadOnly { statement } => EngineError::Sqlite {
                doing: "write",
                message: format!("statement {statement} found the database read-only"),
                code: Code::READONLY,
            }
            .into(),
        }
    }

    fn lock(&self) -> Result<MutexGuard<'_, Overlay>, EngineError> {
        // A poisoned lock: a panic inside a callback.
        self.wal.lock().map_err(|_| EngineError::Poisoned {
            database: self.shared.id,
            reason: "a panic inside the WAL".to_owned(),
        })
    }

    fn check_poison(&self) -> Result<(), EngineError> {
        match &self.poison {
            None => Ok(()),
            Some(reason) => Err(EngineError::Poisoned {
                database: self.shared.id,
                reason: reason.clone(),
            }),
        }
    }

    fn check_sound(&self) -> Result<(), ExecuteError> {
        if self.shared.is_damaged() {
            let database = self.shared.id;
            return Err(ExecuteError::Damaged { database });
        }
        Ok(())
    }

    fn poison(&mut self, error: EngineError) -> EngineError {
        tracing::error!(database = %self.shared.id, %error, "database closed to writes");
        self.poison.get_or_insert_with(|| with_causes(&error));
        error
    }

    fn no_wal(&self) -> EngineError {
        EngineError::Poisoned {
            database: self.shared.id,
            reason: "the connection has no WAL".to_owned(),
        }
    }
}

/// Frees what the overlay keeps in order to undo a statement.
fn release_savepoints(wal: &Mutex<Overlay>) {
    // After a panic inside of it the next statement fails on its own.
    if let Ok(mut wal) = wal.lock() {
        wal.release_savepoints();
    }
}

#[cfg(test)]
mod tests;
