//! Lets an app's end user call a *named statement*, which is SQL that the developer has stored in the database.
//!
//! A GET reads at the receiving node, through its cache of query results. A POST runs as a transaction at the leader, so that its
//! `require` checks never see stale data. Both are retried if the cached definition of the statement turns out to be outdated.
//! If the database's reads are `fresh`, a GET without a bookmark goes to the leader too. If they are `global`, it may use a lease.
//!
//! The retry of a committed write must succeed, even if a migration has since removed or changed the statement. So before refusing a
//! write, the node checks whether its request id has already committed.

use std::borrow::Cow;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use tidemark_apps::{Account, App, Transaction, User, last_rows};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::header::CLAIMS;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{self, APPS, DatabasePath};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::usage;
use tidemark_protocol::lease::NOT_UNDER_LEASE;
use tidemark_protocol::live::{Precondition, ReadOutcome};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{
    Bookmark, DatabaseId, Executed, Failure, FailureKind, Freshness, ReadContract, Reads,
    RequestId, Right, Statement, failure_texts,
};
use tidemark_router::forwarder::{Effect, Outgoing};
use tidemark_router::outcome::await_outcome;
use tidemark_router::{Attempt, Routable, trace};
use tokio::time::Instant;

use super::definitions::{self, Lookup, Prepared, TRIES_MAX};
use super::{UserRequest, failure, read_body};
use crate::api::{LiveGateway, Shared};
use crate::watch::get::{self, CacheControl};

/// The size limit of a result, the same as for watched queries.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The answer to a write whose rows are too large, or were not kept for its retry.
const WITHOUT_ROWS: &str = r#"{"columns":[],"rows":[],"rows_omitted":true}"#;

pub(crate) async fn call(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    run(&gateway, paths::variables(path), request).await
}

/// Returns the app and the name in the path of a GET, unless it has percent-encoding.
pub(crate) fn match_path(method: &Method, path: &str) -> Option<(String, String)> {
    let (app, name) = path.strip_prefix(APPS)?.split_once("/call/")?;
    let is_plain = |part: &str| !part.is_empty() && !part.contains(['/', '%']);
    (method == Method::GET && is_plain(app) && is_plain(name))
        .then(|| (app.to_owned(), name.to_owned()))
}

pub(crate) async fn run(
    gateway: &LiveGateway,
    names: Result<(String, String), Failure>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let refuse = |failure: Failure| failure::refuse(gateway, Route::Call, &head, &failure);
    let found = names.and_then(|(app, name)| Ok((gateway.apps.find(&app)?, name)));
    let (app, name) = match found {
        Ok(found) => found,
        Err(failure) => return refuse(failure),
    };
    let visit = match UserRequest::begin(gateway, &app.name, &head).await {
        Ok(visit) => visit,
        Err(failure) => return with_claims(&app, refuse(failure)),
    };
    let (caller, user) = (&visit.caller(gateway, Route::Call, &head), &*visit.user);
    let work = async {
        let mut options = RequestOptions::read_within(
            gateway.admission.limits().statements_deadline,
            &head.headers,
        )?;
        caller.check_freshness(options.freshness)?;
        options.form = ValueForm::Exact;
        let is_post = head.method == Method::POST;
        let names_no_contract =
            options.read == ReadContract::Primary && options.freshness == Freshness::Any;
        let arguments = if is_post {
            (options.read, options.freshness) = (ReadContract::Primary, Freshness::Any);
            options.on_miss = NOT_UNDER_LEASE;
            read_body(body, &options).await?
        } else {
            read_url(&head, &mut options)?
        };
        let _counted = gateway.admission.hold(&head, arguments.len())?;
        let mut call = Call {
            gateway,
            caller,
            user,
            head: &head,
            name: &name,
            arguments,
            is_post,
            is_plain_read: names_no_contract && options.read == ReadContract::FirstUnconstrained,
        };
        gateway
            .route(caller, Some(&user.database))
            .run(&mut call, &options)
            .await
    };
    with_claims(&app, failure::answer(gateway, caller, &head, work).await)
}

/// Adds a header that lists which token claims the app reads. It is also sent with errors, such as an expired token.
fn with_claims(app: &App, mut response: Response) -> Response {
    let claims = HeaderValue::from_str(&app.claims_json).expect("printable ASCII");
    response.headers_mut().insert(CLAIMS, claims);
    response
}

