//! Takes each statement of a text from the cache or compiles it, and then runs it.

use std::ffi::CStr;
use std::sync::atomic::Ordering;

use tidemark_protocol::connection_state::FOREIGN_KEYS;
use tidemark_protocol::dump::{FIRST_LINE, TruncationCheck, old_groups};
use tidemark_protocol::render::ResultSink;
use tidemark_protocol::sql::{Head, Verb, first_statement, head, skip_to_statement, statements};
use tidemark_protocol::{Rules, Value};

use super::client_state::NO_OP;
use super::double_quotes::DoubleQuotes;
use super::errors::{error_with_code, failure, nul_byte_error, own_error};
use super::lost_pragma::LostPragma;
use super::request_texts::Text;
use super::run::{Run, WRONG_PARAM_COUNT};
use super::schema::SchemaChange;
use super::traces::REMOVE_TRACES;
use super::{Access, NO_STATEMENT, RunError, Sql};
use crate::ffi::{Code, Prepared, refusal, take_double_quoted_strings};
use crate::sabotage;
use crate::sql::authorizer::StatementFacts;
use crate::sql::sql_buffer::SqlBuffer;

/// Texts longer than this are compiled each time.
const CACHED_TEXT_BYTES_MAX: usize = 16 << 10;
/// Compiled statements larger than this are not cached. Even a short query on a large view may be.
const CACHED_PROGRAM_BYTES_MAX: u64 = 512 << 10;

impl Sql {
    pub(super) fn run_text<S: ResultSink>(
        &mut self,
        text: Text<'_>,
        run: &mut Run<'_>,
        sink: &mut S,
    ) -> Result<(), RunError> {
        // Check even for a cached statement, which may expand views through `pragma_table_info`.
        self.check_view_memory()?;
        sink.begin_text();
        // The checks of tables and of cascades need a program that fits the present schema.
        let is_checked = run.tables.is_some() || run.lost_pragma.is_some();
        let prepared = match run.describe_only || is_checked {
            true => None,
            false => self.cached.take(text.sql),
        };
        if self.unreported.count(prepared.is_some()) {
            let (hits, misses) = self.connection.take_cache_stats();
            self.unreported.report((hits, misses));
            self.cache_size.misses = Some(misses);
        }
        if let Some(mut prepared) = prepared {
            run.start = text.sql.len() - skip_to_statement(text.sql).len();
            let is_last = run.in_last_text;
            self.before_statement(run);
            let result = self.run_one(&mut prepared, text.params, is_last, run, sink);
            self.cached.put(text.sql, prepared);
            return result;
        }
        if text.sql == REMOVE_TRACES && !run.describe_only {
            return self.remove_traces(run, sink);
        }
        if run.is_step_limited() && text.sql.len() > CACHED_TEXT_BYTES_MAX {
            // Compiling has no step limit, so a step-limited attempt must not compile long SQL.
            return Err(RunError::Budget);
        }
        let before = run.statement;
        let first = skip_to_statement(text.sql);
        if first.is_empty() {
            // One empty SQL string in a request is allowed, unless it comes with parameter values.
            return match text.params.is_empty() {
                true => Ok(()),
                false => Err(RunError::Sql(own_error(WRONG_PARAM_COUNT, run.statement))),
            };
        }
        // Refuse SQL that starts like one of our exports but is truncated. The first line alone is allowed, as a tool may send it
        // separately. Imported files were checked on upload.
        if run.options.rules == Rules::Request
            && let Some(rest) = first.strip_prefix(FIRST_LINE.trim_end())
            && !rest.trim_start().is_empty()
        {
            TruncationCheck::text(text.sql)
                .map_err(|cut| error_with_code(cut.to_string(), Code(Code::ERROR), before))?;
        }
        let mut window = SqlBuffer::new(text.sql, self.connection.statement_bytes_max());
        run.start = text.sql.len() - first.len();
        while run.start < text.sql.len() {
            let head = head(&text.sql[run.start..]);
            self.before_statement(run);
            let is_defining = defines(head);
            if !is_plain(head) && run.options.access == Access::Write {
                self.choose_stored_results(text.sql);
                // Even compiling can change the schema. So can the end of a script, in the place of one of its PRAGMAs.
                if is_defining || run.options.rules == Rules::Script {
                    self.begin_schema_change();
                }
            }
            self.check_view_memory()?;
            if is_defining {
                // Reload first, so that libSQL's nested statements see the schema that it is compiling against.
                let _account = self.connection.open_account();
                self.read_schema();
            }
            let is_dry_run = head.is_explained || run.describe_only;
            // A failed request is rolled back as a whole. A savepoint is needed only where the transaction continues.
            let needs_savepoint = is_defining
                && run.options.access == Access::Write
                && (is_dry_run || run.options.stays_open);
            let skips_foreign_keys = head.verb == Verb::Drop
                && run.lost_pragma == Some(LostPragma::OtherConnection)
                && !self.settings.contains_key(FOREIGN_KEYS);
            let mut next = |sql: &mut Self| {
                let (start, statement) = (run.start, run.statement);
                let mut run_next =
                    |sql: &mut Self| sql.run_next(text, head, &mut window, run, sink);
                // SQLite decides whether a drop cascades when it compiles it.
                let end = match skips_foreign_keys {
                    true => (sql.without_foreign_keys(run_next)).map_err(RunError::Storage)??,
                    false => run_next(sql)?,
                };
                if is_defining && !is_dry_run && run.options.access == Access::Write {
                    sql.check_schema_size(&text.sql[start..end], statement)?;
                }
                Ok(end)
            };
            run.start = if needs_savepoint {
                self.in_savepoint(!is_dry_run, next)?
            } else {
                next(self)?
            };
        }
        if run.statement == before {
            return Err(RunError::Sql(own_error(NO_STATEMENT, before)));
        }
        Ok(())
    }

