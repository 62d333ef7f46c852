//! A request with SQL statements, as D1's REST API and a Worker's binding send it.

use std::borrow::Cow;

use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use tidemark_host::spawn_blocking;
use tidemark_protocol::d1::{BadQuery, QueryBounds};
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::node::{Answer, Executed};
use tidemark_protocol::render::{AnswerShape, RowShape, ValueForm};
use tidemark_protocol::sql::only_reads;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{
    Bookmark, DatabaseId, Failure, Freshness, ReadContract, RequestId, Rules, Statement, headers,
};
use tidemark_router::forwarder::{Effect, Outgoing};
use tidemark_router::outcome::await_outcome;
use tidemark_router::trace;
use tidemark_router::{Attempt, Routable};

use crate::access::{Caller, Purpose};
use crate::gateway::Gateway;
use crate::http::header;
use crate::http::options::RequestOptions;
use crate::http::paths::no_database;

/// A body up to this size is parsed in well under a millisecond.
const PARSED_INLINE_BYTES_MAX: usize = 256 << 10;

/// A body up to this size is examined before it is forwarded, to see whether it only reads.
const EXAMINED_BYTES_MAX: usize = 16 << 10;

/// Statements to run, and how to parse them.
pub struct SqlRequest<'r> {
    pub gateway: &'r Gateway,
    pub caller: &'r Caller<'r>,
    pub head: &'r Parts,
    pub body: &'r Bytes,
    pub database: &'r str,
    pub effect: Effect,
    pub shape: AnswerShape,
    pub rules: Rules,
    pub parse: Parser,
}

/// Parses a body into statements.
pub type Parser = fn(&[u8], ValueForm, &QueryBounds) -> Result<Vec<Statement>, BadQuery>;

/// The outcome of a [`SqlRequest`] that did not fail.
pub enum SqlOutcome {
    Here(DatabaseId, Answer),
    Forwarded(Response),
    /// An earlier attempt with this request id committed, but with another row shape. Holds the error and its bookmark.
    WrongShape(Failure, Bookmark),
}

pub enum ProbeOutcome {
    /// This node has a state that is fresh enough.
    Here(DatabaseId, Bookmark),
    Forwarded(Response),
}

impl SqlRequest<'_> {
    /// Runs the statements here or at the leader.
    pub fn run(
        &mut self,
        options: &RequestOptions,
    ) -> impl Future<Output = Result<SqlOutcome, Failure>> {
        let (gateway, database) = (self.gateway, self.database);
        gateway
            .route(self.caller, Some(database))
            .run(self, options)
    }

    /// Whether the statements are the client's, and not those of a [`probe`].
    fn is_query(&self) -> bool {
        self.effect == Effect::MayWrite
    }

    /// Whether the stored results for this request id have the shape that this request expects.
    fn matches_shape(&self, results: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Summary {
            num_queries: Option<u64>,
        }

        if self.rules != Rules::Script {
            return has_shape(results, self.shape.rows);
        }
        let elements = serde_json::from_slice::<Vec<Summary>>(results);
        elements.is_ok_and(|all| all.iter().all(|it| it.num_queries.is_some()))
    }

    fn only_reads(&self, options: &RequestOptions) -> bool {
        let bounds = self.gateway.admission.limits().query;
        let only_read = |statements: Vec<Statement>| {
            let mut texts = statements.iter().map(|statement| &statement.sql);
            texts.all(|sql| only_reads(sql))
        };
        self.is_query()
            && self.rules == Rules::Request
            && self.body.len() <= EXAMINED_BYTES_MAX
            && (self.parse)(self.body, options.form, &bounds).is_ok_and(only_read)
    }
}

