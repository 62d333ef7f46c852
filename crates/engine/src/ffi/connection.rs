//! A SQLite connection over a virtual WAL, with its limits, counters and errors.

mod counters;
mod load;
mod memory;
mod memory_limit;
mod page_cache;
mod schema_memory;
mod sharing;
mod stored_results;
mod tables;

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::ptr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_host::DiskPath;
use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_libsql as c;

use super::result_code::Code;
use super::statement::Prepared;
use super::vfs::Vfs;
use super::virtual_wal::{AnyWal, WalSlot};
use super::{function_call, math};
use crate::options::Limits;
use crate::read::read_queue::Cancellation;
use crate::read::time_slices::TimeSlicer;
use crate::sql::Vacuum;
use crate::sql::authorizer::{
    Action, Guards, Policy, Refusal, StatementFacts, Verdict, check_action,
};
use crate::sql::regexp::pattern::Patterns;

pub(super) use self::memory::initialize;
pub(crate) use self::memory_limit::{
    FunctionMemory, NoMemory, refusal, refuse, take_memory_growth,
};
pub(crate) use self::tables::OpenedTable;

const OPEN_FLAGS: c_int =
    c::SQLITE_OPEN_READWRITE | c::SQLITE_OPEN_NOMUTEX | c::SQLITE_OPEN_EXRESCODE;
const PERSISTENT: c_uint = c::SQLITE_PREPARE_PERSISTENT.cast_unsigned();
/// The deadline is checked once in this many steps of the virtual machine. Long work within one operation counts as many steps.
const PROGRESS_STEPS: u32 = 400;
/// Steps between deadline checks while other work waits for the statement. A point read takes fewer steps.
const PROGRESS_STEPS_URGENT: u32 = 50;

/// The reason why the progress handler interrupted a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StopReason {
    /// The deadline passed, or the request was cancelled.
    Deadline,
    /// The limit on virtual machine steps was exceeded.
    Budget,
}

/// A callback that is called periodically while statements run. It returns `true` to end the statement, as its deadline would.
#[derive(Clone, derive_more::Debug)]
#[debug("ProgressHook")]
pub(crate) struct ProgressHook(pub(crate) Arc<dyn Fn() -> bool + Send + Sync>);

/// The state for a connection's callbacks. Its statements share it, so that it outlives them.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// Set while an internal statement runs, which skips the authorizer, the deadline and the step limit.
    internal: Cell<bool>,
    /// Set during VACUUM, whose nested statements skip the usual authorizer rules but not the deadline or step limit.
    vacuum: Cell<Option<Vacuum>>,
    policy: Cell<Policy>,
    /// The facts that the authorizer collects while [`Connection::prepare`] compiles a statement.
    facts: RefCell<Option<StatementFacts>>,
    guards: RefCell<Guards>,
    /// A statement was compiled since the schema was measured, so the schema may have changed.
    has_compiled: Cell<bool>,
    /// The stack address at the last call into SQLite, for measuring recursion depth.
    stack_start: Cell<usize>,
    offsets: counters::Offsets,
    refusal: RefCell<Option<Refusal>>,
    deadline: Cell<Option<Instant>>,
    /// See [`Connection::cancel_on`].
    cancellation: RefCell<Option<Cancellation>>,
    turns: RefCell<Option<TimeSlicer>>,
    steps_max: Cell<Option<u64>>,
    steps: Cell<u64>,
    /// Virtual machine steps between two calls of the progress handler.
    check_every: Cell<u32>,
    stopped: Cell<Option<StopReason>>,
    hook: RefCell<Option<ProgressHook>>,
    sharing: sharing::Sharing,
    wal: WalSlot,
    reporter: OnceCell<load::Reporter>,
    /// The connection's VFS. It is kept here because SQLite closes the files only when the last statement is finalised.
    vfs: RefCell<Option<Vfs>>,
}

/// A connection. Used by one thread at a time.
#[derive(Debug)]
pub(crate) struct Connection {
    raw: *mut c::sqlite3,
    context: Arc<Context>,
    /// Memory accounting. `None` if the connection is used outside a node.
    charge: Option<Charge>,
}

