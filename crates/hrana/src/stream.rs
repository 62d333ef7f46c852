//! Runs the statements of one Hrana request on a *stream*, which is a logical SQL connection.
//!
//! Outside a transaction, each statement is submitted to the node separately, unless [`super::batch`] or [`Stream::sequence`] groups
//! them. Reads may run at any node, and writes only at the leader.
//!
//! If a statement needs the leader and nothing has been written yet, the whole request is forwarded ([`Stop::Forward`]). After a
//! write, that would repeat the write, so any later problem is reported as an error of the individual statement.

use axum::http::HeaderMap;
use bytes::Bytes;
use md5::{Digest, Md5};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::sql_request::{has_shape, reused_request_id};
use tidemark_protocol::dump::TruncationCheck;
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::node::{Answer, Executed, Rules};
use tidemark_protocol::render::{AnswerLimit, RowShape};
use tidemark_protocol::sql::{Verb, begins_with_write, head, only_reads};
use tidemark_protocol::value::without_params;
use tidemark_protocol::{
    Bookmark, DatabaseId, Delivered, Failure, FailureKind, ReadContract, RequestId, Statement, Why,
    headers,
};
use tidemark_router::outcome::await_outcome;

use super::arguments::bind;
use super::batch::{DONE, Outcome};
use super::baton::{Open, StreamState};
use super::classify::{Kind, only_statement, statements};
use super::foreign_keys::ForeignKeys;
use super::refusal::{of_statement, refusal};
use super::results::{replay_counters, split_results, without_rows};
use super::resume_after_move::statements_done;
use super::wire::{Refusal, Stmt, Text};
use crate::api::HranaGateway;
use crate::bookmark_cache::newer;

/// The zeroed counters that end the result of a statement that the gateway handles. Some clients require all of them.
macro_rules! zero_counters {
    () => {
        concat!(
            r#""affected_row_count":0,"last_insert_rowid":null,"replication_index":null,"#,
            r#""rows_read":0,"rows_written":0,"query_duration_ms":0}"#,
        )
    };
}

/// The result of a statement that has none, such as BEGIN.
pub(super) const EMPTY_RESULT: &str = concat!(r#"{"cols":[],"rows":[],"#, zero_counters!());
/// The fixed result of `PRAGMA journal_mode`, whichever mode it requests.
pub(super) const JOURNAL_MODE: &str = concat!(
    r#"{"cols":[{"name":"journal_mode","decltype":null}],"rows":[[{"type":"text","value":"wal"}]],"#,
    zero_counters!(),
);
/// The description of a statement that the gateway handles itself.
const EMPTY_DESCRIPTION: &str = r#"{"params":[],"cols":[],"is_explain":false,"is_readonly":true}"#;
const JOURNAL_MODE_DESCRIBED: &str = concat!(
    r#"{"params":[],"cols":[{"name":"journal_mode","decltype":null}],"#,
    r#""is_explain":false,"is_readonly":true}"#,
);
/// Bytes of results after which a request runs no more statements.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The reason why a request ends before its last statement.
pub(super) enum Stop {
    /// Nothing happened, and the leader must run the whole request.
    Forward(Why),
    /// The whole request fails. Nothing happened, unless the failure says that the outcome is unknown.
    Failed(Failure),
    /// The database moved to another cell after this request wrote, so [`super::resume_after_move`] must finish the request. Holds the
    /// outcomes so far of the current batch or sequence.
    Moved(Vec<Outcome>),
}

impl Stop {
    /// Ends the retry of a request whose first try has committed, if the results are lost. An error of only one statement would report
    /// the later ones as skipped or undone, although they may have committed too.
    pub(super) fn results_lost() -> Self {
        let text = "an earlier try of this request has committed, but its results are lost";
        Self::Failed(Failure::new(FailureKind::Unknown, text))
    }

    /// Attaches the outcomes of the steps that ran before the stop.
    pub(super) fn after(self, done: &[Outcome]) -> Self {
        match self {
            Self::Moved(_) => Self::Moved(done.to_vec()),
            Self::Forward(_) | Self::Failed(_) => self,
        }
    }
}

/// The results of statements that were submitted together.
pub(super) type RunResult = Result<Vec<Bytes>, Failed>;

/// The failure of statements that were submitted together.
pub(super) struct Failed {
    pub(super) refusal: Refusal,
    /// The index of the statement that failed. It is `None` if the commit failed.
    pub(super) statement: Option<usize>,
    /// The outcome is unknown: the statements may have committed.
    pub(super) is_unknown: bool,
}

pub(super) struct BoundStmt {
    pub(super) kind: Kind,
    pub(super) statement: Statement,
}

/// A stream, while one of its requests runs.
pub(super) struct Stream<'r> {
    pub(super) gateway: &'r HranaGateway,
    pub(super) caller: &'r Caller<'r>,
    pub(super) headers: &'r HeaderMap,
    pub(super) database: DatabaseId,
    pub(super) options: RequestOptions,
    pub(super) state: StreamState,
    /// BEGIN was refused, and what follows in this request was meant for its transaction.
    pub(super) begin_failed: bool,
    /// This request has advanced the open transaction, and the client has not yet received the new baton.
    pub(super) is_mid_step: bool,
    /// The bookmark of the newest database state that the stream read or wrote.
    pub(super) seen: Option<Bookmark>,
    pub(super) wrote: bool,
    /// A statement changed the database. Unlike `wrote`, this counts an open transaction, and not the COMMIT of one that only read.
    pub(super) changed: bool,
    /// An earlier try has taken effect, and empty results stand for those that were not kept.
    pub(super) lacks_results: bool,
    pub(super) delivered: Option<Delivered>,
    pub(super) lease: Option<LeaseNote>,
    pub(super) foreign_keys: ForeignKeys,
    /// The index of the current request in the pipeline, and of the current statement in its batch or text.
    pub(super) place: (usize, usize),
    bytes: usize,
}

