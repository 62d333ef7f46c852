//! Checks one compiled statement against the client's permissions, steps through it, and reports to the sink.

use std::sync::Arc;
use std::time::Instant;

use tidemark_protocol::connection_state::QUERY_ONLY;
use tidemark_protocol::render::{Description, Interest, ResultSink, StatementStatistics};
use tidemark_protocol::sql::{Verb, head};
use tidemark_protocol::{PAGE_SIZE, Right, Rules, TableRights, Value, ValueRef};

use super::alter_table::Alteration;
use super::double_quotes::{DoubleQuotes, Work};
use super::errors::{error_with_code, failure, own_error};
use super::kept_values::KeptValues;
use super::lost_pragma::{LostPragma, cascades};
use super::schema::SchemaChange;
use super::table_rights::{TableCheck, Watched, forbidden};
use super::{
    Access, PendingStatistics, RunError, RunOptions, Sql, like_guard, search_caches, view_depth,
};
use crate::ffi::{Code, Prepared, Step, take_double_quoted_strings};
use crate::sabotage;
use crate::sql::authorizer::pragmas::CASE_SENSITIVE_LIKE;
use crate::sql::authorizer::{StatementFacts, uses_d1_messages};

/// The memory of a longer value is reserved before the sink takes it.
const SHORT_BYTES_MAX: usize = 32 << 10;

/// D1's error message, verbatim.
pub(super) const WRONG_PARAM_COUNT: &str = "Wrong number of parameter bindings for SQL query.";

/// The state of a running request.
pub(super) struct Run<'a> {
    pub(super) options: RunOptions<'a>,
    /// Statements begun so far, over all texts.
    pub(super) statement: usize,
    /// The offset of the current statement in its text.
    pub(super) start: usize,
    pub(super) in_last_text: bool,
    /// The page count after the last write.
    pub(super) pages: Option<u32>,
    /// The last statement, if it wrote. The caller reports its statistics after the commit.
    pub(super) last_write: Option<PendingStatistics>,
    /// The statements are described, and do not run.
    pub(super) describe_only: bool,
    /// All statements so far were only explained or described.
    pub(super) is_dry_run: bool,
    /// All statements so far were PRAGMAs, which end no transaction.
    pub(super) has_only_pragmas: bool,
    /// A script has run its own BEGIN, but not yet its COMMIT.
    pub(super) has_open_begin: bool,
    /// A PRAGMA has turned foreign keys off.
    pub(super) skipped_foreign_keys: bool,
    /// A statement has written to the database `temp`.
    pub(super) had_temporary: bool,
    /// The database's setting, once it has been read.
    pub(super) double_quotes: Option<DoubleQuotes>,
    pub(super) kept: KeptValues,
    /// The client expects that foreign keys are off.
    pub(super) lost_pragma: Option<LostPragma>,
    /// The tables to which the client is limited, if any.
    pub(super) tables: Option<Arc<TableRights>>,
    /// The client may not see traces of deleted rows.
    pub(super) hides_traces: bool,
}

impl RunOptions<'_> {
    /// Whether the request is a quick attempt with a step limit, on a thread that has other work. A script never is.
    pub(crate) fn is_step_limited(&self) -> bool {
        self.rules == Rules::Request && self.control.steps_max.is_some()
    }
}

impl<'a> Run<'a> {
    pub(super) fn new(options: RunOptions<'a>, describe_only: bool) -> Self {
        Self {
            options,
            statement: 0,
            start: 0,
            in_last_text: false,
            pages: None,
            last_write: None,
            describe_only,
            is_dry_run: true,
            has_only_pragmas: true,
            has_open_begin: false,
            skipped_foreign_keys: false,
            had_temporary: false,
            double_quotes: None,
            kept: KeptValues::default(),
            lost_pragma: None,
            tables: None,
            hides_traces: false,
        }
    }

    fn pages(&self) -> u32 {
        self.pages.unwrap_or(self.options.pages)
    }

    pub(super) fn is_step_limited(&self) -> bool {
        self.options.is_step_limited()
    }
}

