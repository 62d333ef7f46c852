//! Runs a request's statements on one connection, for both reads and writes.
//!
//! [`Sql`] is a connection with its prepared statements. [`Sql::run`] compiles a request's statements, and streams their rows into a
//! result sink. The caller begins and ends the transaction. Clients share connections, so [`client_state`] swaps their settings in
//! and out.
//!
//! If a request turns foreign keys off, as migrations do, [`Sql::run`] checks all of them at its end. Clients with a persistent
//! connection are exempt, because they can fix violations in a later request.
//!
//! A request is a list of SQL strings (*texts*), under D1's rules. A text may hold several statements, but only the last may have
//! parameters, and each needs exactly one value. A text with no statement is an error, as results would no longer line up with texts.

pub(crate) mod affinity;
mod alter_table;
pub(crate) mod authorizer;
mod cache;
pub(crate) mod cache_metrics;
mod cache_size;
mod client_state;
mod compile;
mod double_quotes;
mod drop_check;
mod errors;
mod foreign_keys;
mod internal;
mod kept_values;
mod like_guard;
mod lost_pragma;
mod purpose;
pub(crate) mod regexp;
mod request_texts;
mod run;
pub(crate) mod run_control;
mod schema;
mod search_caches;
pub(crate) mod sql_buffer;
mod table_drops;
mod table_rights;
mod temporary;
pub(crate) mod traces;
mod transaction_size;
mod vectors;
mod view_depth;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tidemark_protocol::connection_state::DEFER_FOREIGN_KEYS;
use tidemark_protocol::render::{AnswerLimit, Interest, ResultSink, StatementStatistics};
use tidemark_protocol::sql::Carry;
use tidemark_protocol::{PAGE_SIZE, Right, Rights, Rules, Seq, Statement};

use self::cache::StatementCache;
use self::cache_size::CacheSize;
pub(crate) use self::double_quotes::{DoubleQuotes, Work};
use self::drop_check::DropCheck;
use self::errors::own_error;
pub(crate) use self::errors::{engine_error, failure, nul_byte_error};
use self::lost_pragma::LostPragma;
pub use self::purpose::Purpose;
pub(crate) use self::request_texts::Texts;
use self::run::Run;
use self::schema::SchemaChange;
use self::temporary::HAD_TEMPORARY;
pub(crate) use self::vectors::{VECTOR_INDEX, Vacuum, VectorChanges};
use crate::error::{EngineError, SqlError};
use crate::ffi::{Connection, Prepared};
use crate::owner::Admission;
use crate::sql::authorizer::Policy;
use crate::sql::cache_metrics::PendingMetrics;
use crate::sql::run_control::Control;

/// D1's error message for SQL that has only whitespace and comments.
const NO_STATEMENT: &str = "No SQL statements detected.";

const NO_COMMIT: &str = "the file has a BEGIN without a COMMIT, so it may be cut off, and nothing of it was kept; get the \
    whole file, or add COMMIT: SQLITE_ERROR";

/// Whether statements may write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// A write statement fails the request, even if it would change nothing on this copy.
    Read,
    Write,
}

/// How to run a request's statements, with callbacks for the database's current state.
#[derive(Clone, Copy)]
pub(crate) struct RunOptions<'a> {
    pub(crate) access: Access,
    pub(crate) rules: Rules,
    /// The client's permissions. Read-only connections ignore them.
    pub(crate) rights: Rights,
    pub(crate) control: &'a Control,
    /// The page count before the first write.
    pub(crate) pages: u32,
    /// The number of the last transaction that the statements see.
    pub(crate) seq: Seq,
    /// Called before each statement, when none runs and there is no savepoint.
    pub(crate) before_statement: &'a dyn Fn(),
    /// Knows the database's settings for dropping tables.
    pub(crate) admission: Option<&'a dyn Admission>,
    /// Returns whether the transaction is too large for a record, if it had so many more bytes than SQLite has written out.
    pub(crate) is_too_large: &'a dyn Fn(usize) -> bool,
    /// The transaction stays open after the statements, and may have savepoints.
    pub(crate) stays_open: bool,
}