/// A connection's memory reservations, and the node's budget that they come from.
#[derive(Debug)]
struct Charge {
    budget: Arc<Budget>,
    holder: Holder,
    /// The connection's fixed memory, reserved once it is allowed to stay open while idle.
    memory: RefCell<Reservation>,
    /// The page cache, as it was after the last transaction.
    cache: RefCell<Reservation>,
    schema: RefCell<schema_memory::SchemaMemory>,
}

// SAFETY: SQLite is compiled thread-safe and the connection opened in multi-thread mode: it may move
// between threads as long as one uses it at a time, which owning it guarantees. Its statements stay
// beside it in `Sql` and move with it.
unsafe impl Send for Connection {}

impl Connection {
    /// Opens a connection whose pages come from `wal`. Its temporary files lie beside `directory`.
    pub(crate) fn open(directory: &DiskPath, wal: AnyWal, limits: &Limits) -> Result<Self, Code> {
        Self::open_with(limits, |context, raw| {
            context.vfs.replace(Some(Vfs::new(directory)?));
            context.wal.set(Some(wal));
            let (name, wal) = (c"main.db".as_ptr(), context.wal.manager());
            // SAFETY: the context has the VFS and the WAL, and outlives the connection.
            Ok(context
                .with_vfs(|vfs| unsafe { c::libsql_open_v3(name, raw, OPEN_FLAGS, vfs, wal) }))
        })
    }

    /// Opens an ordinary SQLite file outside a node, which other processes may use too. `busy_timeout` limits the wait for a lock.
    pub(crate) fn open_plain(
        path: &Path,
        limits: &Limits,
        busy_timeout: Duration,
    ) -> Result<Self, Code> {
        let path = CString::new(path.as_os_str().as_bytes()).map_err(|_| Code(Code::CANTOPEN))?;
        let connection = Self::open_with(limits, |_, raw| {
            // SAFETY: the path outlives the call.
            Ok(unsafe { c::sqlite3_open_v2(path.as_ptr(), raw, OPEN_FLAGS, ptr::null()) })
        })?;
        let busy_ms = c_int::try_from(busy_timeout.as_millis()).unwrap_or(c_int::MAX);
        // SAFETY: the connection is open.
        Code::check(unsafe { c::sqlite3_busy_timeout(connection.raw, busy_ms) })?;
        Ok(connection)
    }

    pub(crate) fn open_in_memory(limits: &Limits) -> Result<Self, Code> {
        Self::open_plain(Path::new(":memory:"), limits, Duration::ZERO)
    }

    fn open_with(
        limits: &Limits,
        open: impl FnOnce(&Context, &mut *mut c::sqlite3) -> Result<c_int, Code>,
    ) -> Result<Self, Code> {
        initialize()?;
        let (context, mut raw) = (Arc::<Context>::default(), ptr::null_mut());
        let code = open(&context, &mut raw)?;
        let connection = Self {
            raw,
            context,
            charge: None,
        };
        if raw.is_null() {
            return Err(Code(if code == c::SQLITE_OK {
                Code::NOMEM
            } else {
                code
            }));
        }
        Code::check(code)?;
        connection.set_up(limits)?;
        Ok(connection)
    }

    /// Charges the memory of this connection's statements, results and patterns to `budget` from now on.
    pub(crate) fn charged_to(
        mut self,
        budget: &Arc<Budget>,
        patterns: Patterns,
        holder: Holder,
    ) -> Self {
        // SAFETY: the connection is open, and `self` owns it.
        unsafe { function_call::attach(self.raw, (patterns, Arc::clone(budget))) };
        let memory = RefCell::new(Reservation::empty(
            budget.sql_connection_bytes.clone(),
            holder,
        ));
        let cache = RefCell::new(Reservation::empty(budget.page_cache_bytes.clone(), holder));
        let schema = RefCell::new(schema_memory::SchemaMemory::new(budget, holder));
        let budget = Arc::clone(budget);
        self.charge = Some(Charge {
            budget,
            holder,
            memory,
            cache,
            schema,
        });
        self
    }

