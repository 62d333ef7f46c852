//! Runs SQL on the connection of the open database.
//!
//! 1. [`Interpreter::take`] adds statements to the queue, or to a dump that is being read.
//! 2. [`Interpreter::run_queued`] sends the queue, batched into requests by
//!    [`StatementQueue`](crate::shell::statement_queue::StatementQueue).
//!
//! Reads that need no open transaction or PRAGMA setting, and reads of a past state (`.at`), bypass the connection. They use the
//! stateless D1 HTTP API, whose responses are smaller and can be printed while they arrive.

use std::time::Instant;

use anyhow::{Context as _, anyhow, bail};
use tidemark_client::{
    Error, FailureKind, Progress, Query, RawResult, RequestId, Statement, TransactionState,
};
use tidemark_protocol::value::without_params;

use super::{Interpreter, OutputStyle};
use crate::progress::with_spinner;
use crate::shell::statement_kind::{self, Kind};
use crate::shell::statement_queue::{QueuedStatement, Request};
use crate::shell::{dump, statement};
use crate::terminal;
use crate::terminal::Out;

/// Characters of a failed statement that an error shows.
const EXCERPT_CHARS_MAX: usize = 60;

const UNFINISHED: &str =
    "the input ends inside a transaction: nothing of it was done; end it with COMMIT";
const LOST: &str = "the transaction is over, and no statement runs until you type ROLLBACK";
const IMPORT_HINT: &str = "give the whole dump to .import FILE";

impl Interpreter {
    /// Queues statements that were entered together. Some may run at once; [`Interpreter::run_queued`] runs the rest.
    pub(crate) async fn take(&mut self, text: &str, out: &mut Out<'_>) -> anyhow::Result<()> {
        self.current_db()?;
        if text.trim_end().rsplit('\n').next() == Some(dump::FAILED_DUMP_TRAILER) {
            self.loading = None;
            bail!(
                "sqlite3 met errors while it wrote this dump, so nothing was loaded: replace its last line by COMMIT to \
                 take what is there"
            );
        }
        let mut statements = statement::split(text);
        statements.retain(|one| statement::skip_blank(one) != ";");
        if self.past.is_some() {
            return self.read_past(text, &statements, out).await;
        }
        let is_dump = dump::is_whole(&statements);
        let continues =
            self.loading.is_some() && statements.iter().all(|one| dump::can_be_in_dump(one));
        if is_dump || continues || (self.queue.is_script && statements.len() == 1) {
            for one in statements {
                self.buffer_or_queue(one, out).await?;
            }
            if is_dump {
                self.end_dump(out).await?;
            }
        } else {
            self.end_dump(out).await?;
            self.follows_keys_off = false;
            self.queue.push(&statements);
        }
        Ok(())
    }

    /// Runs the queued statements. The first error discards the rest.
    pub(crate) async fn run_queued(&mut self, out: &mut Out<'_>) -> anyhow::Result<()> {
        loop {
            let has_settings = self.open.as_ref().is_some_and(|open| open.has_settings);
            let done = match self.queue.next(self.in_transaction(), has_settings) {
                None => return Ok(()),
                Some(Request::Queries(sql)) => self.query(&sql, out).await,
                Some(Request::Steps(steps)) => self.send(steps, out).await,
            };
            done.inspect_err(|_| self.queue.clear())?;
        }
    }

    /// Runs what is still queued at the end of the input. Fails if a `.drop` is unconfirmed or a transaction is open.
    pub(crate) async fn end(&mut self, out: &mut Out<'_>) -> anyhow::Result<()> {
        if let Some(super::Confirmation::Drop(name)) = self.question.take() {
            bail!("{name} is still there: the input ends before its name was typed again");
        }
        if self.loading.take_if(|dump| !dump.may_end()).is_some() {
            bail!(UNFINISHED);
        }
        if self
            .loading
            .as_ref()
            .is_some_and(|dump| dump.statements == 0)
        {
            self.loading = None;
            bail!("the input ends after the first line of a dump, so it may be cut off");
        }
        self.end_dump(out).await?;
        self.run_queued(out).await?;
        if self.in_transaction() {
            self.roll_back().await;
            bail!(UNFINISHED);
        }
        Ok(())
    }

