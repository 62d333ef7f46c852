//! A connection keeps SQLite's per-connection state, such as pragmas and an open transaction, between statements.
//!
//! It uses Hrana, libSQL's HTTP protocol. Each response has a token (the baton) that encodes the settings and identifies the open
//! transaction. The next request sends the token back, to any node.
//!
//! A statement meant for a transaction must never run in autocommit mode. So if the client does not know whether the transaction is
//! still open, all statements fail until [`Connection::roll_back`].

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value as Json, json};
use tidemark_protocol::{FailureKind, RequestId, Statement};
use tokio::time::{Instant, sleep};

use crate::answer::{Answers, RawResult};
use crate::error::Error;
use crate::hrana::{self, Steps, Stream};
use crate::in_doubt::Attempts;
use crate::session::Session;
use crate::target::{Target, answers};
use crate::transport::Reply;

/// The delay before retrying a request whose outcome the node reported as unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A connection to a database, like a SQLite connection.
///
/// Settings, `last_insert_rowid()` and `changes()` last from one statement to the next. `BEGIN` opens a transaction that
/// stays open, with the time limits of a [`Transaction`](crate::Transaction). Dropping the connection rolls it back.
///
/// ```no_run
/// # async fn example(client: tidemark_client::Client) -> Result<(), tidemark_client::Error> {
/// let database = client.database("shop");
/// let mut connection = database.connect();
/// let statements = ["PRAGMA foreign_keys=OFF", "DROP TABLE users"].map(|sql| database.prepare(sql));
/// let progress = connection.run(client.new_request_id(), statements).await?;
/// if let Some(error) = progress.error {
///     println!("statement {} failed: {error}", progress.answers.results.len() + 1);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Connection {
    target: Target,
    /// The token that continues the Hrana stream in the next request. A new connection has none.
    baton: Option<String>,
    state: TransactionState,
}

/// Whether a [`Connection`] is in a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionState {
    /// Each statement is committed by itself.
    Autocommit,
    /// A transaction is open.
    Open,
    /// The node aborted the transaction, or a response was lost. Statements fail until [`Connection::roll_back`].
    Lost,
}

/// The results of [`Connection::run`], up to the first failed statement.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Progress {
    /// The results of the statements that succeeded, in order.
    pub answers: Answers,
    /// The reason why the next statement failed. Those after it did not run.
    pub error: Option<Error>,
}

/// A response, and the state of the connection after it.
struct Answer {
    progress: Progress,
    baton: Option<String>,
    state: TransactionState,
}

impl Session {
    /// Opens a connection whose statements are a part of this session. Nothing is sent.
    pub fn connect(&self) -> Connection {
        Connection::new(self.target.clone())
    }
}

impl Connection {
    pub(crate) fn new(target: Target) -> Self {
        Self {
            target,
            baton: None,
            state: TransactionState::Autocommit,
        }
    }

    /// Makes later statements a part of this session, or of none. Without a session the primary answers.
    pub fn set_session(&mut self, session: Option<&Session>) {
        self.target = match session {
            Some(session) => self.target.in_session(session.state()),
            None => self.target.without_session(),
        };
    }

    /// Whether a transaction is open.
    pub fn state(&self) -> TransactionState {
        self.state
    }

    /// Runs statements in one request, and stops at the first failure. Each SQL string must be a single statement.
    ///
    /// If a call has both `BEGIN` and `COMMIT` and no savepoint, a failure between them rolls back the whole transaction, and you
    /// must call [`Connection::roll_back`]. If `BEGIN` was in an earlier call, send `COMMIT` in a call of its own, so that a retry
    /// can determine whether the transaction committed.
    pub async fn run<S: Into<Statement>>(
        &mut self,
        request: RequestId,
        statements: impl IntoIterator<Item = S>,
    ) -> Result<Progress, Error> {
        if self.state == TransactionState::Lost {
            let text = "the transaction is lost, and the statement did not run";
            return Err(Error::failed(FailureKind::Unavailable, text));
        }
        let steps = statements.into_iter().map(Into::into).enumerate();
        self.send(request, steps.map(step).collect()).await
    }

    /// Rolls back the transaction, even if it is lost.
    pub async fn roll_back(&mut self) -> Result<(), Error> {
        let request = self.target.client().new_request_id();
        let step = json!({ "stmt": hrana::statement("ROLLBACK", &[]) });
        let progress = self.send(request, vec![step]).await?;
        progress.error.map_or(Ok(()), Err)
    }

    async fn send(&mut self, request: RequestId, steps: Vec<Json>) -> Result<Progress, Error> {
        let before = self.state;
        if before == TransactionState::Open {
            // If this future is cancelled, the state must remain `Lost`.
            self.state = TransactionState::Lost;
        }
        let answer = self.settle(request, steps).await.inspect_err(|error| {
            if !error.may_have_happened() {
                self.state = before;
            }
        })?;
        (self.baton, self.state) = (answer.baton, answer.state);
        Ok(answer.progress)
    }

