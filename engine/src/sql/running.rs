//! The statements of a text, one after the other: compiled, judged, stepped, and told to the sink.

use std::ffi::CStr;
use std::time::Instant;

use tidemark_protocol::render::{Description, Interest, ResultSink, StatementStatistics};
use tidemark_protocol::{PAGE_SIZE, Right, Rules, Value, ValueRef};

use super::failures::{failure, own_words};
use super::texts::Text;
use super::{Access, NO_STATEMENT, RunError, Sql, Terms, Unended};
use crate::authorizer::StepCost;
use crate::blank::skip_blank;
use crate::error::SqlError;
use crate::ffi::{Account, Code, Prepared, Step, Stopped};
use crate::window::Window;

/// Texts longer than this are compiled each time.
const CACHED_TEXT_BYTES_MAX: usize = 16 << 10;

/// Bytes of a value with which SQLite and the sink are done in some ten microseconds.
const SHORT_BYTES_MAX: usize = 32 << 10;
/// Pages of a database that are read one after the other in well under a millisecond.
const PAGES_SOON_READ: u32 = 1024;

/// Views of a database. Each may read from the one before, and 2 MiB of stack are enough for twice as many.
const VIEWS_MAX: u64 = 2000;

/// D1's words.
const WRONG_COUNT: &str = "Wrong number of parameter bindings for SQL query.";

/// A request on its way through the connection.
pub(super) struct Run<'a> {
    pub(super) terms: Terms<'a>,
    /// Statements begun so far, over all texts.
    pub(super) statement: usize,
    /// Where in its text the statement in hand begins.
    pub(super) start: usize,
    /// Whether the text in hand is the last.
    pub(super) in_last_text: bool,
    /// Pages of the database since.
    pub(super) pages: Option<u32>,
    /// The last statement, if its end is left to the caller.
    pub(super) unended: Option<Unended>,
}

impl Run<'_> {
    fn pages(&self) -> u32 {
        self.pages.unwrap_or_else(self.terms.pages_known)
    }

    /// Whether it is only tried, on a thread that has other things to do. A file of SQL never is.
    fn is_try(&self) -> bool {
        self.terms.rules == Rules::Request && self.terms.control.steps_max.is_some()
    }

    /// Whether one step of the statement may take longer than others can wait for.
    fn may_hang(&self, prepared: &Prepared, params: &[Value]) -> bool {
        let is_long = |value: &Value| match value {
            Value::Text(text) => text.len() > SHORT_BYTES_MAX,
            Value::Blob(bytes) => bytes.len() > SHORT_BYTES_MAX,
            Value::Null | Value::Integer(_) | Value::Real(_) => false,
        };
        match prepared.marks().step {
            // On a thread of its own, a pattern that is short as a rule does no harm.
            step if !self.is_try() => step == StepCost::Product,
            StepCost::Argument | StepCost::Product => true,
            StepCost::Pages if self.pages() > PAGES_SOON_READ => true,
            StepCost::Pages | StepCost::Value => params.iter().any(is_long),
        }
    }
}