    fn set_up(&self, limits: &Limits) -> Result<(), Code> {
        let context = Arc::as_ptr(&self.context).cast_mut().cast::<c_void>();
        // SAFETY: the connection is open; the context lives as long as it and its statements.
        unsafe {
            Code::check(c::sqlite3_wal_autocheckpoint(self.raw, 0))?;
            math::add_to(self.raw)?;
            // The authorizer could not tell it from a client's table of that name.
            if !limits.as_d1 {
                super::series::add_to(self.raw)?;
            }
            for option in [
                c::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE,
                c::SQLITE_DBCONFIG_DEFENSIVE,
            ] {
                let code =
                    c::sqlite3_db_config(self.raw, option, 1 as c_int, ptr::null_mut::<c_int>());
                Code::check(code)?;
            }
            Code::check(c::sqlite3_set_authorizer(
                self.raw,
                Some(x_authorize),
                context,
            ))?;
        }
        self.add_counters(context)?;
        self.set_check_interval(PROGRESS_STEPS);
        self.limit(limits);
        Ok(())
    }

    /// Sets after how many steps SQLite calls [`x_progress`].
    fn set_check_interval(&self, steps: u32) {
        self.context.check_every.set(steps);
        let context = Arc::as_ptr(&self.context).cast_mut().cast::<c_void>();
        let steps = steps.cast_signed();
        // SAFETY: the connection is open; the context lives as long as it and its statements.
        unsafe { c::sqlite3_progress_handler(self.raw, steps, Some(x_progress), context) };
    }

    fn limit(&self, limits: &Limits) {
        let Limits {
            length,
            sql_length,
            columns,
            expr_depth,
            compound_select,
            vdbe_ops,
            function_args,
            like_pattern_length,
            variables,
            trigger_depth,
            as_d1,
        } = *limits;
        self.set_policy(Policy {
            as_d1,
            ..Policy::default()
        });
        let settings: [(c_int, u32); 12] = [
            (c::SQLITE_LIMIT_LENGTH, length),
            (c::SQLITE_LIMIT_SQL_LENGTH, sql_length),
            (c::SQLITE_LIMIT_COLUMN, columns),
            (c::SQLITE_LIMIT_EXPR_DEPTH, expr_depth),
            (c::SQLITE_LIMIT_COMPOUND_SELECT, compound_select),
            (c::SQLITE_LIMIT_VDBE_OP, vdbe_ops),
            (c::SQLITE_LIMIT_FUNCTION_ARG, function_args),
            (c::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, like_pattern_length),
            (c::SQLITE_LIMIT_VARIABLE_NUMBER, variables),
            (c::SQLITE_LIMIT_TRIGGER_DEPTH, trigger_depth),
            (c::SQLITE_LIMIT_ATTACHED, 0),
            (c::SQLITE_LIMIT_WORKER_THREADS, 0),
        ];
        for (limit, value) in settings {
            let value = c_int::try_from(value).unwrap_or(c_int::MAX);
            // SAFETY: the connection is open. SQLite clamps the value to its compile-time maximum.
            unsafe { c::sqlite3_limit(self.raw, limit, value) };
        }
    }

    /// Runs a VACUUM, which attaches a database and fills it by statements that no client could send.
    pub(crate) fn with_vacuum_allowed<R>(&self, work: impl FnOnce() -> R) -> R {
        let allow = |allowed: bool| {
            self.context.vacuum.set(allowed.then(Vacuum::default));
            // SAFETY: the connection is open.
            unsafe { c::sqlite3_limit(self.raw, c::SQLITE_LIMIT_ATTACHED, c_int::from(allowed)) };
        };
        allow(true);
        let result = self.context.with_vfs(|_| work());
        allow(false);
        result
    }