impl<'r> Stream<'r> {
    pub(super) fn new(
        gateway: &'r HranaGateway,
        caller: &'r Caller<'r>,
        headers: &'r HeaderMap,
        database: DatabaseId,
        options: RequestOptions,
        state: StreamState,
        seen: Option<Bookmark>,
    ) -> Self {
        Self {
            gateway,
            caller,
            headers,
            database,
            options,
            foreign_keys: match state.keyless {
                true => ForeignKeys::Inherited,
                false => ForeignKeys::Nothing,
            },
            state,
            begin_failed: false,
            is_mid_step: false,
            seen,
            wrote: false,
            changed: false,
            lacks_results: false,
            delivered: None,
            lease: None,
            place: (0, 0),
            bytes: 0,
        }
    }

    /// Classifies a statement and binds its arguments, without running it.
    pub(super) fn bind_stmt(&self, stmt: &Stmt) -> Result<BoundStmt, Refusal> {
        let sql = self.sql(&stmt.text)?;
        let one = only_statement(sql).map_err(wrong_count)?;
        Ok(BoundStmt {
            kind: one.kind,
            statement: Statement {
                sql: sql.to_owned(),
                params: bind(&one.parameters, stmt, one.is_explain)?,
            },
        })
    }

    pub(super) fn sql<'t>(&'t self, text: &'t Text) -> Result<&'t str, Refusal> {
        match (&text.sql, text.sql_id) {
            (Some(sql), None) => Ok(sql),
            (None, Some(number)) => self.state.text(number),
            _ => Err(refusal(
                "SQL_NOT_GIVEN",
                "a statement has either 'sql' or 'sql_id'",
            )),
        }
    }