/// Returns the arguments in a GET's URL, and sets the read consistency in `options` from its `after` parameter.
fn read_url(head: &Parts, options: &mut RequestOptions) -> Result<Bytes, Failure> {
    /// Unknown parameters are rejected, because a misspelt `after` would silently return stale data.
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Parameters {
        #[serde(default)]
        args: String,
        after: Option<Bookmark>,
    }

    let url: Parameters = paths::parse_query(head.uri.query().unwrap_or_default())?;
    (options.read, options.request) = (get::contract(options.read, url.after)?, None);
    Ok(url.args.into())
}

struct Call<'r> {
    gateway: &'r LiveGateway,
    caller: &'r Caller<'r>,
    user: &'r User,
    head: &'r Parts,
    name: &'r str,
    /// A JSON object.
    arguments: Bytes,
    is_post: bool,
    /// Whether this is a GET that names no bookmark and no freshness, so that the database's setting `reads` applies.
    is_plain_read: bool,
}

/// A statement definition with its arguments bound.
enum BoundCall<'d> {
    Read(Statement),
    Write(Transaction<'d>),
}

/// A guard that charges elapsed time to the user if an attempt fails or is cancelled, as its SQL time is then unknown.
struct ChargeGuard<'u> {
    account: Option<&'u Account>,
    begun: Instant,
    sql_time: Duration,
    /// Charge the full time limit, because a write keeps running after its client disconnects.
    may_still_run: bool,
}

impl Drop for ChargeGuard<'_> {
    fn drop(&mut self) {
        if let Some(account) = self.account {
            let at_least = if self.may_still_run {
                self.sql_time
            } else {
                Duration::ZERO
            };
            account.charge(self.begun.elapsed().clamp(at_least, self.sql_time));
        }
    }
}

impl Routable for Call<'_> {
    type Output = Response;

    async fn run_here(&mut self, options: &RequestOptions) -> Result<Attempt<Response>, Failure> {
        let (gateway, user) = (self.gateway, self.user);
        let Some(database) = self.caller.resolve(&user.database, options) else {
            return Ok(Attempt::UnknownDatabase);
        };
        trace::database(database);
        self.caller.check(database, Right::Read)?;
        self.caller.check_rate(database)?;
        let mut options = *options;
        if self.is_plain_read && gateway.names.reads(database) != Reads::Session {
            options.read = ReadContract::Primary;
        }
        let options = &options;
        let mut guess = gateway.apps.definitions.guess(user, self.name);
        for _ in 0..TRIES_MAX {
            let is_guess = guess.is_some();
            let known = match guess.take() {
                Some(known) => known,
                None => match Box::pin(definitions::look_up(
                    gateway, user, database, self.name, options,
                ))
                .await?
                {
                    Lookup::Found(known, _) => known,
                    Lookup::Missing(refusal) => {
                        return Box::pin(self.refuse(database, refusal, options)).await;
                    }
                    Lookup::Forward(why) => return Ok(Attempt::Forward(why)),
                },
            };
            let bound = match self.is_post {
                true => known
                    .definition
                    .bind(&self.arguments, &user.claims)
                    .map(BoundCall::Write),
                false => known
                    .definition
                    .bind_read(&self.arguments, &user.claims)
                    .map(BoundCall::Read),
            };
            let bound = match bound {
                Ok(bound) => bound,
                Err(_) if is_guess => continue,
                Err(refusal) => return Box::pin(self.refuse(database, refusal, options)).await,
            };
            let mut unfinished = ChargeGuard {
                account: Some(&user.account),
                begun: Instant::now(),
                sql_time: definitions::sql_time(gateway, user),
                may_still_run: self.is_post,
            };
            let tried = match bound {
                BoundCall::Read(statement) => self.read(database, &known, statement, options).await,
                BoundCall::Write(transaction) => {
                    Box::pin(self.write(database, transaction, options)).await
                }
            };
            unfinished.may_still_run = false;
            unfinished
                .account
                .take_if(|_| !tried.as_ref().is_err_and(is_statement_error));
            if !tried.as_ref().is_err_and(Precondition::is_unmet) {
                return tried;
            }
        }
        Err(definitions::unstable_error())
    }

    fn outgoing(&self, id: Option<RequestId>, _: &RequestOptions) -> Outgoing<'_> {
        let read = Outgoing::read(Cow::Borrowed(self.head), id);
        match self.is_post {
            true => Outgoing {
                body: self.arguments.clone(),
                effect: Effect::MayWrite,
                ..read
            },
            false => read,
        }
    }

    fn forwarded(&self, response: Response) -> Response {
        response
    }

    fn needs_id(&self) -> bool {
        self.is_post
    }

    fn is_sent_on_in_doubt(&self) -> bool {
        self.is_post
    }

    fn replica_can_answer(&self, options: &RequestOptions) -> bool {
        !self.is_post && get::replica_can_answer(options)
    }
}

