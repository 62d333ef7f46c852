//! Builds and sends the HTTP requests for the statements of a database or session.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderValue};
use serde::ser::SerializeSeq as _;
use serde::{Serialize, Serializer};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::exact_json::ExactJson;
use tidemark_protocol::headers::{
    BOOKMARK, DELIVERED, ON_MISS, READ, READ_ONLY, REPEATED, SERVED_BY, VALUES,
};
use tidemark_protocol::{Freshness, OnMiss, RequestId, Statement, Value};

use crate::answer::{Answers, StatementResult};
use crate::answer_stream::{self, AnswerStream, PREFIX_BYTES};
use crate::client::{Client, path_segment};
use crate::error::Error;
use crate::session_state::SessionState;
use crate::transport::{Call, Effect, Reply};
use crate::unread_rows::UnreadResult;

/// The options of one request. The client's settings supply the defaults.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Options {
    pub(crate) deadline: Option<Duration>,
    pub(crate) on_miss: Option<OnMiss>,
    pub(crate) freshness: Freshness,
    pub(crate) is_read_only: bool,
    pub(crate) request: Option<RequestId>,
}

/// The destination of statements: a client, a database, and optionally a session.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    client: Client,
    database: Arc<str>,
    session: Option<Arc<SessionState>>,
}

impl Target {
    pub(crate) fn new(client: Client, database: String) -> Self {
        Self {
            client,
            database: database.into(),
            session: None,
        }
    }

    pub(crate) fn in_session(&self, session: Arc<SessionState>) -> Self {
        Self {
            session: Some(session),
            ..self.clone()
        }
    }

