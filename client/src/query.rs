//! Statements ready to run: one with its rows typed ([`Query`]), several as a transaction ([`Batch`]).

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tidemark_protocol::contract::Past;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Freshness, OnMiss, RequestId, Statement, Value};

use crate::answer::{Answers, Outcome, QueryResult, RawResult};
use crate::answer_stream::AnswerStream;
use crate::error::Error;
use crate::target::{Options, Target};
use crate::unread_rows::UnreadResult;

/// The methods that set the options of a [`Query`] or a [`Batch`].
macro_rules! request_options {
    () => {
        /// Sets how long the request may take, retries included, at most 120 s. Default: the client's deadline.
        pub fn deadline(mut self, deadline: Duration) -> Self {
            self.options.deadline = Some(deadline);
            self
        }

        /// Sets what a replica does if it does not reach the session's bookmark in time.
        pub fn on_miss(mut self, rule: OnMiss) -> Self {
            self.options.on_miss = Some(rule);
            self
        }

        /// Makes the read see every write that was acknowledged to any client before the request arrives.
        pub fn linearizable(mut self) -> Self {
            self.options.freshness = Freshness::Linearizable;
            self
        }

        /// Makes the read see every write committed more than `bound` ago. Any node that can prove this may serve it. In a session,
        /// the session's bookmark applies too.
        pub fn max_staleness(mut self, bound: Duration) -> Self {
            self.options.freshness = Freshness::MaxStaleness(bound);
            self
        }

        /// Runs read-only on a past state: `"2026-12-17T23:49:31Z".parse()`, or a bookmark.
        pub fn at(mut self, past: Past) -> Self {
            self.options.freshness = Freshness::At(past.into());
            self
        }

        /// Makes the node refuse the request if it would write, whatever the token may do. Nodes before 0.4.0 ignore this.
        pub fn read_only(mut self) -> Self {
            self.options.is_read_only = true;
            self
        }

        /// Sets the request id, to retry after [`Error::Unknown`], perhaps in another process.
        ///
        /// Only the client that made the first attempt tracks its age. With another client, make sure to retry within ten minutes.
        pub fn request_id(mut self, request: RequestId) -> Self {
            self.options.request = Some(request);
            self
        }
    };
}

/// A statement with its parameters and request options.
///
/// ```no_run
/// # async fn example(database: tidemark_client::Database) -> Result<(), tidemark_client::Error> {
/// #[derive(serde::Deserialize)]
/// struct Song {
///     title: String,
///     plays: i64,
///     cover: Option<Vec<u8>>,
/// }
///
/// let songs = database
///     .prepare("SELECT title, plays, cover FROM songs WHERE artist = ? AND plays > ?")
///     .bind("Nina Simone")
///     .bind(1_000_000_i64)
///     .all::<Song>()
///     .await?;
/// for song in &songs.rows {
///     println!("{} {}", song.title, song.plays);
/// }
/// println!("{} rows read in {:?}", songs.meta.rows_read, songs.meta.duration);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a query does nothing until it is run"]
pub struct Query {
    target: Target,
    statement: Statement,
    options: Options,
}

impl Query {
    pub(crate) fn new(target: Target, sql: String) -> Self {
        Self {
            target,
            statement: without_params(sql),
            options: Options::default(),
        }
    }

    /// Gives the next parameter its value. `None` is NULL, `bool` is 0 or 1, bytes are a blob.
    pub fn bind(mut self, value: impl Into<Value>) -> Self {
        self.statement.params.push(value.into());
        self
    }

    /// Gives the next parameters their values.
    pub fn bind_all<V: Into<Value>>(mut self, values: impl IntoIterator<Item = V>) -> Self {
        self.statement
            .params
            .extend(values.into_iter().map(Into::into));
        self
    }

    request_options!();

    /// All rows, as `T`: a struct by column name, a tuple by position, anything else from the only column.
    pub async fn all<T: DeserializeOwned>(self) -> Result<QueryResult<T>, Error> {
        self.raw().await?.typed()
    }

    /// The first row, as `T`. The statement runs unchanged: add `LIMIT 1` where that saves work.
    pub async fn first<T: DeserializeOwned>(self) -> Result<Option<T>, Error> {
        self.raw().await?.first()
    }

    /// One column of the first row, as `T`.
    pub async fn first_column<T: DeserializeOwned>(self, column: &str) -> Result<Option<T>, Error> {
        self.raw().await?.first_column(column)
    }

    /// Runs the statement and discards its rows. Also succeeds if an earlier attempt took effect and its response was not stored.
    pub async fn run(self) -> Result<Outcome, Error> {
        self.target
            .run(&[self.statement], &self.options)
            .await?
            .into_outcome()
    }

    /// Returns untyped columns and values. If the SQL has several statements, returns those of the last.
    pub async fn raw(self) -> Result<RawResult, Error> {
        self.target
            .run(&[self.statement], &self.options)
            .await?
            .into_last()
    }
}

impl From<Query> for Statement {
    /// Drops the query's database and options: a batch uses its own.
    fn from(query: Query) -> Self {
        query.statement
    }
}

/// Statements that run as one transaction. Awaiting it runs it.
///
/// ```no_run
/// # async fn example(session: tidemark_client::Session) -> Result<(), tidemark_client::Error> {
/// let answers = session
///     .batch([
///         session.prepare("UPDATE accounts SET cents = cents - ? WHERE id = ?").bind(500).bind(1),
///         session.prepare("UPDATE accounts SET cents = cents + ? WHERE id = ?").bind(500).bind(2),
///     ])
///     .await?;
/// assert_eq!(answers.results.len(), 2);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a batch does nothing until it is awaited"]
pub struct Batch {
    target: Target,
    statements: Vec<Statement>,
    options: Options,
}

impl Batch {
    pub(crate) fn new<S: Into<Statement>>(
        target: &Target,
        statements: impl IntoIterator<Item = S>,
    ) -> Self {
        Self {
            target: target.clone(),
            statements: statements.into_iter().map(Into::into).collect(),
            options: Options::default(),
        }
    }

    /// Creates a batch from one text, which may have several statements.
    pub(crate) fn of_text(target: &Target, sql: String) -> Self {
        let params = Vec::new();
        Self::new(target, [Statement { sql, params }])
    }

    request_options!();

    /// Runs the batch, and parses its rows lazily, one at a time. For results too large to hold as values.
    pub async fn unread(self) -> Result<Answers<UnreadResult>, Error> {
        self.target
            .run_unread(&self.statements, &self.options)
            .await
    }

    /// Runs the batch, and streams its rows as they arrive. For results that should not be buffered at all.
    pub async fn stream(self) -> Result<AnswerStream, Error> {
        self.target
            .run_stream(&self.statements, &self.options)
            .await
    }
}

impl IntoFuture for Batch {
    type Output = Result<Answers, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.target.run(&self.statements, &self.options).await })
    }
}