    /// Tells libSQL which results of SQL functions to store, before a statement of `sql` that may change the schema.
    fn choose_stored_results(&self, sql: &str) {
        if let Some(flag) = &self.has_older_writers {
            self.connection
                .set_older_writers(flag.load(Ordering::Relaxed));
        }
        // An export's rows and full-text indexes fit the results that its database had, so its old results stay old.
        self.connection.pin_groups(old_groups(sql));
    }

    fn before_statement(&self, run: &Run<'_>) {
        if !self.has_savepoints {
            (run.options.before_statement)();
        }
    }

    /// Compiles and runs the statement at `run.start`. Returns where the next one begins.
    fn run_next<S: ResultSink>(
        &mut self,
        text: Text<'_>,
        head: Head<'_>,
        window: &mut SqlBuffer<'_>,
        run: &mut Run<'_>,
        sink: &mut S,
    ) -> Result<usize, RunError> {
        let sql = &text.sql[run.start..];
        let kept = sql.len() <= CACHED_TEXT_BYTES_MAX;
        let (prepared, used) = loop {
            let visible = window
                .at(run.start)
                .map_err(|_| nul_byte_error(run.statement))?;
            let compiled = self.compile(visible, head, kept, run);
            let ends_inside = matches!(&compiled, Ok((_, used)) if *used < visible.count_bytes());
            // The statement may be cut off by the buffer's end, so retry with a larger buffer.
            if ends_inside || !window.grow() {
                break compiled?;
            }
        };
        let rest = match used {
            0 => "",
            _ => skip_to_statement(sql.get(used..).unwrap_or_default()),
        };
        let next = text.sql.len() - rest.len();
        let Some(mut prepared) = prepared else {
            return Ok(next);
        };
        debug_assert!(
            is_compiled_from(&prepared, head),
            "SQLite did not compile {:?}",
            head.verb
        );
        if !rest.is_empty() && prepared.parameter_count() > 0 && !head.is_explained {
            let message = "When executing multiple SQL statements in a single call, only \
                           the last statement can have parameters.";
            return Err(RunError::Sql(own_error(message, run.statement)));
        }
        self.check_double_quotes(&prepared, run.statement, run)?;
        let params = if rest.is_empty() { text.params } else { &[] };
        let is_last = rest.is_empty() && run.in_last_text;
        let is_vacuum = head.action() == Verb::Vacuum && !run.describe_only;
        if is_vacuum && run.options.access == Access::Write {
            self.run_vacuum((prepared, params), sql, is_last, run, sink)?;
            return Ok(next);
        }
        let ignored_pragma = prepared.facts_mut().ignored_pragma.take();
        if let Some(pragma) = ignored_pragma.filter(|_| !head.is_explained) {
            let answer = self.emulate_pragma(&pragma, run);
            prepared = answer.map_err(RunError::Storage)?;
        }
        run.has_open_begin = prepared.facts().begins.unwrap_or(run.has_open_begin);
        let statement = run.statement;
        let watched =
            self.watch_for_drops(&text.sql[run.start..next], head, prepared.facts(), run)?;
        let result = self.run_one(&mut prepared, params, is_last, run, sink);
        if let (Ok(()), Some(watched)) = (&result, watched) {
            self.record_drops(watched, statement)?;
        }
        // Cache only plain statements. Others may take effect when compiled, or are authorized depending on the context.
        let is_plain = is_plain(head)
            && !head.is_explained
            && run.options.rules == Rules::Request
            && !prepared.facts().savepoint;
        let is_only = rest.is_empty() && skip_to_statement(text.sql).len() == sql.len();
        if is_plain
            && is_only
            && kept
            && !run.describe_only
            && run.tables.is_none()
            && run.lost_pragma.is_none()
            && prepared.bytes() <= CACHED_PROGRAM_BYTES_MAX
        {
            self.cached.put(text.sql, prepared);
        }
        result.map(|()| next)
    }

