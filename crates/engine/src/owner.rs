//! The *owner* alone writes a database's files.
//!
//! On the leader:
//!
//! 1. [`Owner::execute`] runs a request inside `BEGIN IMMEDIATE … COMMIT`. The changed pages go to an in-memory *overlay* instead of
//!    the WAL, and are encoded as a transaction *record* for the Raft log and the replicas.
//! 2. The transaction is *pending* until Raft commits it. Later requests run on the *tip*: the state after all pending transactions.
//! 3. [`Owner::apply_pending`] makes committed transactions visible to readers. [`Owner::discard`] drops those that will never commit.
//!
//! On a follower or replica, [`Owner::apply`] verifies the order and checksums of committed records, and writes them as one WAL
//! transaction.
//!
//! # Durability
//!
//! Applying appends to the positions journal and the WAL, but syncs neither, because the Raft log is already durable. It may even
//! defer both writes ([`crate::state::dirty_pages`]). So after a crash the files hold some state since the last checkpoint. If a
//! power loss also cut that state's entry from the journal, the database is *unidentified*: its position is unknown.
//! [`Owner::replay`] repairs it by replaying the Raft log from [`Owner::durable`].
//!
//! A checkpoint syncs the WAL, so that a torn copy can be redone, then copies the pages and syncs the database file. Only then does
//! it rewrite the journal and advance [`Owner::durable`]. When the WAL restarts, its new header is synced first. For a large
//! checkpoint, a [`Copier`](crate::Copier) does most of the work in the background while the owner keeps writing.
//!
//! # Failures
//!
//! A transaction that reads a damaged page fails as a whole ([`crate::state::known_hashes`]). A checkpoint stops before a damaged
//! page, leaving the files as a crash would. After a failed write or sync, the owner is *poisoned*: all calls fail until the database
//! is reopened.

mod admission;
mod apply;
mod batch;
mod checkpoint;
mod connection;
pub(crate) mod copier;
mod interactive;
mod invariants;
mod open;
pub(crate) mod overlay;
mod restore;
mod script;
pub(crate) mod sync;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard};

use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::render::{Interest, ResultSink};
use tidemark_protocol::transaction::{
    RECORD_BYTES_MAX, TRANSACTION_BYTES_MAX, TransactionError, TransactionHeader,
};
use tidemark_protocol::{
    PAGE_SIZE, PageNo, Position, Right, Rights, Rules, Seq, Statement, Transaction,
    TransactionBuilder, with_causes,
};

pub use self::admission::{Admission, Growth, UsedPages};
pub use self::checkpoint::{CheckpointMode, CheckpointReport};
use self::connection::OwnerConnection;
use self::interactive::Interactive;
use self::open::{find_hashes, identify};
use self::script::{Input, Script};
use crate::error::{EngineError, ExecuteError, OpenError};
use crate::ffi::Code;
use crate::files::hash::{Change, LOCK_PAGE, TipHashes};
use crate::files::hash_file::HashFile;
use crate::files::positions_journal::Journal;
use crate::files::sql_file::SqlFile;
use crate::files::wal_format::WalKey;
use crate::files::{self, at};
use crate::owner::overlay::Overlay;
use crate::read::time_slices::CpuQueues;
use crate::sql::run_control::{Control, Stamp};
use crate::sql::{Access, Purpose, RunError, RunOptions, RunOutcome, Texts};
use crate::state::dirty_pages::DirtyPages;
use crate::state::known_hashes::Version;
use crate::state::shared::Shared;

/// Obsolete hashes of the uncommitted state are pruned only once it has more than this many entries.
const TIP_SWEEP_MIN: usize = 4096;
/// The estimated memory of a small open database, including the node's bookkeeping but not the connections.
const OPEN_BYTES: usize = 7 << 10;
/// The estimated memory per WAL frame: its entries in the WAL index and the old page hashes.
const FRAME_BYTES: usize = 64;
/// The most that one open database is charged to the memory budget, so that a few large ones do not evict all others.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// The pages that SQLite has committed into the overlay, the page count after them, and their purpose. `None` if it wrote nothing.
type Sealed = Option<(TransactionBuilder, u32, Purpose)>;