    /// Sends the request, and retries while a statement's outcome is unknown. Each statement takes effect at most once.
    async fn settle(&self, request: RequestId, steps: Vec<Json>) -> Result<Answer, Error> {
        let count = steps.len();
        let requests = [
            json!({ "type": "batch", "batch": { "steps": steps } }),
            json!({ "type": "get_autocommit" }),
        ];
        let body = hrana::body(self.baton.as_deref(), &requests);
        let client = self.target.client();
        let until = Instant::now() + client.deadline();
        let mut tries = client.tries(request);
        let is_in_doubt = |answer: &Answer| {
            let error = answer.progress.error.as_ref();
            error.is_some_and(Error::may_have_happened)
        };
        let mut best = self.send_batch(request, &body, count, &mut tries).await?;
        while is_in_doubt(&best) && Instant::now() + RETRY_PAUSE < until {
            sleep(RETRY_PAUSE).await;
            let asking = self.send_batch(request, &body, count, &mut tries);
            let Ok(Ok(again)) = tokio::time::timeout_at(until, asking).await else {
                break;
            };
            // Only a success resolves an unknown outcome.
            if again.progress.answers.results.len() > best.progress.answers.results.len() {
                best = again;
            } else if again.progress.error.as_ref().and_then(Error::kind) == Some(FailureKind::Sql)
            {
                break;
            }
        }
        // A failed statement does not prove that an earlier call with this request id had no effect.
        match &best.progress.error {
            None => tries.settle(),
            Some(error) if error.may_have_happened() => {}
            Some(_) => tries.note_no_effect(),
        }
        Ok(best)
    }

    async fn send_batch(
        &self,
        request: RequestId,
        body: &Bytes,
        count: usize,
        tries: &mut Attempts<'_>,
    ) -> Result<Answer, Error> {
        let call = self.target.pipeline_call(request, body.clone())?;
        let reply = self.target.client().call_tracked(&call, tries).await?;
        parse_batch_reply(request, &reply, count)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(baton) = &self.baton
            && self.state != TransactionState::Autocommit
        {
            hrana::close_later(&self.target, baton);
        }
    }
}

/// Builds the JSON for one statement of a Hrana batch. The statement runs only if the previous one succeeded.
fn step((index, Statement { sql, params }): (usize, Statement)) -> Json {
    let before = index.checked_sub(1);
    let condition = before.map(|step| json!({ "type": "ok", "step": step }));
    json!({ "condition": condition, "stmt": hrana::statement(&sql, &params) })
}

/// Reads the answer to a batch of `count` steps.
fn parse_batch_reply(request: RequestId, reply: &Reply, count: usize) -> Result<Answer, Error> {
    let Stream::<Steps> { baton, results } = reply.envelope()?;
    let mut responses = results.into_iter().map(|outcome| outcome.response);
    let steps = responses.next().flatten().and_then(|batch| batch.result);
    let last = responses.next().flatten();
    let (Some(steps), Some(is_autocommit)) = (steps, last.and_then(|last| last.is_autocommit))
    else {
        return Err(Error::decode("the answer holds no result"));
    };
    let mut answers = answers(request, reply, Vec::new());
    for mut result in steps.step_results.into_iter().map_while(|result| result) {
        let meta = result.meta.take();
        let mut raw = result.into_raw(answers.bookmark.clone())?;
        match (meta, &answers.served_by) {
            (Some(meta), _) => raw.meta = meta,
            (None, Some(node)) => {
                raw.meta.served_by_region = Some(node.region.clone());
                raw.meta.served_by_primary = node.role == "primary";
            }
            (None, None) => {}
        }
        answers.results.push(raw);
    }
    let mut refusal = steps.step_errors.into_iter().flatten().next();
    // An earlier try of this COMMIT took effect.
    let committed = refusal.take_if(|it| it.code == "TRANSACTION_COMMITTED" && is_autocommit);
    if committed.is_some() {
        answers.repeated = true;
        answers.results.push(RawResult::default());
    }
    let done = answers.results.len();
    if done > count || refusal.is_some() == (done == count) {
        let reason = format!("the answer has {done} results for {count} statements");
        return Err(Error::decode(reason));
    }
    let state = match &refusal {
        _ if is_autocommit => TransactionState::Autocommit,
        Some(refusal) if refusal.lost_transaction() => TransactionState::Lost,
        Some(_) | None => TransactionState::Open,
    };
    let error = refusal.map(|refusal| refusal.error(request, refusal.d1_message()));
    Ok(Answer {
        progress: Progress { answers, error },
        baton,
        state,
    })
}