    /// Compiles the first statement of `sql`. Returns it, or `None` for only whitespace and comments, and the bytes consumed. Set
    /// `reused` if the statement will be reused.
    pub(crate) fn prepare(
        &self,
        sql: &CStr,
        reused: bool,
    ) -> Result<(Option<Prepared>, usize), Code> {
        let (compiled, facts) = self.prepare_with_facts(sql, reused, StatementFacts::default());
        compiled.map(|(prepared, used)| (prepared.map(|one| one.with(facts)), used))
    }

    /// Compiles a statement, adding the authorizer's findings to `facts`. Returns the facts even if compiling fails.
    pub(crate) fn prepare_with_facts(
        &self,
        sql: &CStr,
        reused: bool,
        facts: StatementFacts,
    ) -> (Result<(Option<Prepared>, usize), Code>, StatementFacts) {
        let context = &self.context;
        context.begin_statement();
        context.enter();
        context.facts.replace(Some(facts));
        let flags: c_uint = if reused { PERSISTENT } else { 0 };
        let mut statement = ptr::null_mut();
        let mut tail: *const c_char = ptr::null();
        let text = sql.as_ptr();
        // SAFETY: `sql` is terminated by a zero, so -1 for the length saves SQLite a copy of all that follows.
        let code =
            unsafe { c::sqlite3_prepare_v3(self.raw, text, -1, flags, &mut statement, &mut tail) };
        let facts = context.facts.take().unwrap_or_default();
        // SAFETY: SQLite made the statement for this connection, and nothing else owns it.
        let prepared =
            (!statement.is_null()).then(|| unsafe { Prepared::new(statement, context.clone()) });
        let compiled = Code::check(code).and_then(|()| {
            if let Err(refusal) = context.guards.borrow_mut().finish() {
                context.refusal.replace(Some(refusal));
                return Err(Code(Code::AUTH));
            }
            // SAFETY: after a success `tail` points into the text.
            let used = usize::try_from(unsafe { tail.offset_from(text) });
            Ok((prepared, used.expect("the tail lies within the text")))
        });
        (compiled, facts)
    }

    /// Compiles and runs an internal statement, discarding its rows.
    pub(crate) fn run_internal(&self, sql: &CStr) -> Result<(), Code> {
        let mut statement = self.prepare_internal(sql)?;
        self.internally(|| statement.run_to_end())
    }

    pub(crate) fn prepare_internal(&self, sql: &CStr) -> Result<Prepared, Code> {
        let (prepared, _) = self.internally(|| self.prepare(sql, true))?;
        prepared.ok_or(Code(Code::MISUSE))
    }