/// The only writer of a database. It is `Send` but not `Sync`.
#[derive(Debug)]
pub struct Owner {
    sql: OwnerConnection,
    wal: Arc<Mutex<Overlay>>,
    shared: Arc<Shared>,
    journal: Journal,
    hash_file: HashFile,
    /// The page hashes that pending transactions have changed, relative to the applied state.
    tip: TipHashes,
    /// When `tip` has this many entries, the obsolete ones are swept out.
    tip_pages_next_sweep: usize,
    /// What each pending transaction does to the hashes, oldest first.
    changes: VecDeque<Change>,
    /// The applied position, which readers see. `None` while the files match no known position.
    applied_position: Option<Position>,
    /// The newest snapshot of the WAL.
    wal_key: WalKey,
    /// The version of the page hashes that the files hold. Pages of later versions are only in memory.
    written: Version,
    /// The memory pool for applied pages not yet written to the WAL. If `None`, each apply writes its pages at once.
    dirty_budget: Option<Pool>,
    admission: Option<Arc<dyn Admission>>,
    /// Shares the CPU with other databases. `None` for internal databases: any client may wait for them, so they never pause.
    turns: Option<CpuQueues>,
    /// A background checkpoint is running.
    has_copier: bool,
    /// Whether the directory has the damage marker file. If so, the database never gets a position.
    has_damage_mark: bool,
    poison: Option<String>,
    interactive: Option<Interactive>,
    /// The memory reserved for the open database, excluding its connections.
    memory: Reservation,
    _not_sync: PhantomData<Cell<()>>,
}

impl Owner {
    /// Opens the files, finds the hash of every page, and identifies the position.
    pub(crate) fn open(shared: Arc<Shared>) -> Result<Self, OpenError> {
        let options = &shared.options;
        let is_internal = shared.id.is_internal();
        let turns = CpuQueues::new(options.budget.sql_turns.clone());
        let turns = (!is_internal).then_some(turns);
        let memory = options.budget.transaction_bytes.clone();
        let memory = Reservation::empty(memory, Holder::of(shared.id));
        let wal = Overlay::new(Arc::clone(&shared), TRANSACTION_BYTES_MAX, memory);
        let wal = Arc::new(Mutex::new(wal));
        let key = shared.wal().end.key;
        let (hashes, stored) = find_hashes(&shared, key)?;
        let (journal, identified) = identify(&shared, &hashes)?;
        let has_damage_mark = files::is_marked_damaged(&shared.path);
        let applied_position = identified.filter(|_| !has_damage_mark);
        let hash_file = match stored {
            Some(file) => file,
            None => {
                let mut file = HashFile::remove(&shared.path)?;
                if applied_position.is_some() {
                    file.create(hashes.as_slice(), Some(key).filter(|key| key.frames() > 0));
                }
                file
            }
        };
        let tip = TipHashes::of(&hashes);
        shared.known.begin(hashes);
        shared.publish(applied_position, &[], None, DirtyPages::default());
        let pool = options.budget.open_database_bytes.clone();
        let mut owner = Self {
            sql: OwnerConnection::default(),
            memory: Reservation::empty(pool, Holder::of(shared.id)),
            wal,
            journal,
            hash_file,
            tip,
            tip_pages_next_sweep: TIP_SWEEP_MIN,
            changes: VecDeque::new(),
            applied_position,
            wal_key: key,
            written: Version::default(),
            dirty_budget: None,
            admission: None,
            turns,
            has_copier: false,
            has_damage_mark,
            poison: None,
            interactive: None,
            shared,
            _not_sync: PhantomData,
        };
        owner.update_memory();
        Ok(owner)
    }

    fn update_memory(&mut self) {
        let hashes = self.tip.page_count() as usize * size_of::<u64>();
        let bytes = OPEN_BYTES + hashes + self.wal_frames() as usize * FRAME_BYTES;
        // Round up, so that the reservation seldom changes.
        let bytes = bytes.next_multiple_of(1 << 10);
        self.memory.resize(bytes.min(RESERVED_BYTES_MAX));
    }

    /// Returns the applied position, which readers see, or `None` if the files match no known position.
    pub fn position(&self) -> Option<Position> {
        self.applied_position
    }

    /// Returns the position after all pending transactions, or `None` if the files match no known position.
    pub fn tip(&self) -> Option<Position> {
        let pending = self
            .wal
            .lock()
            .ok()?
            .pending()
            .back()
            .map(|last| last.header().next);
        pending.or(self.applied_position)
    }

    /// Returns the transactions that were executed here and are not yet applied, oldest first.
    pub fn pending(&self) -> Result<Vec<Transaction>, EngineError> {
        Ok(self.lock()?.pending().iter().cloned().collect())
    }