    /// Runs one statement on its own. `bind_stmt` is the result of [`Stream::bind_stmt`].
    pub(super) async fn execute(
        &mut self,
        stmt: &Stmt,
        ready: Result<BoundStmt, Refusal>,
    ) -> Result<Result<Bytes, Refusal>, Stop> {
        let BoundStmt { kind, statement } = match ready {
            Ok(ready) => ready,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let done = self.perform(kind, statement).await?;
        Ok(done.map(|result| apply_want_rows(stmt, result)))
    }

    async fn perform(
        &mut self,
        kind: Kind,
        statement: Statement,
    ) -> Result<Result<Bytes, Refusal>, Stop> {
        let was_autocommit = self.is_autocommit();
        let is_outermost = was_autocommit || !self.state.savepoints.is_empty();
        let step =
            (kind == Kind::Savepoint && is_outermost).then(|| head(&statement.sql).savepoint());
        let done = match step.flatten() {
            Some(step) => Box::pin(self.savepoint(step, statement)).await?,
            None => self.dispatch(kind, statement).await?,
        };
        if !was_autocommit && self.is_autocommit() {
            self.state.end_transaction();
        }
        Ok(done)
    }

    /// Runs a statement according to its kind.
    pub(super) async fn dispatch(
        &mut self,
        kind: Kind,
        statement: Statement,
    ) -> Result<Result<Bytes, Refusal>, Stop> {
        let known = |result: &'static str| Bytes::from_static(result.as_bytes());
        if let Some(refused) = self.reject_if_aborted(kind) {
            return Ok(refused.map(known));
        }
        let is_open = self.state.open.is_some();
        let rolled_back = std::mem::take(&mut self.state.rolled_back);
        Ok(match kind {
            Kind::Plain | Kind::Savepoint | Kind::Vacuum => {
                let ran = self.run(vec![statement], RowShape::Typed).await?;
                ran.map(|mut results| results.remove(0))
                    .map_err(|failed| failed.refusal)
            }
            Kind::Begin(_) if is_open => Err(nested_begin()),
            Kind::Begin(mode) if !self.state.may_begin(mode) => {
                let text = "SQLite error: attempt to write a readonly database";
                Err(refusal("SQLITE_READONLY", text))
            }
            Kind::Begin(mode) => {
                self.foreign_keys.begin();
                self.begin(mode).await?
            }
            Kind::Commit if is_open => self.commit().await?,
            Kind::Commit => Err(no_transaction("commit")),
            Kind::Rollback if is_open => self.roll_back().await?,
            Kind::Rollback if rolled_back => Ok(known(EMPTY_RESULT)),
            Kind::Rollback => Err(no_transaction("rollback")),
            Kind::ForeignKeys(enforced) => {
                // SQLite ignores `PRAGMA foreign_keys` within a transaction.
                if !is_open {
                    self.state.keyless = !enforced;
                    self.foreign_keys.set(enforced);
                }
                Ok(known(EMPTY_RESULT))
            }
            Kind::JournalMode => Ok(known(JOURNAL_MODE)),
        })
    }

    /// Whether no transaction is open, as far as the client knows.
    pub(super) fn is_autocommit(&self) -> bool {
        self.state.open.is_none() && !self.state.undone
    }

    /// Whether the next statement was meant for a transaction that no longer exists.
    pub(super) fn is_aborted(&self) -> bool {
        self.begin_failed || self.state.undone
    }

    /// Returns the result of a statement that was meant for a transaction which no longer exists.
    fn reject_if_aborted(&mut self, kind: Kind) -> Option<Result<&'static str, Refusal>> {
        let text = if self.begin_failed {
            "the transaction did not begin"
        } else if self.state.undone {
            "the transaction was undone, as an earlier answer said; it ends with ROLLBACK"
        } else {
            return None;
        };
        if matches!(kind, Kind::Commit | Kind::Rollback) {
            self.begin_failed = false;
            self.state.undone = false;
        }
        Some(if kind == Kind::Rollback {
            Ok(EMPTY_RESULT)
        } else {
            Err(refusal("TRANSACTION_CLOSED", text))
        })
    }