    /// Runs `work` without the authorizer and without a deadline.
    pub(crate) fn internally<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = self.context.internal.replace(true);
        let result = work();
        self.context.internal.set(before);
        result
    }

    /// Sets the authorizer's policy for statements that are compiled from now on.
    pub(crate) fn set_policy(&self, policy: Policy) {
        self.context.policy.set(policy);
    }

    pub(crate) fn policy(&self) -> Policy {
        self.context.policy.get()
    }

    /// Turns foreign keys on or off, also inside of a transaction.
    pub(crate) fn enforce_foreign_keys(&self, enforced: bool) -> Result<(), Code> {
        self.switch(c::SQLITE_DBCONFIG_ENABLE_FKEY, enforced)
    }

    /// Keeps all stored triggers from firing, for as long as the connection lasts. Temporary ones
    /// still fire, and may be created even under D1's limits.
    pub(crate) fn disable_triggers(&self) -> Result<(), Code> {
        self.set_policy(Policy {
            as_d1: false,
            ..self.policy()
        });
        self.switch(c::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
    }

    /// Says whether statements are kept from writing to the shadow tables of virtual tables.
    pub(crate) fn protect_shadow_tables(&self, protects: bool) -> Result<(), Code> {
        self.switch(c::SQLITE_DBCONFIG_DEFENSIVE, protects)
    }

    fn switch(&self, option: c_int, is_on: bool) -> Result<(), Code> {
        // SAFETY: the connection is open, and both options take these two arguments.
        Code::check(unsafe {
            c::sqlite3_db_config(
                self.raw,
                option,
                c_int::from(is_on),
                ptr::null_mut::<c_int>(),
            )
        })
    }

    /// Sets the maximum length of a statement in bytes.
    pub(crate) fn set_statement_bytes_max(&self, bytes: u32) {
        let bytes = c_int::try_from(bytes).unwrap_or(c_int::MAX);
        // SAFETY: the connection is open. SQLite clamps the value to its compile-time maximum.
        unsafe { c::sqlite3_limit(self.raw, c::SQLITE_LIMIT_SQL_LENGTH, bytes) };
    }

    /// Returns the maximum length of a statement in bytes.
    pub(crate) fn statement_bytes_max(&self) -> usize {
        // SAFETY: the connection is open. A negative value changes nothing.
        let max = unsafe { c::sqlite3_limit(self.raw, c::SQLITE_LIMIT_SQL_LENGTH, -1) };
        usize::try_from(max).unwrap_or(0)
    }

    /// Sets whether other work waits for the statements that run from now on. If so, limits are checked more often.
    pub(crate) fn set_urgent(&self, is_awaited: bool) {
        let steps = if is_awaited {
            PROGRESS_STEPS_URGENT
        } else {
            PROGRESS_STEPS
        };
        if self.context.check_every.get() != steps {
            self.set_check_interval(steps);
        }
    }

    /// Sets the deadline and the step limit for the following statements.
    pub(crate) fn bound(&self, deadline: Instant, steps_max: Option<u64>) {
        self.context.deadline.set(Some(deadline));
        self.context.steps_max.set(steps_max);
        self.context.steps.set(0);
        self.context.stopped.set(None);
        if let Some(reporter) = self.context.reporter.get() {
            reporter.begin();
        }
    }

    pub(crate) fn clear_deadline(&self) {
        self.context.deadline.set(None);
    }

    pub(crate) fn clear_limits(&self) {
        self.clear_deadline();
        self.context.steps_max.set(None);
        self.context.stopped.set(None);
        if let Some(reporter) = self.context.reporter.get() {
            reporter.report_time();
        }
    }

    /// Stops later statements once `cancellation` triggers, as if the deadline had passed.
    pub(crate) fn cancel_on(&self, cancellation: Option<Cancellation>) {
        self.context.cancellation.replace(cancellation);
    }

    /// Makes the following statements pause periodically, so that they share the CPU with other requests.
    pub(crate) fn set_time_slicer(&self, turns: Option<TimeSlicer>) {
        self.context.turns.replace(turns);
    }

    /// Calls `hook` every [`PROGRESS_STEPS`] steps, on the thread that runs the statement.
    pub(crate) fn set_progress_hook(&self, hook: Option<ProgressHook>) {
        self.context.hook.replace(hook);
    }

    /// Counts a finished statement's steps, including those that the progress handler missed. Returns the limit that was exceeded, if any.
    pub(crate) fn check_bounds(
        &self,
        steps_before: u64,
        statement_steps: u64,
    ) -> Option<StopReason> {
        let context = &self.context;
        // The progress handler's count may be higher: it includes nested statements that modules ran.
        let steps = steps_before.saturating_add(statement_steps);
        context.steps.set(steps.max(context.steps.get()));
        context.exceeded_limit()
    }

    pub(crate) fn steps(&self) -> u64 {
        self.context.steps.get()
    }

    /// Returns the reason why SQLite was interrupted since [`Connection::bound`]. Modules may report that as another error, or as none.
    pub(crate) fn stopped(&self) -> Option<StopReason> {
        self.context.stopped.get()
    }

    /// What the authorizer refused, if that is why compiling failed.
    pub(crate) fn take_refusal(&self) -> Option<Refusal> {
        self.context.refusal.take()
    }

    pub(crate) fn message(&self) -> String {
        // SAFETY: the connection is open; the text is valid until the next call and copied here.
        unsafe {
            CStr::from_ptr(c::sqlite3_errmsg(self.raw))
                .to_string_lossy()
                .into_owned()
        }
    }

    /// Where in the statement's text the last failure lies, if SQLite knows.
    pub(crate) fn error_offset(&self) -> Option<usize> {
        // SAFETY: the connection is open. Negative: unknown.
        usize::try_from(unsafe { c::sqlite3_error_offset(self.raw) }).ok()
    }

    /// Returns the hits and misses of the page cache since the last call.
    pub(crate) fn take_cache_stats(&self) -> (u64, u64) {
        let take = |what| {
            let (mut now, mut highest) = (0, 0);
            // SAFETY: the connection is open, and both out-pointers are valid. The call fails only for an unknown option.
            unsafe { c::sqlite3_db_status(self.raw, what, &raw mut now, &raw mut highest, 1) };
            u64::try_from(now).unwrap_or_default()
        };
        let [had, read] = [c::SQLITE_DBSTATUS_CACHE_HIT, c::SQLITE_DBSTATUS_CACHE_MISS].map(take);
        (had, read)
    }

    /// Rows changed since the connection was opened, by triggers and cascades too.
    pub(crate) fn total_changes(&self) -> i64 {
        // SAFETY: the connection is open.
        unsafe { c::sqlite3_total_changes64(self.raw) }
    }

    pub(crate) fn last_insert_rowid(&self) -> i64 {
        // SAFETY: the connection is open.
        unsafe { c::sqlite3_last_insert_rowid(self.raw) }
    }

    /// Whether no transaction is open.
    pub(crate) fn is_autocommit(&self) -> bool {
        // SAFETY: the connection is open.
        unsafe { c::sqlite3_get_autocommit(self.raw) != 0 }
    }

    /// Whether the connection is reading or writing any of its databases.
    pub(crate) fn has_snapshot(&self) -> bool {
        // SAFETY: the connection is open. A null name stands for all its databases.
        unsafe { c::sqlite3_txn_state(self.raw, ptr::null()) != c::SQLITE_TXN_NONE }
    }

    /// Returns the database's page count as the open transaction sees it, or `None` if that has not read the database.
    pub(crate) fn page_count(&self) -> Option<u32> {
        // SAFETY: the connection is open.
        Some(unsafe { c::tidemark_page_count(self.raw) }).filter(|pages| *pages > 0)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: the connection is ours. With statements left SQLite keeps it until the last of them
        // is finalised; a null pointer is a no-op.
        unsafe { c::sqlite3_close_v2(self.raw) };
    }
}