impl Sql {
    pub(super) fn run_text<S: ResultSink>(
        &mut self,
        text: Text<'_>,
        run: &mut Run<'_>,
        sink: &mut S,
    ) -> Result<(), RunError> {
        sink.begin_text();
        let describes = sink.interest() == Interest::Description;
        let prepared = if describes {
            // A kept statement knows the columns of its last run, and a new one those of the schema in memory: either
            // may be older than the database, which a statement that runs finds out.
            let _ = self
                .connection
                .run_internal(c"SELECT 1 FROM sqlite_schema LIMIT 0");
            None
        } else {
            self.cached.take(text.sql)
        };
        if self.untold.count(prepared.is_some()) {
            self.untold.tell(self.connection.take_page_uses());
        }
        if let Some(mut prepared) = prepared {
            run.start = text.sql.len() - skip_blank(text.sql).len();
            let is_last = run.in_last_text;
            let result = self.run_one(&mut prepared, text.params, is_last, run, sink);
            self.cached.put(text.sql, prepared);
            return result;
        }
        if run.is_try() && text.sql.len() > CACHED_TEXT_BYTES_MAX {
            // Compiling has no bound.
            return Err(RunError::Budget);
        }
        let before = run.statement;
        let first = skip_blank(text.sql);
        if first.is_empty() {
            // Only the request as a whole must have a statement; values need one to go to.
            return match text.params.is_empty() {
                true => Ok(()),
                false => Err(RunError::Sql(own_words(WRONG_COUNT, run.statement))),
            };
        }
        let is_whole = |rest: &str| skip_blank(rest).is_empty();
        let mut start = text.sql.len() - first.len();
        let mut window = Window::new(text.sql, self.connection.statement_bytes_max());
        loop {
            let sql = &text.sql[start..];
            run.start = start;
            let kept = sql.len() <= CACHED_TEXT_BYTES_MAX;
            let (prepared, used) = loop {
                let Ok(shown) = window.at(start) else {
                    let message = "unrecognized token: \"\\0\": SQLITE_ERROR";
                    return Err(RunError::Sql(own_words(message, run.statement)));
                };
                let compiled = self.compile(shown, kept, start, run.statement);
                let ends_inside = matches!(&compiled, Ok((_, used)) if *used < shown.count_bytes());
                // Perhaps it is only cut off.
                if ends_inside || !window.grow() {
                    break compiled?;
                }
            };
            let after = sql.get(used..).unwrap_or_default();
            let is_last = is_whole(after);
            if let Some(mut prepared) = prepared {
                if is_last {
                    let is_last = run.in_last_text;
                    let result = self.run_one(&mut prepared, text.params, is_last, run, sink);
                    let is_only = skip_blank(text.sql).len() == sql.len();
                    // A PRAGMA may do its work when it is compiled, so it must be, each time. What a script may hold
                    // is judged when it is compiled, and not allowed in a request.
                    // So is a savepoint.
                    let by_request = run.terms.rules == Rules::Request;
                    let marks = prepared.marks();
                    let is_judged = by_request && !marks.pragma && !marks.savepoint;
                    if is_only && kept && is_judged && !describes {
                        self.cached.put(text.sql, prepared);
                    }
                    return result;
                }
                if prepared.parameter_count() > 0 {
                    let message = "When executing multiple SQL statements in a single call, only \
                                   the last statement can have parameters.";
                    return Err(RunError::Sql(own_words(message, run.statement)));
                }
                self.run_one(&mut prepared, &[], false, run, sink)?;
            }
            if (is_last || used == 0) && run.statement == before {
                return Err(RunError::Sql(own_words(NO_STATEMENT, before)));
            }
            if is_last || used == 0 {
                return Ok(());
            }
            start = text.sql.len() - skip_blank(after).len();
        }
    }

    pub(super) fn compile(
        &mut self,
        sql: &CStr,
        kept: bool,
        start: usize,
        statement: usize,
    ) -> Result<(Option<Prepared>, usize), RunError> {
        let mut compiled = self.connection.prepare(sql, kept);
        if let Err(code) = compiled
            && code.primary() == Code::ERROR
        {
            // Perhaps another connection changed the schema. SQLite looks again by itself for some
            // messages only ("no such table"), but running a statement makes it look for any.
            let _ = self
                .connection
                .run_internal(c"SELECT 1 FROM sqlite_schema LIMIT 0");
            compiled = self.connection.prepare(sql, kept);
        }
        if let (Ok(_), Some(words)) = (&compiled, self.connection.marks().lacks_table) {
            return Err(RunError::Sql(own_words(words, statement)));
        }
        let marks = self.connection.marks();
        self.switched |= marks.pragma;
        self.has_savepoints |= marks.savepoint;
        let has_rows = matches!(&compiled, Ok((Some(prepared), _)) if prepared.column_count() > 0);
        self.has_settings |= (marks.pragma || marks.savepoint) && !has_rows;
        compiled.map_err(|code| {
            if code.primary() == Code::TOOBIG {
                // With an open end, SQLite notices the limit token by token and says it otherwise.
                return RunError::Sql(SqlError {
                    code: code.name(),
                    ..own_words("statement too long: SQLITE_TOOBIG", statement)
                });
            }
            failure(
                &self.connection,
                code,
                Some(start),
                statement,
                "compile a statement",
            )
        })
    }