impl<'a> RunOptions<'a> {
    /// Returns options with all permissions. The page count and sequence number are 0, which affects only statistics and PRAGMAs.
    pub(crate) fn new(access: Access, rules: Rules, control: &'a Control) -> Self {
        Self {
            access,
            rules,
            rights: Rights::ALL,
            control,
            pages: 0,
            seq: Seq::ZERO,
            before_statement: &|| (),
            admission: None,
            is_too_large: &|_| false,
            stays_open: false,
        }
    }
}

#[derive(Debug, derive_more::From)]
pub(crate) enum RunError {
    NotReadOnly {
        statement: usize,
    },
    Forbidden {
        right: Right,
    },
    Sql(SqlError),
    #[from]
    Answer(AnswerLimit),
    Budget,
    Deadline,
    Storage(EngineError),
}

impl RunError {
    fn in_text(mut self, index: usize) -> Self {
        if let Self::Sql(error) = &mut self {
            error.text = Some(index);
        }
        self
    }
}

#[derive(Debug)]
pub(crate) struct Sql {
    // The statements are declared before the connection, so that they are dropped first.
    cached: StatementCache,
    begin_read: Option<Prepared>,
    begin_write: Option<Prepared>,
    commit: Option<Prepared>,
    rollback: Option<Prepared>,
    page_count: Option<Prepared>,
    schema_version: Option<Prepared>,
    /// The settings of the client's connection that differ from their defaults.
    settings: BTreeMap<String, i64>,
    /// This transaction may have written to the database `temp`.
    has_temporary: bool,
    /// A savepoint was compiled in this transaction.
    has_savepoints: bool,
    /// A savepoint statement was compiled since [`Sql::take_savepoint_flag`].
    has_new_savepoint: bool,
    /// Foreign keys are not checked, because the rows were valid at their source.
    skips_foreign_keys: bool,
    /// A volatile statement or a PRAGMA ran since [`Sql::take_volatile`].
    ran_volatile: bool,
    /// A statement has run that may have read the file's header, since [`Sql::forget_header_reads`].
    has_read_header: bool,
    /// The rows that statements have read since [`Sql::take_rows_read`], including statements that failed.
    rows_read: u64,
    /// A statement has changed the schema since [`Sql::take_schema_change`].
    has_changed_schema: bool,
    purpose: Purpose,
    work: Work,
    /// The check of this transaction's `DROP TABLE` statements, once it has begun.
    drop_check: Option<Box<DropCheck>>,
    /// The vector index that a statement was writing when the transaction ran out of room.
    large_index: Option<String>,
    cache_size: CacheSize,
    /// The schema's memory after [`Sql::load_schema`]. `None` if the schema has to be loaded.
    loaded_schema_bytes: Option<usize>,
    schema_change: SchemaChange,
    /// The owner's [`Options::has_older_writers`](crate::Options::has_older_writers).
    has_older_writers: Option<Arc<AtomicBool>>,
    unreported: PendingMetrics,
    connection: Connection,
}

#[derive(Debug)]
pub(crate) struct RunOutcome {
    pub(crate) count: usize,
    /// The last statement, if it writes. The sink's `end_statement` is still to be called for it.
    pub(crate) last_write: Option<PendingStatistics>,
    /// The statements were only explained or described. What libSQL wrote while compiling them was undone, and needs no commit.
    pub(crate) is_dry_run: bool,
}

/// The statistics of a request's final write statement, held back until the commit supplies the new page count.
#[derive(Debug)]
pub(crate) struct PendingStatistics {
    /// Incomplete: the fields that depend on the page count are set after the commit.
    statistics: StatementStatistics,
    pages_before: u32,
}