impl Routable for SqlRequest<'_> {
    type Output = SqlOutcome;

    async fn run_here(&mut self, options: &RequestOptions) -> Result<Attempt<SqlOutcome>, Failure> {
        let (gateway, caller, is_query) = (self.gateway, self.caller, self.is_query());
        // Parse first, so that a malformed request is not forwarded.
        let bounds = gateway.admission.limits().query;
        // A probe must not use the request id, which belongs to the work that follows it.
        let request = options.request.filter(|_| is_query);
        let (statements, request) =
            parse_body(self.body, self.parse, options.form, bounds, request).await?;
        let database = match caller.resolve(self.database, options) {
            // The catalogue is the internal database that lists all others.
            Some(DatabaseId::CATALOGUE) => return Err(no_database(self.database)),
            Some(database) => database,
            None => return Ok(Attempt::UnknownDatabase),
        };
        trace::database(database);
        // Scripts, like imports, are left out of the query statistics.
        let is_listed = is_query && self.rules == Rules::Request;
        let query = is_listed.then(|| gateway.statistics.identify(&statements));
        let mut execute = caller.statements(database, statements, request, options)?;
        (execute.shape, execute.rules) = (self.shape, self.rules);
        let purpose = if is_query {
            Purpose::Client
        } else {
            Purpose::Gateway
        };
        let limit = execute.call.limit;
        let run = gateway.begin_query(database, query, None);
        let executed = await_outcome(limit, caller.execute_for(purpose, execute)).await;
        run.end(&executed);
        let answer = match executed? {
            Executed::Answer(answer) => answer,
            Executed::Forward(why) => return Ok(Attempt::Forward(why)),
        };
        if is_query && answer.repeated && !self.matches_shape(&answer.results) {
            return Ok(Attempt::Done(SqlOutcome::WrongShape(
                reused_request_id(),
                answer.bookmark,
            )));
        }
        Ok(Attempt::Done(SqlOutcome::Here(database, answer)))
    }

    /// Builds the request to forward. Marks it if it only reads, since reads are always safe to resend.
    fn outgoing(&self, id: Option<RequestId>, options: &RequestOptions) -> Outgoing<'_> {
        let reads = self.only_reads(options);
        Outgoing {
            head: Cow::Borrowed(self.head),
            body: self.body.clone(),
            effect: if reads { Effect::Reads } else { self.effect },
            id,
        }
    }

    fn forwarded(&self, response: Response) -> SqlOutcome {
        // Only the leader's answer tells a replica without the database that a copy could serve such reads.
        let delivered = header::text(response.headers(), header::DELIVERED);
        if delivered.is_some_and(LeaseNote::is_global_read)
            && self.is_query()
            && self.gateway.health.parent().is_none()
            && self.gateway.names.resolve(self.database).is_none()
        {
            self.gateway.names.missed(self.database);
        }
        SqlOutcome::Forwarded(response)
    }

    fn needs_id(&self) -> bool {
        self.is_query()
    }

    fn is_sent_on_in_doubt(&self) -> bool {
        self.is_query()
    }

    fn settles_outcome(outcome: &SqlOutcome, options: &RequestOptions) -> bool {
        // A retry gets `[]` if the results were too large to store. Only a client that sent its own id expects that.
        let is_whole = |answer: &Answer| options.request.is_some() || answer.results != "[]";
        matches!(outcome, SqlOutcome::Here(_, answer) if is_whole(answer))
    }

    fn replica_can_answer(&self, options: &RequestOptions) -> bool {
        !matches!(
            options.read,
            ReadContract::Primary | ReadContract::FirstPrimary
        ) && matches!(
            options.freshness,
            Freshness::Any | Freshness::MaxStaleness(_)
        ) && self.only_reads(options)
    }
}

/// Runs a trivial read to find out whether this node is fresh enough for a request, and forwards the request if it is not.
/// `effect` is what the request itself does.
pub fn probe<'r>(
    gateway: &'r Gateway,
    caller: &'r Caller<'r>,
    head: &'r Parts,
    body: &'r Bytes,
    database: &'r str,
    effect: Effect,
    options: &'r RequestOptions,
) -> BoxFuture<'r, Result<ProbeOutcome, Failure>> {
    Box::pin(async move {
        debug_assert_ne!(effect, Effect::MayWrite, "a probe would count as a query");
        let mut request = SqlRequest {
            gateway,
            caller,
            head,
            body,
            database,
            effect,
            shape: RowShape::Arrays.into(),
            rules: Rules::Request,
            parse: any_read,
        };
        match request.run(options).await? {
            SqlOutcome::Here(database, answer) => Ok(ProbeOutcome::Here(database, answer.bookmark)),
            SqlOutcome::Forwarded(response) => Ok(ProbeOutcome::Forwarded(response)),
            SqlOutcome::WrongShape(failure, _) => Err(failure),
        }
    })
}

/// Whether the results have rows of this shape, or no rows. What a restore has stored is no list of results at all.
pub fn has_shape(results: &[u8], rows: RowShape) -> bool {
    match results.strip_prefix(br#"[{"results":"#) {
        Some([b'{', ..]) => rows == RowShape::Arrays,
        Some([b'[', ..]) => rows == RowShape::Objects,
        _ if results.starts_with(br#"[{"cols":"#) => rows == RowShape::Typed,
        _ => results.first().is_none_or(|byte| *byte == b'['),
    }
}

/// Returns the failure for a request whose id belongs to an earlier request of another kind, or with another shape of rows.
pub fn reused_request_id() -> Failure {
    let text = format!(
        "Invalid header: {} => names an earlier request, which took effect and is not done again; it was of \
         another kind, or asked for rows of another shape",
        headers::REQUEST_ID
    );
    Failure::bad_request(text)
}

/// Parses a body, and gives the request id its digest. A large body is parsed on a blocking thread,
/// so that it does not stall the async runtime.
async fn parse_body(
    body: &Bytes,
    parse: Parser,
    form: ValueForm,
    bounds: QueryBounds,
    request: Option<RequestId>,
) -> Result<(Vec<Statement>, Option<RequestId>), Failure> {
    let parse = move |body: &[u8]| -> Result<_, Failure> {
        let statements = parse(body, form, &bounds)?;
        let request = request.map(|it| it.for_content(&statements));
        Ok((statements, request))
    };
    if body.len() <= PARSED_INLINE_BYTES_MAX {
        return parse(body);
    }
    let body = body.clone();
    let parsed = spawn_blocking(move || parse(&body)).await;
    // No statement has run yet, so it is safe to propagate a panic, which the gateway reports as an internal error.
    parsed.expect("the parser does not panic")
}

/// A `Parser` for probes: ignores the body and returns `SELECT 1`, whose response carries the current bookmark.
fn any_read(_: &[u8], _: ValueForm, _: &QueryBounds) -> Result<Vec<Statement>, BadQuery> {
    Ok(vec![without_params("SELECT 1")])
}