    /// Sets the check that may refuse each later transaction before its record is built.
    pub fn set_admission(&mut self, admission: Arc<dyn Admission>) {
        self.admission = Some(admission);
    }

    /// Runs statements as one transaction, on top of all uncommitted ones. Readers see it only once it is applied. Returns `None` if
    /// nothing was written; the results may then still reflect uncommitted transactions.
    ///
    /// A failure changes nothing. A `VACUUM` on its own is allowed, and gives a transaction with every page of the database.
    pub fn execute<S: ResultSink>(
        &mut self,
        statements: &[Statement],
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let input = (Rules::Request, Input::Statements(statements));
        self.execute_input(input, Rights::ALL, stamp, control, sink)
    }

    /// Like [`Owner::execute`], with the given `rules` and the client's permissions. Without write permission every statement is
    /// refused, because some that SQLite reports as read-only do write.
    pub fn execute_under<S: ResultSink>(
        &mut self,
        rules: Rules,
        rights: Rights,
        statements: &[Statement],
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let input = Input::Statements(statements);
        self.execute_input((rules, input), rights, stamp, control, sink)
    }

    /// Like [`Owner::execute_under`], for the text of a file under [`Rules::Script`].
    pub fn execute_file<S: ResultSink>(
        &mut self,
        file: &SqlFile,
        rights: Rights,
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let input = (Rules::Script, Input::File(file));
        self.execute_input(input, rights, stamp, control, sink)
    }