impl Sql {
    pub(super) fn run_one<S: ResultSink>(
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
        run.is_dry_run &= run.describe_only || prepared.is_explain();
        run.has_only_pragmas &= run.describe_only || prepared.facts().pragma;
        if run.describe_only {
            sink.begin_statement();
            sink.describe(&description_of(prepared))?;
            for word in &prepared.facts().double_quoted {
                sink.double_quoted_string(word);
            }
            self.connection.reserve_answer(sink)?;
            return Ok(());
        }
        let is_savepoint = run.options.stays_open && prepared.facts().savepoint;
        let may_write = !is_read_only || (prepared.is_command() && !is_savepoint);
        if !is_read_only && self.settings.contains_key(QUERY_ONLY) {
            let message = "attempt to write a readonly database".to_owned();
            return Err(error_with_code(message, Code(Code::READONLY), statement));
        }
        if run.options.access == Access::Read && may_write {
            return Err(RunError::NotReadOnly { statement });
        }
        // Check the permission to change the schema here, because the authorizer does not run again for a cached statement.
        let right = Right::Schema;
        if !is_read_only && prepared.facts().schema && !run.options.rights.has(right) {
            return Err(RunError::Forbidden { right });
        }
        let mut watched = self.check_tables(prepared, run, statement)?;
        self.check_traces(prepared, run, statement)?;
        // EXPLAIN needs no parameter values. SQLite treats missing ones as NULL.
        let count = prepared.parameter_count();
        if params.len() > count || (params.len() < count && !prepared.is_explain()) {
            return Err(RunError::Sql(own_error(WRONG_PARAM_COUNT, statement)));
        }
        let StatementFacts {
            schema,
            analyzes,
            savepoint,
            sets_double_quotes,
            rows,
            trigger_calls_changes,
            vacuum,
            pragma,
            volatile,
            reads_header,
            ..
        } = *prepared.facts();
        self.ran_volatile |= volatile | pragma;
        self.has_read_header |= reads_header;
        match run.options.access {
            Access::Write if analyzes && !sabotage::keeps_writer_statistics() => {
                self.schema_change = SchemaChange::Outdated;
            }
            Access::Write if schema || analyzes => self.begin_schema_change(),
            Access::Write | Access::Read => {}
        }
        run.double_quotes
            .take_if(|_| sets_double_quotes || savepoint);
        if !is_read_only {
            let changed = prepared
                .facts()
                .vectors
                .find_changed_index(&self.connection);
            self.fail_if_found(statement, changed, |index| {
                format!("only libSQL changes the tables of the vector index {index}; change the indexed table, or drop the index")
            })?;
        }
        if !is_read_only && self.settings.contains_key(CASE_SENSITIVE_LIKE) {
            let found = like_guard::depends_on_case(&self.connection, &prepared.facts().written);
            self.fail_if_found(statement, found, |name| {
                format!("{name} stores results of LIKE, so a write with PRAGMA case_sensitive_like would damage it; turn that off first")
            })?;
        }
        if !is_read_only && prepared.facts().temporary {
            self.admit_temporary(is_last && statement == 0, statement, run)?;
        }
        let pages_before = run.pages();
        // VACUUM and header PRAGMAs always count as changes. Skip the version check, as SQLite cannot read right after a VACUUM.
        let writes_header = !is_read_only && schema && (vacuum || pragma);
        let schema_before = match is_read_only || !schema || writes_header {
            true => None,
            false => Some(self.schema_version().map_err(RunError::Storage)?),
        };
        let alteration = match is_read_only {
            true => None,
            false => Alteration::begin(&self.connection, prepared, statement)?,
        };
        let changes_before = self.connection.total_changes();
        let rowid_before = self.connection.last_insert_rowid();
        let steps_before = self.connection.steps();

        sink.begin_statement();
        take_double_quoted_strings();
        let started = Instant::now();
        let connection = &self.connection;
        let changes_rows = !is_read_only && rows && !schema;
        let first_cascade = watched.len();
        if changes_rows && run.lost_pragma.is_some() {
            watched.extend(cascades(prepared));
        }
        let (stepped, overstepped) = connection.watch_rows(&watched, first_cascade, || {
            connection.with_counters(changes_rows, trigger_calls_changes, || {
                let mut step_all = || self.step_all(prepared, params, run, statement, sink);
                match vacuum {
                    true => connection.with_vacuum_allowed(step_all),
                    false => step_all(),
                }
            })
        });
        if let Some(at) = overstepped {
            // The statement cannot be undone alone. This fails only if its own error has ended the transaction already.
            let _ = connection.run_internal(c"ROLLBACK");
            let (table, action) = &watched[at];
            return Err(match run.lost_pragma.filter(|_| at >= first_cascade) {
                Some(lost) => lost.refusal(table, statement),
                None => forbidden(&action.refusal(table), statement),
            });
        }
        // A reader outside a transaction may have met a newer schema. Its rows have not left the node yet.
        if (run.tables.is_some() || run.hides_traces) && is_read_only && prepared.was_recompiled() {
            self.check_tables(prepared, run, statement)?;
            self.check_traces(prepared, run, statement)?;
        }
        let mut duration = started.elapsed();
        let (rows_read, rows_written) = (prepared.take_rows_read(), prepared.take_rows_written());
        self.rows_read = self.rows_read.saturating_add(rows_read);
        // Do not count the rows of an aborted step-limited attempt, since the statement will run again.
        if !(run.is_step_limited() && matches!(stepped, Err(RunError::Budget | RunError::Deadline)))
        {
            connection.report_rows(rows_read, rows_written);
        }
        let steps = prepared.take_steps();
        if matches!(stepped, Ok(()) | Err(RunError::Sql(_))) {
            self.check_altered_double_quotes(prepared, statement, run)?;
        }
        match is_read_only || vacuum {
            true => stepped?,
            false => self.check_size(stepped, prepared.facts(), &run.options, statement)?,
        }
        if prepared.facts().rolls_back {
            self.undo_schema_change();
        }
        // A quick read that has ended keeps its answer even if it is late, as after a preemption. Starting over would only add work.
        let is_quick_read = run.options.access == Access::Read && run.is_step_limited();
        if is_last && is_quick_read && self.connection.stopped().is_none() {
            self.connection.clear_deadline();
        }
        if let Some(stopped) = self.connection.check_bounds(steps_before, steps) {
            return Err(stopped.into());
        }
        let changes = self.connection.total_changes() - changes_before;
        if let Some(alteration) = alteration {
            alteration.finish(self, prepared, statement)?;
            duration = started.elapsed();
        }
        if sets_double_quotes {
            self.bump_schema_version().map_err(RunError::Storage)?;
            self.work = Work::Ordinary;
        }
        if self.work == Work::Dump && matches!(head(prepared.sql()).verb, Verb::Drop | Verb::Alter)
        {
            self.work = Work::SchemaChange;
        }
        if !is_read_only {
            self.check_created(prepared.facts(), statement)?;
        }
        if !is_read_only && schema && self.has_temporary {
            self.check_temporary(statement)?;
        }
        for word in &prepared.facts().double_quoted {
            if !uses_d1_messages(self.connection.policy()) {
                sink.double_quoted_string(word);
            }
        }

        let last_row_id = self.connection.last_insert_rowid();
        // SQLite's counter is left as it was by a statement that changes no rows.
        let affected = if changes == 0 { 0 } else { prepared.changes() };
        // An INSERT reports a rowid only if it added a row. UPDATE and DELETE report the connection's last one, as SQLite does.
        let has_rowid = match prepared.begins_with_insert() {
            true => affected > 0,
            false => changes_rows && (last_row_id != 0 || last_row_id != rowid_before),
        };
        let schema_changed = match schema_before {
            Some(before) => self.schema_version().map_err(RunError::Storage)? != before,
            None => writes_header,
        };
        if schema_changed && schema_before == Some(0) {
            let stored = self.store_double_quotes(DoubleQuotes::Refused);
            stored.map_err(RunError::Storage)?;
        }
        if schema_changed {
            self.begin_work(Work::SchemaChange);
            self.has_changed_schema = true;
            // The facts of cached statements describe the old triggers and views.
            self.cached.clear();
        }
        if changes != 0 || schema_changed {
            self.purpose.note(prepared, schema_changed, &run.options);
        }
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
            inserted: has_rowid.then_some(last_row_id),
        };
        if !is_read_only && is_last {
            run.last_write = Some(PendingStatistics {
                statistics,
                pages_before,
            });
            return Ok(());
        }
        if !is_read_only {
            run.pages = Some(self.page_count().map_err(RunError::Storage)?);
        }
        let pages_after = run.pages();
        statistics.changed_db |= !is_read_only && pages_after != pages_before;
        statistics.size_after = u64::from(pages_after) * PAGE_SIZE as u64;
        sink.end_statement(&statistics)?;
        self.connection.reserve_answer(sink)?;
        Ok(())
    }

    /// Refuses a statement that the client's token does not allow on its tables.
    fn check_tables(
        &self,
        prepared: &Prepared,
        run: &Run<'_>,
        statement: usize,
    ) -> Result<Watched, RunError> {
        let (connection, Some(rights)) = (&self.connection, &run.tables) else {
            return Ok(Watched::new());
        };
        let _account = connection.open_account();
        let checked = TableCheck { connection, rights }.check(prepared);
        checked.map_err(|failure| forbidden(&failure, statement))
    }

    /// Refuses a statement that created too long a chain of views, or a corrupt vector index. Either could crash SQLite.
    fn check_created(&self, facts: &StatementFacts, statement: usize) -> Result<(), RunError> {
        let connection = &self.connection;
        let failed = |code| failure(connection, code, None, statement, "look at views");
        if facts.view && view_depth::chain_is_too_long(connection).map_err(failed)? {
            let message = format!(
                "more than {} views would read from each other in a chain; let this one read the tables",
                view_depth::CHAIN_MAX
            );
            return Err(error_with_code(message, Code(Code::ERROR), statement));
        }
        self.fail_if_found(
            statement,
            facts.vectors.find_damaged_index(connection),
            |index| {
                format!(
                    "the vector index {index} is damaged; drop its tables, and it is built anew"
                )
            },
        )
    }

    /// Fails the statement with the message from `why`, if `found` names an index or table.
    fn fail_if_found(
        &self,
        statement: usize,
        found: Result<Option<String>, Code>,
        why: impl FnOnce(&str) -> String,
    ) -> Result<(), RunError> {
        let found = found
            .map_err(|code| failure(&self.connection, code, None, statement, "look at indexes"))?;
        found.map_or(Ok(()), |index| {
            let message = format!("{}: SQLITE_ERROR", why(&index));
            Err(RunError::Sql(own_error(&message, statement)))
        })
    }

    fn step_all<S: ResultSink>(
        &self,
        prepared: &mut Prepared,
        params: &[Value],
        run: &mut Run<'_>,
        statement: usize,
        sink: &mut S,
    ) -> Result<(), RunError> {
        // This is declared first, so that it is dropped last.
        let _account = self.connection.open_account();
        // An error needs an offset if the first step recompiles the statement.
        let start = Some(run.start);
        let failed = |code| failure(&self.connection, code, start, statement, "run a statement");
        let checks = prepared.facts().checks_integrity && prepared.is_read_only();
        let _snapshot = checks
            .then(|| search_caches::renew(&self.connection))
            .transpose()
            .map_err(failed)?;
        let mut bound = prepared.bind(params).map_err(failed)?;
        let mut columns: Option<usize> = None;
        loop {
            let step = bound.step().map_err(failed)?;
            // The columns are known only after the first step, which recompiles the statement after a schema change.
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
            sink.begin_row();
            for column in 0..count {
                let value = bound.column(column);
                if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value
                    && bytes.len() > SHORT_BYTES_MAX
                {
                    self.connection.reserve_cell(sink, column, value)?;
                }
                if run.kept.wanted > 0 {
                    run.kept.keep((column, count), value, statement)?;
                }
                sink.cell(column, value);
            }
            sink.end_row()?;
            self.connection.reserve_answer(sink)?;
        }
    }
}

fn description_of(prepared: &Prepared) -> Description<'_> {
    let columns = 0..prepared.column_count();
    let parameters = 0..prepared.parameter_count();
    Description {
        parameters: parameters.map(|at| prepared.parameter_name(at)).collect(),
        columns: columns
            .clone()
            .map(|at| prepared.column_name(at).unwrap_or("?"))
            .collect(),
        origins: columns
            .clone()
            .map(|at| prepared.column_origin(at))
            .collect(),
        types: columns.map(|at| prepared.column_type(at)).collect(),
        is_explain: prepared.is_explain(),
        is_read_only: prepared.is_read_only(),
        is_volatile: prepared.facts().volatile,
    }
}