    fn compile(
        &mut self,
        sql: &CStr,
        head: Head<'_>,
        kept: bool,
        run: &Run<'_>,
    ) -> Result<(Option<Prepared>, usize), RunError> {
        let statement = run.statement;
        let connection = &self.connection;
        let prepare = || {
            let known = StatementFacts {
                pragma: head.verb == Verb::Pragma,
                actions: run.tables.as_ref().map(|_| Vec::new()),
                ..StatementFacts::default()
            };
            take_double_quoted_strings();
            let (compiled, mut facts) = connection.prepare_with_facts(sql, kept, known);
            if !facts.pragma {
                facts.double_quoted = take_double_quoted_strings();
            }
            (compiled, facts)
        };
        let was_open = !connection.is_autocommit();
        let _account = connection.open_account();
        let (mut compiled, mut facts) = prepare();
        if sabotage::trusts_schema_version()
            && !defines(head)
            && (compiled.is_err() || head.is_explained || run.describe_only)
        {
            self.read_schema();
            (compiled, facts) = prepare();
        }
        // The double-quoted words may come from a schema that SQLite has just loaded.
        let may_refuse = !run.double_quotes.is_some_and(DoubleQuotes::allows);
        let is_in_doubt = !facts.double_quoted.is_empty() && may_refuse;
        if !defines(head) && is_in_doubt {
            (compiled, facts) = prepare();
        }
        // Check for failures even after a success: libSQL ignores errors while it drops a vector index's tables.
        if let Some(stopped) = connection.stopped() {
            return Err(stopped.into());
        }
        if refusal().is_some() {
            compiled = Err(Code(Code::NOMEM));
        }
        if was_open && connection.is_autocommit() {
            compiled = compiled.and(Err(Code(Code::IOERR)));
        }
        // SQLite raises its estimate of a table's rows already while it compiles a CREATE INDEX, which may never run.
        let may_run =
            run.options.access == Access::Write && !head.is_explained && !run.describe_only;
        if defines(head) && facts.schema && !(may_run && compiled.is_ok()) {
            self.schema_change = SchemaChange::Outdated;
        }
        self.has_savepoints |= facts.savepoint;
        self.has_new_savepoint |= facts.savepoint;
        match compiled {
            Ok((prepared, used)) => Ok((prepared.map(|one| one.with(facts)), used)),
            Err(_) if run.options.access == Access::Read && facts.vectors.makes_index() => {
                Err(RunError::NotReadOnly { statement })
            }
            // Given no SQL length, SQLite checks the limit token by token and uses another message. Restore the usual one.
            Err(code) if code.primary() == Code::TOOBIG => Err(error_with_code(
                "statement too long".to_owned(),
                code,
                statement,
            )),
            Err(code) => {
                let doing = "compile a statement";
                Err(failure(connection, code, Some(run.start), statement, doing))
            }
        }
    }