    /// Runs a multi-statement text atomically, unless it begins or ends a transaction that stays open.
    pub(super) async fn sequence(&mut self, text: &Text) -> Result<Result<(), Refusal>, Stop> {
        let sql = match self.sql(text) {
            Ok(sql) => sql.to_owned(),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let was_autocommit = self.is_autocommit();
        let ran = self.run_text(&sql).await?;
        if ran.is_err() && was_autocommit && self.is_autocommit() {
            self.keep_pragmas_of_failed(&sql);
        }
        Ok(ran)
    }

    /// SQLite runs a text up to its first error, so the PRAGMAs at its beginning have taken effect.
    fn keep_pragmas_of_failed(&mut self, sql: &str) {
        for one in
            statements(sql).take_while(|it| head(&sql[it.start..it.end]).verb == Verb::Pragma)
        {
            if let Kind::ForeignKeys(enforced) = one.kind {
                self.state.keyless = !enforced;
            }
        }
    }

    async fn run_text(&mut self, sql: &str) -> Result<Result<(), Refusal>, Stop> {
        if let Err(cut) = TruncationCheck::text(sql) {
            return Ok(Err(refusal("SQL_PARSE_ERROR", cut.to_string())));
        }
        if self.state.open.is_some() || self.is_aborted() || statements_done(self).is_some() {
            return self.run_separately(sql).await;
        }
        // Only the writer runs a script, so that needs the right to write and the write lock even if it only reads.
        let writes = || statements(sql).any(|it| begins_with_write(&sql[it.start..it.end]));
        if only_reads(sql) || !(self.caller.may_write(self.database) || writes()) {
            return self.run_separately(sql).await;
        }
        let mut open = false;
        let mut has_work = false;
        let (mut keyless, mut foreign_keys) = (self.state.keyless, self.foreign_keys);
        for one in statements(sql) {
            foreign_keys.run(&sql[one.start..one.end]);
            match one.kind {
                Kind::Plain => has_work = true,
                Kind::Begin(_) if open => return Ok(Err(nested_begin())),
                Kind::Begin(Mode::Read) => return self.run_separately(sql).await,
                Kind::Begin(_) => {
                    open = true;
                    foreign_keys.begin();
                }
                Kind::Commit if !open => return Ok(Err(no_transaction("commit"))),
                Kind::Commit => open = false,
                Kind::Rollback if !open => return Ok(Err(no_transaction("rollback"))),
                Kind::Rollback | Kind::Savepoint | Kind::Vacuum => {
                    return self.run_separately(sql).await;
                }
                Kind::ForeignKeys(enforced) if !open => {
                    keyless = !enforced;
                    foreign_keys.set(enforced);
                }
                // These PRAGMAs have no effect in a script.
                Kind::ForeignKeys(_) | Kind::JournalMode => {}
            }
        }
        if open {
            return self.run_separately(sql).await;
        }
        if has_work {
            let statement = without_params(sql);
            let ran = self.submit(vec![statement], RowShape::Typed, Rules::Script);
            if let Err(failed) = ran.await? {
                return Ok(Err(failed.refusal));
            }
        }
        (self.state.keyless, self.foreign_keys) = (keyless, foreign_keys);
        Ok(Ok(()))
    }

    /// Runs the statements of a text, up to the first that fails.
    async fn run_separately(&mut self, sql: &str) -> Result<Result<(), Refusal>, Stop> {
        let first = statements_done(self).unwrap_or(0);
        for (step, one) in statements(sql).enumerate().skip(first) {
            // Each write needs an id of its own, or the node takes it for a retry of the one before.
            self.place.1 = step;
            let statement = without_params(&sql[one.start..one.end]);
            let done = self.perform(one.kind, statement).await;
            if let Err(refused) = done.map_err(|stop| stop.after(&vec![DONE; step]))? {
                return Ok(Err(refused));
            }
        }
        Ok(Ok(()))
    }

    /// Describes a statement's parameters and columns.
    pub(super) async fn describe(&mut self, text: &Text) -> Result<Result<Bytes, Refusal>, Stop> {
        let sql = match self.sql(text) {
            Ok(sql) => sql,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let known = match only_statement(sql) {
            Ok(one) => one.kind,
            Err(count) => return Ok(Err(wrong_count(count))),
        };
        if known == Kind::JournalMode {
            return Ok(Ok(Bytes::from_static(JOURNAL_MODE_DESCRIBED.as_bytes())));
        }
        if !matches!(known, Kind::Plain | Kind::Vacuum) {
            return Ok(Ok(Bytes::from_static(EMPTY_DESCRIPTION.as_bytes())));
        }
        // Describe a deferred transaction's first write outside the transaction. Otherwise describing, which Python's client always
        // does first, would take a read snapshot, and the write would fail if another writer commits in between.
        let unused = self.state.unused.as_ref();
        let is_first_write = unused.is_some_and(|it| it.mode == Mode::Deferred) && !only_reads(sql);
        let statement = without_params(sql);
        let set_aside = self.state.open.take_if(|_| is_first_write).map(|open| {
            let read = std::mem::replace(&mut self.options.read, ReadContract::Primary);
            (open, read, self.state.connection())
        });
        let described = self.run(vec![statement], RowShape::Descriptions).await;
        if let Some((open, read, connection)) = set_aside {
            (self.state.open, self.options.read) = (Some(open), read);
            self.state.keep(&connection);
        }
        Ok(match described? {
            Ok(mut described) => Ok(described.remove(0)),
            Err(failed) => Err(failed.refusal),
        })
    }

    /// Runs statements as one transaction and returns a result for each.
    pub(super) async fn run(
        &mut self,
        statements: Vec<Statement>,
        shape: RowShape,
    ) -> Result<RunResult, Stop> {
        self.submit(statements, shape, Rules::Request).await
    }

    async fn submit(
        &mut self,
        statements: Vec<Statement>,
        shape: RowShape,
        rules: Rules,
    ) -> Result<RunResult, Stop> {
        if self.bytes > ANSWER_BYTES_MAX {
            let max = ANSWER_BYTES_MAX;
            let failure = Failure::from(AnswerLimit::Bytes { max });
            return Ok(Err(self.record_failure(&failure)));
        }
        for statement in statements.iter().filter(|_| rules != Rules::Script) {
            self.foreign_keys.run(&statement.sql);
        }
        if self.state.open.is_some() {
            return self.run_in_transaction(statements, shape).await;
        }
        let count = statements.len();
        let gateway = self.gateway;
        let query = gateway.statistics.identify(&statements);
        let (caller, id) = (self.caller, self.statement_id());
        let mut execute = match caller.statements(self.database, statements, id, &self.options) {
            Ok(execute) => execute,
            Err(failure) if self.wrote => return Ok(Err(self.record_failure(&failure))),
            Err(failure) => return Err(Stop::Failed(failure)),
        };
        (execute.shape, execute.rules) = (shape.into(), rules);
        execute.connection = Some(self.connection());
        let run = gateway.begin_query(self.database, Some(query), None);
        let executed = await_outcome(execute.call.limit, caller.execute(execute)).await;
        run.end(&executed);
        match executed {
            Ok(Executed::Answer(answer)) => {
                self.note(&answer);
                let is_script = rules == Rules::Script;
                if answer.repeated && !is_script && !has_shape(&answer.results, shape) {
                    return Ok(Err(self.record_failure(&reused_request_id())));
                }
                if answer.repeated {
                    replay_counters(&mut self.state.counters, &answer.results);
                    // This is a retry. Its later writes may be stored with the digest of a remainder.
                    self.options.request = self.options.request.map(|it| it.with_digest(0));
                }
                if is_script {
                    return Ok(Ok(Vec::new()));
                }
                let mut results = split_results(&answer.results, count);
                if results.is_empty() {
                    // An earlier try took effect, and its answer was not kept. Only a client that sent its own id expects that.
                    let has = |name| self.headers.contains_key(name);
                    if answer.repeated && (!has(headers::REQUEST_ID) || has(headers::ASSIGNED_ID)) {
                        return Err(Stop::results_lost());
                    }
                    self.lacks_results |= answer.repeated;
                    results = vec![Bytes::from_static(EMPTY_RESULT.as_bytes()); count];
                }
                Ok(Ok(results))
            }
            Ok(Executed::Forward(why)) if !self.wrote => Err(Stop::Forward(why)),
            Ok(Executed::Forward(_)) => {
                let text = "this node leads no more: the statement did not run";
                let failure = Failure::unavailable(text);
                Ok(Err(self.record_failure(&failure)))
            }
            // Continue in the database's new cell, unless a BEGIN was refused: the baton cannot carry that state.
            Err(failure) if self.wrote && !self.begin_failed && self.may_have_moved(&failure) => {
                Err(Stop::Moved(Vec::new()))
            }
            Err(failure) if self.wrote || is_statement_error(failure.kind) => {
                // The statements may have taken effect, so the request must not run again.
                self.wrote |= failure.kind == FailureKind::Unknown;
                Ok(Err(self.record_failure(&failure)))
            }
            Err(failure) => Err(Stop::Failed(failure)),
        }
    }

    /// Whether a failure may mean that another cell has the database now.
    pub(super) fn may_have_moved(&self, failure: &Failure) -> bool {
        failure.kind == FailureKind::NoDatabase && self.gateway.directory.has_cells()
    }

    /// Derives the current statement's id from the request id and its index in the request. So each statement takes effect once, even
    /// if a retry runs different steps than the first attempt.
    pub(super) fn statement_id(&self) -> Option<RequestId> {
        let request = self.options.request?;
        let (at, step) = self.place;
        if (at, step) == (0, 0) {
            return Some(request);
        }
        let mut named = Md5::new();
        named.update(request.to_bytes());
        named.update((at as u64).to_be_bytes());
        named.update((step as u64).to_be_bytes());
        let named = uuid::Builder::from_md5_bytes(named.finalize().into());
        Some(RequestId::new(named.into_uuid()).with_digest(request.digest()))
    }

    /// Records a committed answer. Later statements see at least its state.
    pub(super) fn note(&mut self, answer: &Answer) {
        self.note_read(answer);
        self.wrote |= answer.tally.wrote || answer.repeated;
    }

    /// Like [`Self::note`], for an answer within a transaction, which has committed nothing.
    pub(super) fn note_read(&mut self, answer: &Answer) {
        let bookmark = answer.bookmark;
        let newest = self.seen.map_or(bookmark, |seen| newer(seen, bookmark));
        self.seen = Some(newest);
        self.changed |= answer.tally.wrote || answer.repeated;
        // A read that must see every acknowledged write needs more than this bookmark, which may be of a transaction's old snapshot.
        if self.options.read != ReadContract::Primary {
            self.options.read = ReadContract::Bookmark(newest);
        }
        self.bytes += answer.results.len();
        self.delivered = Some(answer.delivered);
        let waited = answer.lease.filter(|it| *it != LeaseNote::GlobalRead);
        self.lease = waited.or(self.lease);
        if let Some(state) = &answer.connection {
            self.state.keep(state);
        }
    }

    /// Records a failure. The statements may still have changed the state of the connection.
    pub(super) fn record_failure(&mut self, failure: &Failure) -> Failed {
        if let Some(state) = &failure.connection {
            self.state.keep(state);
        }
        Failed {
            refusal: of_statement(failure),
            statement: failure.text,
            is_unknown: failure.kind == FailureKind::Unknown,
        }
    }
}

impl Drop for Stream<'_> {
    /// Rolls back the transaction if the client disconnected mid-request, as it cannot continue without the response's baton.
    fn drop(&mut self) {
        if let Some(Open(transaction, _)) = self.state.open
            && self.is_mid_step
        {
            self.caller.abandon(self.database, transaction);
        }
    }
}

/// Refuses a text that has `count` statements where one is expected.
fn wrong_count(count: usize) -> Refusal {
    if count == 0 {
        return refusal("SQL_NO_STATEMENT", "the text has no statement");
    }
    let text = format!("the text has {count} statements, one is expected");
    refusal("SQL_MANY_STATEMENTS", text)
}

/// Drops the rows of a result if the statement has `want_rows: false`.
pub(super) fn apply_want_rows(stmt: &Stmt, result: Bytes) -> Bytes {
    match stmt.want_rows {
        Some(false) => without_rows(&result),
        _ => result,
    }
}

/// Whether a failure concerns the statements, rather than the node or the database.
fn is_statement_error(kind: FailureKind) -> bool {
    matches!(
        kind,
        FailureKind::Sql | FailureKind::TooLarge | FailureKind::Deadline
    )
}

/// Returns SQLite's error for a nested BEGIN.
fn nested_begin() -> Refusal {
    let text = "SQLite error: cannot start a transaction within a transaction";
    refusal("SQLITE_UNKNOWN", text)
}

/// Returns SQLite's error for a COMMIT or ROLLBACK outside a transaction.
pub(super) fn no_transaction(verb: &str) -> Refusal {
    let text = format!("SQLite error: cannot {verb} - no transaction is active");
    refusal("SQLITE_UNKNOWN", text)
}