    fn execute_input<S: ResultSink>(
        &mut self,
        input: (Rules, Input<'_>),
        rights: Rights,
        stamp: &Stamp,
        control: &Control,
        sink: &mut S,
    ) -> Result<Option<Transaction>, ExecuteError> {
        let right = Right::Write;
        if !rights.has(right) {
            return Err(ExecuteError::Forbidden { right });
        }
        self.roll_back_open()?;
        let base = self.prepare_write()?;
        let sealed = self.run_on_shared(input, (base.seq, rights), control, sink);
        let sealed = sealed.unwrap_or_else(|| {
            self.connect()?;
            let ran = self.run_transaction(input, (base.seq, rights), control, sink);
            self.end_transaction(ran, control)
        });
        sealed
            .and_then(|sealed| self.admit_and_record(base, sealed, stamp, sink.recorded()))
            .inspect_err(|_| sink.reset())
    }

    /// Makes the record of what SQLite has committed into the overlay, unless it is refused.
    fn admit_and_record(
        &mut self,
        base: Position,
        sealed: Sealed,
        stamp: &Stamp,
        answer: &[u8],
    ) -> Result<Option<Transaction>, ExecuteError> {
        let Some((pages, pages_after, purpose)) = sealed else {
            return Ok(None);
        };
        self.sql.assert_began_at(self.tip.checksum());
        let recorded = self
            .admit(&pages, pages_after, Some(purpose))
            .and_then(|()| self.record(base, pages, pages_after, stamp, answer));
        match &recorded {
            Ok(made) => self.sql.settle(made.header().next.checksum),
            Err(_) => self.drop_commit()?,
        }
        recorded.map(Some)
    }

    /// Drops a transaction that SQLite has committed, and that gets no record.
    fn drop_commit(&mut self) -> Result<(), EngineError> {
        self.sql.mark_outdated();
        self.lock()?.drop_sealed();
        Ok(())
    }

    /// Checks that a transaction may begin, gives it the size limit of a request, and returns its base position.
    fn prepare_write(&mut self) -> Result<Position, ExecuteError> {
        self.check_poison()?;
        self.check_intact()?;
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

    /// Rolls back the interactive transaction, or the one that a request left open when it panicked, perhaps in its sink.
    fn roll_back_open(&mut self) -> Result<(), EngineError> {
        self.interactive = None;
        if self.lock()?.sealed_pages().is_some() {
            self.drop_commit()?;
        }
        if !self.sql.is_in_use() {
            return Ok(());
        }
        let ended = self
            .sql
            .roll_back()
            .and_then(|()| self.sql.reset_settings());
        if let Err(error) = ended {
            return Err(self.poison(error));
        }
        self.sql.settle_unchanged();
        Ok(())
    }

    /// Ends the connection's transaction, and returns the pages that SQLite committed into the overlay.
    fn end_transaction(
        &mut self,
        ran: Result<(), RunError>,
        control: &Control,
    ) -> Result<Sealed, ExecuteError> {
        // Check for damage even after a success: some SQLite modules ignore a failed page read.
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
        if let Err(error) = rolled_back.and_then(|()| self.sql.reset_settings()) {
            return Err(self.poison(error).into());
        }
        self.sql.connection().reserve_or_empty_cache();
        let sealed = self.lock()?.take_sealed();
        if sealed.is_none() {
            self.sql.settle_unchanged();
        }
        match ran {
            Ok(()) => Ok(sealed.map(|(pages, count)| (pages, count, self.sql.purpose()))),
            Err(error) => {
                if sealed.is_some() {
                    self.drop_commit()?;
                }
                Err(self.execute_error(error, control))
            }
        }
    }

    fn run_transaction<S: ResultSink>(
        &mut self,
        (rules, input): (Rules, Input<'_>),
        (seq, rights): (Seq, Rights),
        control: &Control,
        sink: &mut S,
    ) -> Result<(), RunError> {
        self.sql.load_schema()?;
        let is_vacuum = rules == Rules::Request
            && matches!(input, Input::Statements(statements) if self.sql.is_vacuum(statements))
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
        let script = Script::new(rules, input)
            .map_err(at("read a file of SQL for", &self.shared.path))
            .map_err(RunError::Storage)?;
        if !is_vacuum {
            self.sql.begin_write().map_err(RunError::Storage)?;
        }
        self.sql.forget_last_transaction();
        let (wal, admission) = (Arc::clone(&self.wal), self.admission.clone());
        let options = RunOptions {
            access: Access::Write,
            rules,
            rights,
            control,
            pages,
            seq,
            before_statement: &|| release_savepoints(&wal),
            admission: admission.as_deref(),
            is_too_large: &|unwritten| is_too_large(&wal, unwritten),
            stays_open: false,
        };
        // The script makes these tables without the check of each table's rights.
        let rights = sink.tables().map_or(rights, |_| Rights::NONE);
        let last_object = script.begin(&mut self.sql).map_err(RunError::Storage)?;
        script.create_sequence_table(self.sql.connection(), rights)?;
        let is_export = script.export().is_some();
        self.sql.connection().set_copies_rows(is_export);
        let ran = self.run_time_sliced(script.texts(), options, sink);
        let ran = ran.and_then(|ran| {
            script.create_virtual_tables(self.sql.connection(), rights, control)?;
            script.check_stored_results(self.sql.connection(), control)?;
            if let Some(last) = last_object {
                self.sql.requote_imported_strings(last, sink)?;
            }
            Ok(ran)
        });
        self.sql.connection().set_copies_rows(false);
        let RunOutcome {
            count,
            last_write,
            is_dry_run,
        } = ran.map_err(|error| script.locate(error))?;
        if is_dry_run {
            self.sql.roll_back().map_err(RunError::Storage)?;
        } else if !is_vacuum {
            self.commit_request(count - 1, sink)?;
        }
        if let Some(last) = last_write {
            let sealed = self.lock().map_err(RunError::Storage)?.sealed_pages();
            last.end(sealed.unwrap_or(pages), sink)?;
        }
        Ok(())
    }

    /// Runs statements. Long ones pause to share the CPU with other databases, except in a step-limited inline attempt.
    fn run_time_sliced<S: ResultSink>(
        &mut self,
        texts: Texts<'_>,
        options: RunOptions<'_>,
        sink: &mut S,
    ) -> Result<RunOutcome, RunError> {
        self.sql.assert_began_at(self.tip.checksum());
        let turns = self.turns.as_ref().filter(|_| !options.is_step_limited());
        let turns = turns.map(|turns| turns.begin(options.control.deadline));
        self.sql.connection().set_time_slicer(turns);
        let ran = self.sql.run(texts, options, sink);
        self.sql.connection().set_time_slicer(None);
        ran
    }

    /// Commits a request. Full-text search writes rows at this point, and a deferred constraint may fail. Both change the
    /// client's counters.
    fn commit_request<S: ResultSink>(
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
                    // Mimic autocommit mode, where a failed commit fails the statement itself, so its rows are not counted as changes.
                    let counters = &mut state.counters;
                    let changes = std::mem::take(&mut counters.changes);
                    counters.total_changes = counters.total_changes.wrapping_sub(changes);
                }
                error.connection = Some(Box::new(state));
            }
        }
        committed
    }