    /// Rolls back the transaction that an error has left open, and adds that to the error.
    pub(crate) async fn abort(&mut self, error: anyhow::Error) -> anyhow::Error {
        self.queue.clear();
        if !self.in_transaction() {
            return error;
        }
        self.roll_back().await;
        let cause = error.downcast_ref::<Error>();
        if cause.is_some_and(Error::may_have_happened) {
            error
        } else if cause.is_some() {
            error.context("the transaction was rolled back")
        } else {
            // Flatten the error to text, or the caller would treat a broken pipe as success.
            anyhow!("the transaction was rolled back: {error:#}")
        }
    }

    async fn roll_back(&mut self) {
        self.in_past_transaction = false;
        if let Some(open) = &mut self.open
            && open.connection.state() != TransactionState::Autocommit
        {
            // Ignore errors: if the request is lost, the node rolls back by itself.
            let _ = open.connection.roll_back().await;
        }
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.transaction() != TransactionState::Autocommit
    }

    pub(super) fn transaction(&self) -> TransactionState {
        match &self.open {
            _ if self.in_past_transaction => TransactionState::Open,
            Some(open) => open.connection.state(),
            None => TransactionState::Autocommit,
        }
    }

    /// Runs a query for a dot command. It sees the changes of the open transaction.
    pub(super) async fn run_internal(&mut self, query: Query) -> anyhow::Result<RawResult> {
        let request = self.client.new_request_id();
        let open = self.current_db_mut()?;
        if open.connection.state() == TransactionState::Autocommit {
            return Ok(with_spinner("running", query.raw()).await?);
        }
        let mut progress = open.connection.run(request, [query]).await?;
        progress.error.map_or(Ok(()), Err)?;
        let result = progress.answers.results.pop();
        result.context("the answer holds no result")
    }

    /// Runs statements on a past state. That state is immutable, so BEGIN and COMMIT are handled locally.
    async fn read_past(
        &mut self,
        text: &str,
        statements: &[&str],
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        if !statements.iter().any(|one| Kind::of(one).is_control()) {
            return self.query(text, out).await;
        }
        for one in statements {
            match (Kind::of(one), self.in_past_transaction) {
                (Kind::Begin, true) => {
                    bail!("a transaction has begun already: end it with COMMIT or ROLLBACK")
                }
                (Kind::Commit | Kind::Rollback, false) => {
                    bail!("no transaction has begun: begin one with BEGIN")
                }
                (Kind::Savepoint, _) => {
                    bail!("savepoints work only in the present: .at alone returns to it")
                }
                (kind, is_open) if kind.is_control() => self.in_past_transaction = !is_open,
                _ => self.query(one, out).await?,
            }
        }
        Ok(())
    }

    async fn query(&mut self, sql: &str, out: &mut Out<'_>) -> anyhow::Result<()> {
        let request = self.client.new_request_id();
        let answer = self.current_db()?.exec(sql).request_id(request).stream();
        let started = Instant::now();
        let answer = wait(self.form, request, answer).await?;
        let answer = answer.inspect_err(|error| self.write_json_failure(error, out))?;
        self.print_results(&[], answer, started.elapsed(), out)
            .await
    }

    async fn send(&mut self, steps: Vec<QueuedStatement>, out: &mut Out<'_>) -> anyhow::Result<()> {
        let is_wrapped = steps[0].is_wrapped;
        let sent = if self.transaction() == TransactionState::Lost {
            self.end_lost_transaction(steps[0].kind, out).await
        } else {
            self.run_steps(steps, out).await
        };
        match sent {
            Err(error) if is_wrapped => Err(self.abort(error).await),
            Err(error) if self.transaction() == TransactionState::Lost && !self.queue.is_script => {
                Err(anyhow!("{error:#}\n{LOST}"))
            }
            sent => sent,
        }
    }