impl Call<'_> {
    async fn read(
        &self,
        database: DatabaseId,
        known: &Prepared,
        statement: Statement,
        options: &RequestOptions,
    ) -> Result<Attempt<Response>, Failure> {
        let query = (statement, Some(known.precondition.clone()));
        let answer =
            match definitions::read(self.gateway, self.user, database, query, options).await? {
                ReadOutcome::Answer(answer) => answer,
                ReadOutcome::Forward(why) => return Ok(Attempt::Forward(why)),
                ReadOutcome::Past => return Err(Failure::bad_request("Users read no past states")),
            };
        let bytes = answer.body.json.len();
        self.caller.count_rows(database, answer.tally.rows_read);
        self.caller
            .count_usage(database, &usage::of_answer(&answer.tally, bytes));
        self.user
            .account
            .charge(answer.tally.duration + super::subscription::time_to_send(bytes));
        if answer.tally.statements > 0 {
            let statistics = &self.gateway.statistics;
            let query = statistics.identify(&[tidemark_protocol::value::without_params(
                &known.definition.steps[0].sql,
            )]);
            statistics.count(
                database,
                &query,
                &answer.tally,
                bytes,
                self.gateway.environment.clock.unix_ms(),
            );
        }
        let control = if answer.is_volatile {
            CacheControl::NoStore
        } else {
            CacheControl::Private
        };
        Ok(Attempt::Done(get::respond(self.head, answer, control)))
    }

    async fn write(
        &self,
        database: DatabaseId,
        mut transaction: Transaction<'_>,
        options: &RequestOptions,
    ) -> Result<Attempt<Response>, Failure> {
        let (gateway, user) = (self.gateway, self.user);
        let statements = std::mem::take(&mut transaction.statements);
        let query = gateway.statistics.identify(&statements[1..]);
        let request = options.request.map(|chosen| user.request_id(chosen));
        let mut execute = self
            .caller
            .statements(database, statements, request, options)?;
        execute.run_max = Some(definitions::sql_time(gateway, user));
        let answer = match await_outcome(execute.call.limit, self.caller.execute(execute)).await {
            Ok(Executed::Answer(answer)) => answer,
            Ok(Executed::Forward(why)) => return Ok(Attempt::Forward(why)),
            Err(failure) => {
                return Err(transaction
                    .refusal(&failure)?
                    .map_or(failure, failure_texts::call_refused));
            }
        };
        user.account.charge(
            answer.tally.duration + super::subscription::time_to_send(answer.results.len()),
        );
        if !answer.repeated {
            gateway.count_query(database, &query, &answer);
        }
        let rows = match last_rows(&answer.results).filter(|rows| rows.len() <= ANSWER_BYTES_MAX) {
            Some(rows) => rows,
            // The write has committed, so omit the rows instead of returning an error.
            None if answer.repeated || answer.tally.wrote => WITHOUT_ROWS,
            None => {
                return Err(Failure::too_large(format!(
                    "The answer exceeds the limit of {ANSWER_BYTES_MAX} bytes"
                )));
            }
        };
        let mut response = envelope::json(StatusCode::OK, rows.to_owned().into());
        response
            .headers_mut()
            .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        match answer.repeated {
            true => envelope::note_repeated(&mut response, &answer.bookmark),
            false => envelope::note_bookmark(&mut response, &answer.bookmark),
        }
        envelope::note_delivered(&mut response, answer.delivered);
        envelope::note_lease(&mut response, answer.lease);
        Ok(Attempt::Done(response))
    }

    /// Fails with `refusal`, unless the request is the retry of a committed write.
    async fn refuse(
        &self,
        database: DatabaseId,
        refusal: Failure,
        options: &RequestOptions,
    ) -> Result<Attempt<Response>, Failure> {
        if options.request.is_none() {
            return Err(refusal);
        }
        let repeated = self.write(database, Transaction::of_retry(), options).await;
        repeated.map_err(|failure| {
            if Precondition::is_unmet(&failure) {
                refusal
            } else {
                failure
            }
        })
    }
}

fn is_statement_error(failure: &Failure) -> bool {
    matches!(
        failure.kind,
        FailureKind::Sql
            | FailureKind::Forbidden
            | FailureKind::TooLarge
            | FailureKind::Deadline
            | FailureKind::Unknown
    )
}