    fn run_one<S: ResultSink>(
        &mut self,
        prepared: &mut Prepared,
        params: &[Value],
        is_last: bool,
        run: &mut Run<'_>,
        sink: &mut S,
    ) -> Result<(), RunError> {
        let statement = run.statement;
        run.statement += 1;
        let is_read_only = prepared.is_read_only();
        if sink.interest() == Interest::Description {
            sink.begin_statement();
            sink.describe(&described(prepared))?;
            return Ok(());
        }
        let is_savepoint = run.terms.stands && prepared.marks().savepoint;
        let may_write = !is_read_only || (prepared.is_command() && !is_savepoint);
        if run.terms.access == Access::Read && may_write {
            return Err(RunError::NotReadOnly { statement });
        }
        // Here and not in the authorizer: it does not see a statement again that was kept.
        let right = Right::Schema;
        if !is_read_only && prepared.marks().schema && !run.terms.rights.has(right) {
            return Err(RunError::Forbidden { right });
        }
        if prepared.parameter_count() != params.len() {
            return Err(RunError::Sql(own_words(WRONG_COUNT, statement)));
        }
        if (run.is_try() || self.connection.is_in_haste()) && run.may_hang(prepared, params) {
            return Err(RunError::Budget);
        }
        let vectors = prepared.marks().vectors;
        self.refuse(
            statement,
            vectors.index_changed(&self.connection),
            |index| format!("only libSQL changes the tables of the vector index {index}"),
        )?;
        (run.terms.between)();
        let pages_before = run.pages();
        let schema_before = match is_read_only || !prepared.marks().schema {
            true => None,
            false => Some(self.schema_version().map_err(RunError::Storage)?),
        };
        let changes_before = self.connection.total_changes();
        let rowid_before = self.connection.last_insert_rowid();
        let steps_before = self.connection.steps();

        sink.begin_statement();
        let started = Instant::now();
        let stepped = self.step_all(prepared, params, run, statement, sink);
        let duration = started.elapsed();
        let (rows_read, rows_written) = (prepared.take_rows_read(), prepared.take_rows_written());
        let steps = prepared.take_steps();
        stepped?;
        match self.connection.check_bounds(steps_before, steps) {
            Some(Stopped::Budget) => return Err(RunError::Budget),
            Some(Stopped::Deadline) => return Err(RunError::Deadline),
            None => {}
        }

        if prepared.marks().view && self.view_count().map_err(RunError::Storage)? > VIEWS_MAX {
            let message = format!("a database may have {VIEWS_MAX} views: SQLITE_ERROR");
            return Err(RunError::Sql(own_words(&message, statement)));
        }

        self.refuse(
            statement,
            vectors.index_damaged(&self.connection),
            |index| {
                format!(
                    "the vector index {index} is damaged; drop its tables, and it is built anew"
                )
            },
        )?;

        let changes = self.connection.total_changes() - changes_before;
        let last_row_id = self.connection.last_insert_rowid();
        // SQLite's counter is left as it was by a statement that changes no rows.
        let affected = if changes == 0 { 0 } else { prepared.changes() };
        let inserts =
            affected > 0 && (last_row_id != rowid_before || prepared.begins_with_insert());
        let schema_changed = match schema_before {
            Some(before) => self.schema_version().map_err(RunError::Storage)? != before,
            None => false,
        };
        let changed_db = !is_read_only
            && (changes != 0 || rows_written != 0 || last_row_id != rowid_before || schema_changed);
        let mut statistics = StatementStatistics {
            duration,
            changes,
            last_row_id,
            changed_db,
            size_after: 0,
            rows_read,
            rows_written,
            affected,
            inserted: inserts.then_some(last_row_id),
        };
        if !is_read_only && is_last {
            run.unended = Some(Unended {
                statistics,
                pages_before,
            });
            return Ok(());
        }
        if !is_read_only {
            run.pages = Some(self.page_count().map_err(RunError::Storage)?);
        }
        // Of a reader the page count is known only now: the snapshot came with the first step.
        let pages_after = run.pages();
        statistics.changed_db |= !is_read_only && pages_after != pages_before;
        statistics.size_after = u64::from(pages_after) * PAGE_SIZE as u64;
        sink.end_statement(&statistics)?;
        Ok(())
    }