impl PendingStatistics {
    /// Reports the end of the statement to the sink.
    pub(crate) fn end<S: ResultSink>(self, pages: u32, sink: &mut S) -> Result<(), AnswerLimit> {
        let Self {
            mut statistics,
            pages_before,
        } = self;
        statistics.changed_db |= pages != pages_before;
        statistics.size_after = u64::from(pages) * PAGE_SIZE as u64;
        sink.end_statement(&statistics)
    }
}

impl Sql {
    pub(crate) fn new(connection: Connection, statements_cached: usize, cache_kib: u32) -> Self {
        Self {
            cached: StatementCache::new(statements_cached),
            begin_read: None,
            begin_write: None,
            commit: None,
            rollback: None,
            page_count: None,
            schema_version: None,
            settings: BTreeMap::new(),
            has_temporary: false,
            has_savepoints: false,
            has_new_savepoint: false,
            skips_foreign_keys: false,
            ran_volatile: false,
            has_read_header: false,
            rows_read: 0,
            has_changed_schema: false,
            purpose: Purpose::default(),
            work: Work::default(),
            drop_check: None,
            large_index: None,
            cache_size: CacheSize::new(cache_kib),
            loaded_schema_bytes: None,
            schema_change: SchemaChange::None,
            has_older_writers: None,
            unreported: PendingMetrics::default(),
            connection,
        }
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(crate) fn connection_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// Makes changes of the schema store old results of SQL functions while `flag` is set.
    pub(crate) fn follow_older_writers(&mut self, flag: Arc<AtomicBool>) {
        self.has_older_writers = Some(flag);
    }

    /// Makes SQLite itself refuse writes, as a last line of defence.
    pub(crate) fn set_read_only(&mut self) -> Result<(), EngineError> {
        self.connection
            .run_internal(c"PRAGMA query_only=1")
            .map_err(|code| engine_error(&self.connection, code, "set a reader read-only"))
    }

    /// Stops checking foreign keys, for rows that were valid at their source.
    pub(crate) fn skip_foreign_keys(&mut self) -> Result<(), EngineError> {
        self.skips_foreign_keys = true;
        self.connection
            .run_internal(c"PRAGMA foreign_keys=0")
            .map_err(|code| engine_error(&self.connection, code, "turn foreign keys off"))
    }

    /// Keeps triggers from firing. The connection must be closed afterwards.
    pub(crate) fn disable_triggers(&mut self) -> Result<(), EngineError> {
        self.cached.clear();
        let disabled = self.connection.disable_triggers();
        disabled.map_err(|code| engine_error(&self.connection, code, "turn triggers off"))
    }

    /// Forgets the last transaction's savepoints, purpose and dropped tables. Call this when a transaction has begun.
    pub(crate) fn forget_last_transaction(&mut self) {
        (self.has_savepoints, self.purpose) = (false, Purpose::default());
        self.work = Work::default();
        (self.drop_check, self.large_index) = (None, None);
    }

    /// Returns what the statements of the last transaction were for.
    pub(crate) fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Whether a savepoint was set, released or rolled back to since the last call.
    pub(crate) fn take_savepoint_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_new_savepoint)
    }

    pub(crate) fn take_schema_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed_schema)
    }

    pub(crate) fn take_volatile(&mut self) -> bool {
        std::mem::take(&mut self.ran_volatile)
    }

    pub(crate) fn has_read_header(&self) -> bool {
        self.has_read_header
    }

    pub(crate) fn forget_header_reads(&mut self) {
        self.has_read_header = false;
    }

    pub(crate) fn take_rows_read(&mut self) -> u64 {
        std::mem::take(&mut self.rows_read)
    }

    /// Whether the request is a VACUUM by itself, which must run outside of a transaction.
    pub(crate) fn is_vacuum(&self, statements: &[Statement]) -> bool {
        matches!(statements, [one] if compile::is_vacuum(&one.sql))
            && !self.connection.policy().as_d1
    }

    /// Whether the request is one statement that needs no transaction around it to see one state.
    pub(crate) fn is_single(statements: &[Statement]) -> bool {
        // A semicolon inside a literal gives a false negative, which only costs an unneeded transaction.
        matches!(statements, [one] if !one.sql.trim_end_matches([';', ' ', '\n']).contains(';'))
    }

    /// Whether the connection is clean, as after [`Sql::roll_back`] and [`Sql::reset_settings`].
    pub(crate) fn is_idle(&self) -> bool {
        self.connection.is_autocommit() && self.settings.is_empty() && !self.has_temporary
    }

    /// Runs the statements of one request. Call [`Sql::reset_settings`] once the transaction around it has ended.
    pub(crate) fn run<S: ResultSink>(
        &mut self,
        texts: Texts<'_>,
        options: RunOptions<'_>,
        sink: &mut S,
    ) -> Result<RunOutcome, RunError> {
        let control = options.control;
        let client = sink.connection();
        let is_connected = client.is_some();
        self.connection.set_policy(Policy {
            rules: options.rules,
            stays_open: options.stays_open,
            is_connected,
            ..self.connection.policy()
        });
        let had_temporary = client
            .as_ref()
            .is_some_and(|state| state.settings.contains_key(HAD_TEMPORARY));
        let token = client.as_ref().and_then(|state| state.token);
        if let Some(state) = client {
            self.apply_client_state(state).map_err(RunError::Storage)?;
        }
        self.connection.bound(control.deadline, control.steps_max);
        let mut run = Run::new(options, sink.interest() == Interest::Description);
        run.tables = sink.tables().cloned();
        run.hides_traces = sink.hides_traces();
        self.connection.keep_unused_joins(run.tables.is_some());
        if let (Some(admission), Some(token)) = (options.admission, token)
            && admission.has_foreign_keys_off(token)
        {
            run.lost_pragma = Some(LostPragma::OtherConnection);
        }
        let count = texts.len();
        let result = texts
            .enumerate()
            .try_for_each(|(index, text)| {
                run.in_last_text = index + 1 == count;
                let result = match Carry::of(text.sql) {
                    Some(carry) => self.run_carrying(text, &carry, &mut run, sink),
                    None => self.run_text(text, &mut run, sink),
                };
                result.map_err(|error| error.in_text(index))
            })
            .and_then(|()| match run.statement {
                0 => Err(RunError::Sql(own_error(NO_STATEMENT, 0))),
                count if run.has_open_begin => Err(RunError::Sql(own_error(NO_COMMIT, count - 1))),
                count => Ok(count),
            })
            .and_then(|count| {
                if !options.stays_open {
                    self.check_drops(count - 1)?;
                }
                let unchecked = options.access == Access::Write
                    && run.skipped_foreign_keys
                    && !is_connected
                    && !self.skips_foreign_keys;
                if unchecked {
                    self.check_foreign_keys(count - 1)?;
                }
                Ok(count)
            });
        self.connection.clear_limits();
        self.drop_check.take_if(|_| !options.stays_open);
        let mut result = result.map(|count| RunOutcome {
            count,
            is_dry_run: run.is_dry_run,
            last_write: run.last_write.take(),
        });
        if let Err(RunError::Sql(error)) = &mut result {
            self.explain_temporary(error, had_temporary);
        }
        if let Some(kept) = sink.connection() {
            let mut state = self.state();
            if had_temporary || run.had_temporary {
                state.settings.insert(HAD_TEMPORARY.to_owned(), 1);
            }
            if !options.stays_open && !run.has_only_pragmas {
                state.settings.remove(DEFER_FOREIGN_KEYS);
            }
            match &mut result {
                Ok(_) => *kept = state,
                Err(RunError::Sql(error)) => error.connection = Some(Box::new(state)),
                Err(_) => {}
            }
        }
        if result.is_err() {
            sink.reset();
        }
        result
    }
}

impl Drop for Sql {
    fn drop(&mut self) {
        self.unreported.report(self.connection.take_cache_stats());
    }
}