    /// Handles a statement after the transaction was lost. Only COMMIT or ROLLBACK ends that state.
    async fn end_lost_transaction(&mut self, kind: Kind, out: &mut Out<'_>) -> anyhow::Result<()> {
        if !matches!(kind, Kind::Commit | Kind::Rollback) {
            bail!("the statement did not run");
        }
        let ended = self.current_db_mut()?.connection.roll_back().await;
        ended.inspect_err(|error| self.write_json_failure(error, out))?;
        if kind == Kind::Commit {
            bail!("nothing was committed: the transaction was rolled back before");
        }
        Ok(())
    }

    async fn run_steps(
        &mut self,
        mut steps: Vec<QueuedStatement>,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let (request, form) = (self.client.new_request_id(), self.form);
        let commits_each = !self.in_transaction() && steps[0].kind == Kind::Insert;
        let open = self.current_db_mut()?;
        open.has_settings |= steps
            .iter()
            .any(|step| statement_kind::affects_reads(&step.sql));
        open.has_new_schema |= steps.iter().any(|it| statement::changes_schema(&it.sql));
        let statements = steps.iter().map(|step| without_params(&step.sql));
        let statements: Vec<Statement> = statements.collect();
        let started = Instant::now();
        let progress = wait(form, request, open.connection.run(request, statements)).await?;
        let waited = started.elapsed();
        if open.connection.state() == TransactionState::Autocommit
            && std::mem::take(&mut open.has_new_schema)
        {
            self.refresh_completion();
        }
        let Progress {
            mut answers,
            mut error,
            ..
        } = progress.inspect_err(|error| self.write_json_failure(error, out))?;
        let done = answers.results.len();
        if commits_each {
            self.queue.record_duration(done, waited);
            // After a timeout or overload in mid-batch, requeue the statements that did not run, so that they are retried.
            let transient = [FailureKind::Overloaded, FailureKind::Deadline].map(Some);
            if done > 0 && error.take_if(|it| transient.contains(&it.kind())).is_some() {
                self.queue.put_back(steps.split_off(done));
            }
        }
        // A transaction that failed in its first request has nothing to show.
        if error.is_none() || (done > 0 && steps[0].kind != Kind::Begin) {
            let is_shown = |step: &&QueuedStatement| !step.kind.is_control();
            let mut shown = steps.iter().map(|step| is_shown(&step));
            answers.results.retain(|_| shown.next() == Some(true));
            let shown = steps[..done].iter().filter(is_shown);
            let shown: Vec<&str> = shown.map(|step| step.sql.as_str()).collect();
            self.print_results(&shown, answers.into(), waited, out)
                .await?;
        }
        let Some(error) = error else {
            return Ok(());
        };
        self.write_json_failure(&error, out);
        let (error, failed) = (anyhow::Error::from(error), &steps[done].sql);
        Err(if dump::writes_schema(failed) {
            error.context(IMPORT_HINT)
        } else if steps.len() > 1 {
            error.context(statement_excerpt(failed))
        } else {
            error
        })
    }
}

/// Waits for an answer. At a terminal Ctrl-C ends the wait, elsewhere the program.
async fn wait<T>(
    form: OutputStyle,
    request: RequestId,
    answer: impl Future<Output = T>,
) -> anyhow::Result<T> {
    let answer = with_spinner("running", answer);
    if form != OutputStyle::Interactive {
        return Ok(answer.await);
    }
    tokio::select! {
        answer = answer => Ok(answer),
        _ = tokio::signal::ctrl_c() => bail!("stopped waiting; request {request} may still take effect"),
    }
}

/// Names a statement by its first words.
fn statement_excerpt(statement: &str) -> String {
    let statement = statement::skip_blank(statement).trim_end_matches(';');
    let shown: String = statement.chars().take(EXCERPT_CHARS_MAX).collect();
    let more = if shown.len() < statement.len() {
        "…"
    } else {
        ""
    };
    format!("in `{}{more}`", terminal::escape(&shown).replace('\n', " "))
}