    /// Refuses a statement for the vector index that was found, if one was.
    fn refuse(
        &self,
        statement: usize,
        found: Result<Option<String>, Code>,
        why: impl FnOnce(&str) -> String,
    ) -> Result<(), RunError> {
        let found = found.map_err(|code| {
            failure(
                &self.connection,
                code,
                None,
                statement,
                "look at vector indexes",
            )
        })?;
        found.map_or(Ok(()), |index| {
            let message = format!("{}: SQLITE_ERROR", why(&index));
            Err(RunError::Sql(own_words(&message, statement)))
        })
    }

    fn step_all<S: ResultSink>(
        &self,
        prepared: &mut Prepared,
        params: &[Value],
        run: &Run<'_>,
        statement: usize,
        sink: &mut S,
    ) -> Result<(), RunError> {
        // First, so that it is closed last.
        let _account = Account::open();
        // With a place, if the first step compiles it anew.
        let start = Some(run.start);
        let failed = |code| failure(&self.connection, code, start, statement, "run a statement");
        let mut bound = prepared.bind(params).map_err(failed)?;
        let mut columns: Option<usize> = None;
        let mut had_long_value = false;
        loop {
            let step = bound.step().map_err(failed)?;
            // Known only now: the first step recompiles the statement after a change of the schema.
            let count = match columns {
                Some(count) => count,
                None => {
                    let count = bound.column_count();
                    if count > 0 {
                        let names: Vec<&str> = (0..count)
                            .map(|i| bound.column_name(i).unwrap_or("?"))
                            .collect();
                        if sink.interest() == Interest::TypedRows {
                            let types: Vec<_> = (0..count).map(|i| bound.column_type(i)).collect();
                            sink.typed_columns(&names, &types)?;
                        } else {
                            sink.columns(&names)?;
                        }
                    }
                    *columns.insert(count)
                }
            };
            if step == Step::Done {
                return Ok(());
            }
            // The step that found it was one of few, and the next may take as long.
            if had_long_value && run.is_try() && Instant::now() >= run.terms.control.deadline {
                return Err(RunError::Deadline);
            }
            sink.begin_row();
            for column in 0..count {
                let value = bound.column(column);
                if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
                    had_long_value |= bytes.len() > SHORT_BYTES_MAX;
                }
                sink.cell(column, value);
            }
            sink.end_row()?;
        }
    }
}

fn described(prepared: &Prepared) -> Description<'_> {
    let columns = 0..prepared.column_count();
    let parameters = 0..prepared.parameter_count();
    Description {
        parameters: parameters.map(|at| prepared.parameter_name(at)).collect(),
        columns: columns
            .clone()
            .map(|at| prepared.column_name(at).unwrap_or("?"))
            .collect(),
        types: columns.map(|at| prepared.column_type(at)).collect(),
        is_explain: prepared.is_explain(),
        is_read_only: prepared.is_read_only(),
    }
}