    /// Runs the VACUUM at the start of `sql`. Inside a transaction it is refused, or skipped in a script.
    fn run_vacuum<S: ResultSink>(
        &mut self,
        (mut prepared, params): (Prepared, &[Value]),
        sql: &str,
        is_last: bool,
        run: &mut Run<'_>,
        sink: &mut S,
    ) -> Result<(), RunError> {
        let statement = run.statement;
        let refused =
            |message: &str, code| Err(error_with_code(message.to_owned(), Code(code), statement));
        if self.connection.is_autocommit() {
            if run.is_step_limited() {
                return Err(RunError::Budget);
            }
            if self.is_new().map_err(RunError::Storage)? && !is_vacuum_into(sql) {
                // There is nothing to free, and a version of its schema would end the database's being new.
                prepared = self.substitute(NO_OP).map_err(RunError::Storage)?;
            } else {
                let facts = prepared.facts_mut();
                (facts.schema, facts.vacuum) = (true, true);
            }
        } else if self.connection.policy().as_d1 {
            // Let SQLite refuse the VACUUM, with the same message as D1.
        } else if is_vacuum_into(sql) {
            let message = "not authorized: VACUUM INTO is refused, because a statement writes no file on a node; export \
                           the database instead";
            return refused(message, Code::AUTH);
        } else if run.options.rules == Rules::Script {
            // Skip the VACUUM: a script is one transaction, and its result does not depend on it.
            prepared = self.substitute(NO_OP).map_err(RunError::Storage)?;
        } else if !run.options.stays_open {
            let message = "cannot VACUUM from within a transaction, and each request is one; send VACUUM by itself";
            return refused(message, Code::ERROR);
        }
        self.run_one(&mut prepared, params, is_last, run, sink)
    }
}

/// Whether a statement changes the parsed schema. Even *compiling* one can write, because that is when libSQL creates and drops the
/// tables of a vector index.
fn defines(head: Head<'_>) -> bool {
    head.verb.changes_schema() || head.verb == Verb::Analyze
}

fn is_plain(head: Head<'_>) -> bool {
    !defines(head) && !matches!(head.verb, Verb::Pragma | Verb::Vacuum)
}

/// Whether SQLite agrees with what the first words of a statement say.
fn is_compiled_from(prepared: &Prepared, head: Head<'_>) -> bool {
    let (facts, verb) = (prepared.facts(), head.action());
    (facts.rows || !verb.changes_rows())
        && (facts.savepoint || !verb.is_about_savepoint())
        && (prepared.is_read_only() || verb != Verb::Select)
}

/// Whether a text is `VACUUM`, perhaps with the name of a schema, and nothing else.
pub(super) fn is_vacuum(sql: &str) -> bool {
    head(sql).action() == Verb::Vacuum && !is_vacuum_into(sql) && statements(sql).count() == 1
}

/// Whether the VACUUM that a text begins with writes to another file.
fn is_vacuum_into(sql: &str) -> bool {
    first_statement(head(sql).rest).any(|word| word.is("INTO"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_vacuum_by_itself_is_one() {
        for sql in ["VACUUM", " vacuum main ;; -- end", "VACUUM;"] {
            assert!(is_vacuum(sql), "{sql}");
        }
        for sql in ["VACUUM INTO 'f'", "VACUUM main INTO 'f'", "VACUUM; ANALYZE"] {
            assert!(!is_vacuum(sql), "{sql}");
        }
    }
}