impl Context {
    /// Runs `work` with the name of the connection's VFS, which is null for the default one.
    fn with_vfs<R>(&self, work: impl FnOnce(*const c_char) -> R) -> R {
        match &*self.vfs.borrow() {
            Some(vfs) => vfs.with_registered(work),
            None => work(ptr::null()),
        }
    }

    /// Clears the authorizer's state from the previous statement.
    pub(super) fn begin_statement(&self) {
        self.guards.take();
        self.refusal.take();
    }

    /// Records the stack address. Call this before any SQLite call that may compile a statement.
    pub(super) fn enter(&self) {
        self.stack_start.set(stack_address());
    }

    fn authorize(&self, action: &Action<'_>) -> Result<Verdict, Refusal> {
        if let Some(mut vacuum) = self.vacuum.get() {
            let verdict = vacuum.check_action(action);
            self.vacuum.set(Some(vacuum));
            return Ok(verdict);
        }
        self.sharing.check(action)?;
        let stack_bytes = self.stack_start.get().abs_diff(stack_address());
        self.guards.borrow_mut().check(action, stack_bytes)?;
        let mut facts = self.facts.borrow_mut();
        let is_pragma = facts.as_ref().is_some_and(|facts| facts.pragma);
        let verdict = check_action(action, self.policy.get(), is_pragma)?;
        if let Some(facts) = facts.as_mut() {
            facts.note(action, verdict);
        }
        Ok(verdict)
    }