    /// Makes the record of a transaction, and adds it to the pending ones.
    fn record(
        &mut self,
        base: Position,
        mut pages: TransactionBuilder,
        pages_after: u32,
        stamp: &Stamp,
        answer: &[u8],
    ) -> Result<Transaction, ExecuteError> {
        assert_eq!(
            base.checksum,
            self.tip.checksum(),
            "a record must begin at the tip"
        );
        self.zero_fill_new_pages(&mut pages, pages_after)
            .map_err(|source| self.spill_error(source))?;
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
                self.tip = TipHashes::after(&self.shared.known.read().newest, &self.changes);
                if let TransactionError::Room { reason } = error {
                    return Err(self.spill_error(io::Error::other(reason)));
                }
                return Err(ExecuteError::too_large(bytes, RECORD_BYTES_MAX));
            }
        };
        self.changes.push_back(change);
        self.lock()?.push(transaction.clone());
        self.check()?;
        Ok(transaction)
    }

    /// The error for a large transaction that cannot be spilled to a file.
    fn spill_error(&self, source: io::Error) -> ExecuteError {
        at("keep a large transaction beside", &self.shared.path)(source).into()
    }

    /// Adds zeroed pages for any new pages that the transaction did not write. Otherwise a node whose file was once larger could keep
    /// stale bytes there, and diverge. This is only a safeguard, as SQLite writes all new pages.
    fn zero_fill_new_pages(
        &self,
        pages: &mut TransactionBuilder,
        pages_after: u32,
    ) -> io::Result<()> {
        if pages_after <= self.tip.page_count() {
            return Ok(());
        }
        let grown = (self.tip.page_count() + 1..=pages_after).map(PageNo);
        let missing: Vec<PageNo> = {
            let present: std::collections::HashSet<PageNo> = (0..pages.image_count())
                .map(|index| pages.image(index).0)
                .collect();
            grown
                .filter(|page| *page != LOCK_PAGE && !present.contains(page))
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

    /// Returns the bytes of pending transactions: executed here, but not yet applied.
    pub fn overlay_bytes(&self) -> usize {
        self.wal.lock().map_or(0, |wal| wal.bytes())
    }

    /// Returns the last position that is synced in the database file. The Raft log may be purged up to it, and replay starts there.
    pub fn durable(&self) -> Position {
        self.journal.durable()
    }

    /// Returns the hash of every applied page, page 1 first, even while the database is unidentified. The hashes show in which
    /// pages two copies differ.
    pub fn page_hashes(&self) -> Vec<u64> {
        self.shared.known.read().newest.as_slice().to_vec()
    }

    /// Reads an applied page, without pending transactions, even while the database is unidentified.
    pub fn page(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), EngineError> {
        self.check_poison()?;
        self.lock()?.read_page(page, into)
    }

    /// Returns why the owner refuses everything, once a write or sync has failed.
    pub fn failure(&self) -> Option<&str> {
        self.poison.as_deref()
    }

    /// Closes the connection, and drops all pending transactions.
    pub fn close(self) {}

    fn execute_error(&mut self, error: RunError, control: &Control) -> ExecuteError {
        let too_large = self
            .wal
            .lock()
            .ok()
            .and_then(|mut wal| wal.take_too_large());
        if let Err(damaged) = self.check_intact() {
            return damaged;
        }
        if let Some((bytes, max)) = too_large {
            let text = if let RunError::Sql(error) = error {
                error.text
            } else {
                None
            };
            return ExecuteError::TooLarge {
                bytes,
                max,
                text,
                vector_index: self.sql.take_large_index(),
            };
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
        // A panic inside a callback poisons the lock.
        self.wal
            .lock()
            .map_err(|_| self.shared.poisoned_error("a panic inside the WAL"))
    }

    fn check_poison(&self) -> Result<(), EngineError> {
        match &self.poison {
            None => Ok(()),
            Some(reason) => Err(self.shared.poisoned_error(reason)),
        }
    }

    fn check_intact(&self) -> Result<(), ExecuteError> {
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
}

/// Frees what the overlay keeps in order to undo a statement.
fn release_savepoints(wal: &Mutex<Overlay>) {
    // If the lock is poisoned, the next statement fails on its own.
    if let Ok(mut wal) = wal.lock() {
        wal.release_savepoints();
    }
}

fn is_too_large(wal: &Mutex<Overlay>, unwritten: usize) -> bool {
    wal.lock().is_ok_and(|mut wal| wal.is_too_large(unwritten))
}

#[cfg(test)]
mod tests;
