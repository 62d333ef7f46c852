//! Interactive transactions, which stay open between requests.
//!
//! They use the protocol of libSQL's clients: a stream whose baton names the transaction. Each baton is valid for one request. So
//! a repeated try does nothing twice, and a repeated COMMIT gets the outcome of the first.

use serde_json::{Value as Json, json};
use tidemark_protocol::{Statement, Value};

use crate::answer::RawResult;
use crate::error::Error;
use crate::hrana::{self, Answered, Outcome, Refusal, Stream, TypedResult};
use crate::target::Target;

/// A transaction that stays open between requests: what is read in it holds until its end.
///
/// While it is open nobody else writes to the database, so do not keep it for long: a client that does nothing for 5 s
/// while others wait loses it. Where the statements are known beforehand, [`Session::batch`] is faster and keeps
/// nobody waiting.
///
/// Dropped before [`Transaction::commit`] it is undone.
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
    /// The baton for the next request. It is `None` once the transaction has ended.
    baton: Option<String>,
    /// A statement has ended it, such as an `INSERT OR ROLLBACK` that failed.
    has_ended: bool,
}

impl Transaction {
    pub(crate) async fn begin(target: Target) -> Result<Self, Error> {
        let mut transaction = Self {
            target,
            baton: None,
            has_ended: false,
        };
        transaction.ask(execute("BEGIN IMMEDIATE", &[])).await?;
        Ok(transaction)
    }

    /// Runs a statement within it. One that SQLite refuses is undone alone, and the transaction goes on, unless it says
    /// `OR ROLLBACK`. Any other failure ends it. No statement runs after its end.
    pub async fn run(&mut self, statement: impl Into<Statement>) -> Result<RawResult, Error> {
        if self.has_ended {
            let refusal = Refusal::closed();
            let id = self.target.client().new_request_id();
            return Err(refusal.error(id, format!("{}: {}", refusal.message, refusal.code)));
        }
        let Statement { sql, params } = statement.into();
        let (answer, bookmark) = self.ask(execute(&sql, &params)).await?;
        let result = answer
            .result
            .ok_or_else(|| Error::decode("the answer holds no result"))?;
        result.into_raw(bookmark)
    }

    /// Commits it. After [`Error::Unknown`] it may have happened.
    pub async fn commit(mut self) -> Result<(), Error> {
        let committed = self.ask(execute("COMMIT", &[])).await;
        if committed.is_ok() {
            self.baton = None;
        }
        committed.map(drop)
    }

    /// Undoes it.
    pub async fn roll_back(mut self) -> Result<(), Error> {
        let undone = self.ask(json!({ "type": "close" })).await;
        self.baton = None;
        undone.map(drop)
    }

    /// Sends one request of the stream. The answer, and the state that it names.
    async fn ask(
        &mut self,
        request: Json,
    ) -> Result<(Answered<TypedResult>, Option<String>), Error> {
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