    fn exceeded_limit(&self) -> Option<StopReason> {
        let stopped = if self
            .steps_max
            .get()
            .is_some_and(|max| self.steps.get() > max)
        {
            Some(StopReason::Budget)
        } else if self
            .deadline
            .get()
            .is_some_and(|deadline| Instant::now() >= deadline)
            || self.is_cancelled()
        {
            Some(StopReason::Deadline)
        } else {
            None
        };
        if stopped.is_some() {
            self.stopped.set(stopped);
        }
        stopped
    }

    fn is_cancelled(&self) -> bool {
        let mut cancellation = self.cancellation.borrow_mut();
        cancellation.as_mut().is_some_and(Cancellation::is_due)
    }
}

/// Stops the statement of a running function if other work waits for its thread. Returns whether it did.
///
/// # Safety
///
/// SQLite has passed `call` to a function that still runs.
pub(super) unsafe fn stop_if_urgent(call: *mut c::sqlite3_context) -> bool {
    // SAFETY: only `set_check_interval` sets a progress handler, so this is null or a context that outlives the call.
    let context = unsafe {
        c::tidemark_progress_context(call)
            .cast::<Context>()
            .as_ref()
    };
    let urgent =
        context.filter(|it| it.check_every.get() == PROGRESS_STEPS_URGENT && !it.internal.get());
    if let Some(context) = urgent {
        context.stopped.set(Some(StopReason::Budget));
    }
    urgent.is_some()
}

/// Returns the approximate stack pointer of this thread.
fn stack_address() -> usize {
    let here = 0_u8;
    ptr::from_ref(std::hint::black_box(&here)).addr()
}

unsafe extern "C" fn x_progress(context: *mut c_void) -> c_int {
    // SAFETY: `set_up` passed the connection's context, which the connection and every statement keep
    // alive; SQLite calls this on the thread that runs the statement.
    let context = unsafe { &*context.cast::<Context>() };
    let hook = context.hook.borrow();
    let ran = hook
        .as_ref()
        .map(|it| catch_unwind(AssertUnwindSafe(&*it.0)));
    let Ok(must_end) = ran.unwrap_or(Ok(false)) else {
        return 1;
    };
    if context.internal.get() {
        return 0;
    }
    if must_end {
        context.deadline.set(Some(Instant::now()));
    }
    let before = context.steps.get();
    let steps = before.saturating_add(u64::from(context.check_every.get()));
    context.steps.set(steps);
    if steps / load::REPORT_STEPS > before / load::REPORT_STEPS
        && let Some(reporter) = context.reporter.get()
    {
        reporter.report_time();
    }
    if let Some(turns) = &mut *context.turns.borrow_mut() {
        turns.pause_if_due();
    }
    c_int::from(context.exceeded_limit().is_some())
}

unsafe extern "C" fn x_authorize(
    context: *mut c_void,
    action: c_int,
    first: *const c_char,
    second: *const c_char,
    database: *const c_char,
    inside: *const c_char,
) -> c_int {
    // SAFETY: `set_up` passed the connection's context, see `x_progress`.
    let context = unsafe { &*context.cast::<Context>() };
    if context.internal.get() {
        return c::SQLITE_OK;
    }
    context.has_compiled.set(true);
    // SAFETY: SQLite passes null or zero-terminated texts that live during the call.
    let text = |raw: *const c_char| unsafe {
        if raw.is_null() {
            None
        } else {
            CStr::from_ptr(raw).to_str().ok()
        }
    };
    let verdict = catch_unwind(AssertUnwindSafe(|| {
        context.authorize(&Action {
            code: action,
            first: text(first),
            second: text(second),
            database: text(database),
            is_indirect: !inside.is_null(),
        })
    }));
    match verdict {
        Ok(Ok(Verdict::Allow)) => c::SQLITE_OK,
        Ok(Ok(Verdict::Ignore)) => c::SQLITE_IGNORE,
        Ok(Err(refusal)) => {
            // SQLite may call the authorizer again after a refusal. Keep the first, which is the cause.
            context.refusal.borrow_mut().get_or_insert(refusal);
            c::SQLITE_DENY
        }
        Err(_panic) => c::SQLITE_DENY,
    }
}