    pub(crate) fn without_session(&self) -> Self {
        Self {
            session: None,
            ..self.clone()
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn database(&self) -> &str {
        &self.database
    }

    /// Runs the statements as one transaction.
    pub(crate) async fn run(
        &self,
        statements: &[Statement],
        options: &Options,
    ) -> Result<Answers, Error> {
        let (request, reply) = self.send(statements, options, usize::MAX).await?;
        let bookmark = reply.bookmark().map(str::to_owned);
        let results = reply
            .result::<Vec<StatementResult>>()?
            .into_iter()
            .map(|result| result.into_raw(bookmark.clone()))
            .collect::<Result<_, _>>()?;
        Ok(answers(request, &reply, results))
    }

    /// Like [`Self::run`], but leaves the rows as text.
    pub(crate) async fn run_unread(
        &self,
        statements: &[Statement],
        options: &Options,
    ) -> Result<Answers<UnreadResult>, Error> {
        let (request, reply) = self.send(statements, options, usize::MAX).await?;
        let results = UnreadResult::all(reply.body(), reply.bookmark())?;
        Ok(answers(request, &reply, results))
    }

    /// Like [`Self::run`], but returns while the answer is still arriving.
    pub(crate) async fn run_stream(
        &self,
        statements: &[Statement],
        options: &Options,
    ) -> Result<AnswerStream, Error> {
        let (request, mut reply) = self.send(statements, options, PREFIX_BYTES).await?;
        let rest = reply.rest.take().map(|rest| {
            let left = self.client.answer_bytes_max() - reply.body().len();
            let wait = options.deadline.unwrap_or_else(|| self.client.deadline());
            answer_stream::receive_rest(rest, left, wait)
        });
        let so_far = answers(request, &reply, Vec::new());
        Ok(AnswerStream::new(so_far, reply.body().clone(), rest))
    }

    async fn send(
        &self,
        statements: &[Statement],
        options: &Options,
        prefix_bytes: usize,
    ) -> Result<(RequestId, Reply), Error> {
        let deadline = options.deadline.unwrap_or_else(|| self.client.deadline());
        check_deadline(deadline)?;
        let call = Call {
            method: Method::POST,
            path: self.client.database_path(&self.database, Some("raw"))?,
            headers: self.headers(options)?,
            body: Some(body(statements)?),
            request: options
                .request
                .unwrap_or_else(|| self.client.new_request_id()),
            deadline,
            // Only SQLite can tell a read from a write, so every request may be a write.
            effect: Effect::Possible,
            session: self.session.clone(),
            prefix_bytes,
        };
        let reply = self.client.call(&call).await.inspect_err(|error| {
            tracing::debug!(request = %call.request, %error, "request failed");
        })?;
        Ok((call.request, reply))
    }

    /// Sends a Hrana pipeline request, as libSQL's clients do.
    pub(crate) async fn pipeline(&self, request: RequestId, body: Bytes) -> Result<Reply, Error> {
        self.client.call(&self.pipeline_call(request, body)?).await
    }

    pub(crate) fn pipeline_call(&self, request: RequestId, body: Bytes) -> Result<Call, Error> {
        let mut headers = self.headers(&Options::default())?;
        // Outside a session the primary answers, as on the other routes.
        let primary = HeaderValue::from_static("first-primary");
        headers.entry(BOOKMARK).or_insert(primary);
        Ok(Call {
            method: Method::POST,
            path: format!("/db/{}/v3/pipeline", path_segment(&self.database)?),
            headers,
            body: Some(body),
            request,
            deadline: self.client.deadline(),
            effect: Effect::Possible,
            session: self.session.clone(),
            prefix_bytes: usize::MAX,
        })
    }

    fn headers(&self, options: &Options) -> Result<HeaderMap, Error> {
        let mut headers = HeaderMap::new();
        headers.insert(VALUES, HeaderValue::from_static("exact"));
        if let Some(session) = &self.session {
            let constraint = session.constraint();
            let value = HeaderValue::from_str(&constraint).map_err(|_| {
                Error::config(format!(
                    "{constraint:?} cannot be a bookmark: want visible ASCII"
                ))
            })?;
            headers.insert(BOOKMARK, value);
        }
        if let Some(rule) = options.on_miss.or(self.client.on_miss()) {
            let rule = match rule {
                OnMiss::Forward => "forward",
                OnMiss::Stale => "stale",
                OnMiss::Error => "error",
            };
            headers.insert(ON_MISS, HeaderValue::from_static(rule));
        }
        if options.is_read_only {
            headers.insert(READ_ONLY, HeaderValue::from_static("true"));
        }
        if options.freshness != Freshness::Any {
            let mode = options.freshness.to_string();
            headers.insert(READ, HeaderValue::try_from(mode).expect("plain ASCII"));
        }
        Ok(headers)
    }
}

/// Combines `results` with the values from the response headers.
pub(crate) fn answers<R>(request: RequestId, reply: &Reply, results: Vec<R>) -> Answers<R> {
    Answers {
        results,
        bookmark: reply.bookmark().map(str::to_owned),
        served_by: text(&reply.headers, SERVED_BY).and_then(|text| text.parse().ok()),
        repeated: reply.headers.contains_key(REPEATED),
        delivered: text(&reply.headers, DELIVERED)
            .and_then(|text| text.parse().ok())
            .unwrap_or_default(),
        request,
        attempts: reply.attempts,
    }
}

fn check_deadline(deadline: Duration) -> Result<(), Error> {
    if deadline.is_zero() || deadline > DEADLINE_MAX {
        let reason = format!("deadline {deadline:?} is not in 1ns..={DEADLINE_MAX:?}");
        return Err(Error::config(reason));
    }
    Ok(())
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(headers.get(name)?.to_str().ok()?.to_owned())
}

fn body(statements: &[Statement]) -> Result<Bytes, Error> {
    #[derive(Serialize)]
    struct BatchBody<'a> {
        batch: Vec<StatementBody<'a>>,
    }

    let json = match statements {
        [statement] => serde_json::to_vec(&StatementBody::from(statement)),
        several => serde_json::to_vec(&BatchBody {
            batch: several.iter().map(StatementBody::from).collect(),
        }),
    };
    json.map(Bytes::from)
        .map_err(|error| Error::config(format!("write request: {error}")))
}

#[derive(Serialize)]
struct StatementBody<'a> {
    sql: &'a str,
    #[serde(skip_serializing_if = "no_params", serialize_with = "exact")]
    params: &'a [Value],
}

impl<'a> From<&'a Statement> for StatementBody<'a> {
    fn from(statement: &'a Statement) -> Self {
        Self {
            sql: &statement.sql,
            params: &statement.params,
        }
    }
}

fn no_params(params: &&[Value]) -> bool {
    params.is_empty()
}

fn exact<S: Serializer>(params: &&[Value], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(params.len()))?;
    for value in *params {
        list.serialize_element(&ExactJson(value))?;
    }
    list.end()
}
