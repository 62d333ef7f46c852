//! Running a request's statements on one connection, for owner and readers alike.
//!
//! [`Sql`] is a connection with its prepared statements. [`Sql::run`] takes the statements of one
//! request, compiles each with SQLite's own splitter, streams rows into the sink, and leaves the
//! values unbound and the bounds lifted. Transactions are the caller's affair. [`settings`] says how the
//! connection becomes the client's for that time.
//!
//! A request or a file may turn foreign keys off, as a migration that makes a table anew has to. Unless its client has a
//! connection, and so can mend them later, [`Sql::run`] then ends with a check of all foreign keys.
//!
//! Rules of a request (D1's): a text may hold several statements, but only its last may have
//! parameters, and then exactly as many as values are given; a text without any statement is an error,
//! also among others: its values would be lost, and results would no longer stand where their texts do.

mod cache;
mod compile;
mod errors;
mod foreign_keys;
mod internal;
mod run;
mod settings;
mod statement_kind;
mod texts;
mod vectors;
mod view_depth;

use std::collections::BTreeMap;
use std::ffi::CString;

use tidemark_protocol::connection::DEFER_FOREIGN_KEYS;
use tidemark_protocol::render::{AnswerLimit, Interest, ResultSink, StatementStatistics};
use tidemark_protocol::{PAGE_SIZE, Right, Rights, Rules, Seq, Statement};

use self::cache::StatementCache;
pub(crate) use self::errors::engine_error;
use self::errors::own_words;
use self::run::Run;
pub(crate) use self::texts::Texts;
pub(crate) use self::vectors::{Touched, Vacuum, before_node_is_deleted, deletes_node};
use crate::authorizer::Policy;
use crate::cache_metrics::Unreported;
use crate::control::Control;
use crate::error::{EngineError, SqlError};
use crate::ffi::{Connection, Prepared};

/// D1's words for a text of blank space and comments.
const NO_STATEMENT: &str = "No SQL statements detected.";

const NO_COMMIT: &str = "the file has a BEGIN without a COMMIT, so it may be cut off, and nothing of it was kept; get the \
    whole file, or add COMMIT: SQLITE_ERROR";

/// Whether statements may write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// A statement that would write stops the request, also one that finds nothing to change here.
    Read,
    /// All may.
    Write,
}

/// How statements run, and what they need to know of the database.
#[derive(Clone, Copy)]
pub(crate) struct RunOptions<'a> {
    pub(crate) access: Access,
    pub(crate) rules: Rules,
    /// Of the client. Readers need not look: they cannot write.
    pub(crate) rights: Rights,
    pub(crate) control: &'a Control,
    /// Pages of the database before the first write, from one who knows without asking SQLite.
    pub(crate) pages_known: &'a dyn Fn() -> u32,
    /// The number of the last transaction that the statements see, once they have read anything.
    pub(crate) seq_known: &'a dyn Fn() -> Seq,
    /// Called before each statement, when none runs and there is no savepoint.
    pub(crate) between: &'a dyn Fn(),
    /// The transaction stays open behind them, and may have savepoints.
    pub(crate) stands: bool,
}

