//! Interactive transactions, which stay open between requests.
//!
//! They use Hrana, libSQL's HTTP protocol. Each response has a single-use token (the baton) that the next request must send. So a
//! retried statement does not run twice, and a retried COMMIT returns the original outcome.

use serde_json::{Value as Json, json};
use tidemark_protocol::{Statement, Value};

use crate::answer::RawResult;
use crate::error::Error;
use crate::hrana::{self, Outcome, Refusal, Stream, StreamResponse, TypedResult};
use crate::target::Target;

/// A transaction that stays open between requests: its reads stay valid until it ends.
///
/// It holds the database's write lock, so keep it short: it is rolled back if it idles for 5 s while other writers wait. Where the
/// statements are known beforehand, [`Session::batch`] is faster and holds no lock between requests.
///
/// Dropping it before [`Transaction::commit`] rolls it back.
///
/// ```no_run
/// # async fn example(session: tidemark_client::Session) -> Result<(), tidemark_client::Error> {
/// let mut transaction = session.begin().await?;
/// let cents = transaction.run(session.prepare("SELECT cents FROM accounts WHERE id = ?").bind(1)).await?;
/// let cents: i64 = cents.typed()?.rows[0];
/// if cents >= 500 {
///     let pay = session.prepare("UPDATE accounts SET cents = cents - 500 WHERE id = ?").bind(1);
///     transaction.run(pay).await?;
/// }
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
///
/// [`Session::batch`]: crate::Session::batch
#[derive(Debug)]
#[must_use = "a transaction that is dropped is undone"]
pub struct Transaction {
    target: Target,
    /// The baton (continuation token) for the next request. It is `None` once the transaction has ended.
    baton: Option<String>,
    /// Whether a statement has ended the transaction, such as a failed `INSERT OR ROLLBACK`.
    has_ended: bool,
}

impl Transaction {
    pub(crate) async fn begin(target: Target) -> Result<Self, Error> {
        let mut transaction = Self {
            target,
            baton: None,
            has_ended: false,
        };
        transaction.send(execute("BEGIN IMMEDIATE", &[])).await?;
        Ok(transaction)
    }

    /// Runs a statement in the transaction. A SQL error rolls back only that statement, unless it has `OR ROLLBACK`. Any other
    /// failure ends the transaction, and later statements fail without running.
    pub async fn run(&mut self, statement: impl Into<Statement>) -> Result<RawResult, Error> {
        if self.has_ended {
            let refusal = Refusal::closed();
            let id = self.target.client().new_request_id();
            return Err(refusal.error(id, format!("{}: {}", refusal.message, refusal.code)));
        }
        let Statement { sql, params } = statement.into();
        let (answer, bookmark) = self.send(execute(&sql, &params)).await?;
        let result = answer
            .result
            .ok_or_else(|| Error::decode("the answer holds no result"))?;
        result.into_raw(bookmark)
    }

    /// Commits the transaction. After [`Error::Unknown`] it may or may not be committed.
    pub async fn commit(mut self) -> Result<(), Error> {
        let committed = self.send(execute("COMMIT", &[])).await;
        if committed.is_ok() {
            self.baton = None;
        }
        committed.map(drop)
    }

    /// Rolls back the transaction.
    pub async fn roll_back(mut self) -> Result<(), Error> {
        let undone = self.send(json!({ "type": "close" })).await;
        self.baton = None;
        undone.map(drop)
    }

    /// Sends one request on the Hrana stream. Returns the response and its bookmark.
    async fn send(
        &mut self,
        request: Json,
    ) -> Result<(StreamResponse<TypedResult>, Option<String>), Error> {
        let body = hrana::body(
            self.baton.as_deref(),
            &[request, json!({ "type": "get_autocommit" })],
        );
        let id = self.target.client().new_request_id();
        let reply = self.target.pipeline(id, body).await?;
        let Stream { baton, results } = reply.envelope()?;
        self.baton = baton;
        let state = results.get(1).and_then(|second| second.response.as_ref());
        self.has_ended = state.is_some_and(|state| state.is_autocommit == Some(true));
        let bookmark = reply.bookmark().map(str::to_owned);
        match results.into_iter().next() {
            Some(Outcome {
                response: Some(answered),
                ..
            }) => Ok((answered, bookmark)),
            Some(Outcome {
                error: Some(refusal),
                ..
            }) => Err(refusal.error(id, format!("{}: {}", refusal.message, refusal.code))),
            _ => Err(Error::decode("the answer holds no result")),
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let Some(baton) = &self.baton {
            hrana::close_later(&self.target, baton);
        }
    }
}

fn execute(sql: &str, params: &[Value]) -> Json {
    json!({ "type": "execute", "stmt": hrana::statement(sql, params) })
}