/// Why a request stopped.
#[derive(Debug)]
pub(crate) enum RunError {
    NotReadOnly { statement: usize },
    Forbidden { right: Right },
    Sql(SqlError),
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

impl From<AnswerLimit> for RunError {
    fn from(limit: AnswerLimit) -> Self {
        Self::Answer(limit)
    }
}

/// A connection with its prepared statements.
#[derive(Debug)]
pub(crate) struct Sql {
    // Statements before the connection: they are dropped first.
    cached: StatementCache,
    begin_read: Option<Prepared>,
    begin_write: Option<Prepared>,
    commit: Option<Prepared>,
    rollback: Option<Prepared>,
    page_count: Option<Prepared>,
    schema_version: Option<Prepared>,
    /// The settings of the client's connection that differ from their defaults.
    settings: BTreeMap<String, i64>,
    /// `PRAGMA case_sensitive_like` was on at some time.
    has_other_like: bool,
    /// A savepoint was compiled in this transaction.
    has_savepoints: bool,
    /// One was compiled since [`Sql::take_savepoint`].
    has_new_savepoint: bool,
    /// Rows are taken to refer to what is there, or was where they come from.
    trusts_references: bool,
    untold: Unreported,
    connection: Connection,
}

/// Statements that ran.
#[derive(Debug)]
pub(crate) struct Ran {
    /// How many.
    pub(crate) count: usize,
    /// The last of them, if it writes: the sink has yet to hear of its end.
    pub(crate) unended: Option<Uncommitted>,
    /// They were only explained or described. What libSQL wrote while it compiled them was undone, and need not be committed.
    pub(crate) is_void: bool,
}

/// The last statement of a request that writes. How many pages the database has then, the commit tells for nothing;
/// to ask SQLite costs as much as the statement, for a PRAGMA is compiled each time it runs.
#[derive(Debug)]
pub(crate) struct Uncommitted {
    /// But for what depends on the pages.
    statistics: StatementStatistics,
    pages_before: u32,
}

impl Uncommitted {
    /// Tells the sink of its end.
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
    pub(crate) fn new(connection: Connection, statements_cached: usize) -> Self {
        Self {
            cached: StatementCache::new(statements_cached),
            begin_read: None,
            begin_write: None,
            commit: None,
            rollback: None,
            page_count: None,
            schema_version: None,
            settings: BTreeMap::new(),
            has_other_like: false,
            has_savepoints: false,
            has_new_savepoint: false,
            trusts_references: false,
            untold: Unreported::default(),
            connection,
        }
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Bounds the page cache.
    pub(crate) fn set_cache(&mut self, cache_kib: u32) -> Result<(), EngineError> {
        let pragma = CString::new(format!("PRAGMA cache_size=-{cache_kib}"))
            .expect("a number has no zero byte");
        self.connection
            .run_internal(&pragma)
            .map_err(|code| engine_error(&self.connection, code, "set the cache size"))
    }

    /// Makes SQLite itself refuse writes, below everything else that does.
    pub(crate) fn set_read_only(&mut self) -> Result<(), EngineError> {
        self.connection
            .run_internal(c"PRAGMA query_only=1")
            .map_err(|code| engine_error(&self.connection, code, "set a reader read-only"))
    }

    /// Leaves foreign keys alone from now on: for rows that were in order where they come from.
    pub(crate) fn trust_references(&mut self) -> Result<(), EngineError> {
        self.trusts_references = true;
        self.connection
            .run_internal(c"PRAGMA foreign_keys=0")
            .map_err(|code| engine_error(&self.connection, code, "turn foreign keys off"))
    }

    /// To be called when a transaction has begun.
    pub(crate) fn forget_savepoints(&mut self) {
        self.has_savepoints = false;
    }

    /// Whether a savepoint was set, released or gone back to since this was asked last.
    pub(crate) fn take_savepoint(&mut self) -> bool {
        std::mem::take(&mut self.has_new_savepoint)
    }

    /// Whether the request is a VACUUM by itself, which must run outside of a transaction.
    pub(crate) fn is_vacuum(&self, statements: &[Statement]) -> bool {
        matches!(statements, [one] if statement_kind::is_vacuum(&one.sql))
            && !self.connection.policy().as_d1
    }

    /// Whether the request is one statement that needs no transaction around it to see one state.
    pub(crate) fn is_single(statements: &[Statement]) -> bool {
        // A semicolon may be inside of a literal: then a transaction is opened for nothing.
        matches!(statements, [one] if !one.sql.trim_end_matches([';', ' ', '\n']).contains(';'))
    }

    /// Whether it is as [`Sql::roll_back`] and [`Sql::switch_back`] leave it.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.connection.is_autocommit() && self.settings.is_empty()
    }

    /// Runs the statements of one request. Call [`Sql::switch_back`] once the transaction around it has ended.
    pub(crate) fn run<S: ResultSink>(
        &mut self,
        texts: Texts<'_>,
        terms: RunOptions<'_>,
        sink: &mut S,
    ) -> Result<Ran, RunError> {
        let Control {
            deadline,
            steps_max,
        } = *terms.control;
        let brought = sink.connection();
        let is_connected = brought.is_some();
        self.connection.set_policy(Policy {
            rules: terms.rules,
            stands: terms.stands,
            is_connected,
            ..self.connection.policy()
        });
        if let Some(state) = brought {
            self.adopt(state).map_err(RunError::Storage)?;
        }
        self.connection.bound(deadline, steps_max);
        let mut run = Run::new(terms, sink.interest() == Interest::Description);
        let count = texts.len();
        let result = texts
            .enumerate()
            .try_for_each(|(index, text)| {
                run.in_last_text = index + 1 == count;
                let result = self.run_text(text, &mut run, sink);
                result.map_err(|error| error.in_text(index))
            })
            .and_then(|()| match run.statement {
                0 => Err(RunError::Sql(own_words(NO_STATEMENT, 0))),
                count if run.has_begun => Err(RunError::Sql(own_words(NO_COMMIT, count - 1))),
                count => Ok(count),
            })
            .and_then(|count| {
                let unchecked = terms.access == Access::Write
                    && run.skipped_foreign_keys
                    && !is_connected
                    && !self.trusts_references;
                if unchecked {
                    self.check_foreign_keys(count - 1)?;
                }
                Ok(count)
            });
        self.connection.unbound();
        let mut result = result.map(|count| Ran {
            count,
            is_void: run.is_void,
            unended: run.unended.take(),
        });
        if let Some(kept) = sink.connection() {
            let mut state = self.state();
            if !terms.stands && !run.has_only_pragmas {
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
        self.untold.tell(self.connection.take_page_uses());
    }
}
