//! Runs one call of a named statement.
//!
//! A GET reads at the receiving node, through its cache of query results. A POST runs as a transaction at the leader, so that its
//! `require` checks never see stale data. Both are retried if the cached definition of the statement turns out to be outdated.
//! If the database's reads are `fresh`, a GET without a bookmark goes to the leader too. If they are `global`, it may use a lease.
//!
//! The retry of a committed write must succeed, even if a migration has since removed or changed the statement. So before refusing a
//! write, the node checks whether its request id has already committed.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use tidemark_apps::{Account, Transaction, User, last_rows};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::usage;
use tidemark_protocol::live::{Precondition, ReadOutcome};
use tidemark_protocol::{
    DatabaseId, Executed, Failure, FailureKind, ReadContract, RequestId, Right,
};
use tidemark_router::forwarder::{Effect, Outgoing};
use tidemark_router::outcome::await_outcome;
use tidemark_router::{Attempt, Routable, trace};
use tokio::time::Instant;

use super::definitions::{self, BoundRead, Lookup, TRIES_MAX};
use super::failure::with_word;
use crate::api::LiveGateway;
use crate::watch::get::{self, CacheControl};

/// The size limit of a result, the same as for watched queries.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The answer to a write whose rows are too large, or were not kept for its retry.
const WITHOUT_ROWS: &str = r#"{"columns":[],"rows":[],"rows_omitted":true}"#;

pub(super) struct Call<'r> {
    pub(super) gateway: &'r LiveGateway,
    pub(super) caller: &'r Caller<'r>,
    pub(super) user: &'r User,
    pub(super) head: &'r Parts,
    pub(super) name: &'r str,
    /// A JSON object.
    pub(super) arguments: Bytes,
    pub(super) is_post: bool,
    /// How long a shared cache may serve the answer. Only a visitor's read has this.
    pub(super) max_age: Option<Duration>,
    /// Whether this is a GET that names no bookmark and no freshness, so that the database's setting `reads` applies.
    pub(super) is_plain_read: bool,
}

/// A statement definition with its arguments bound.
enum BoundCall<'d> {
    Read(BoundRead),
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
        if self.is_plain_read && gateway.names.has_fresh_reads(database) {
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
                BoundCall::Read(query) => {
                    let outcome = definitions::read(gateway, user, database, query, options).await;
                    match outcome {
                        Ok(outcome) => {
                            unfinished.account = None;
                            self.finish_read(database, outcome).await
                        }
                        Err(failure) => Err(failure),
                    }
                }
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
        get::restore_cache_control(response)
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
    /// Charges what a read has cost, and builds its response.
    async fn finish_read(
        &self,
        database: DatabaseId,
        outcome: ReadOutcome,
    ) -> Result<Attempt<Response>, Failure> {
        let answer = match outcome {
            ReadOutcome::Answer(answer) => answer,
            ReadOutcome::Failed(failure, tally) => {
                self.caller.count_rows(database, tally.rows_read);
                self.user.account.charge(tally.duration);
                return Err(failure);
            }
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
        self.caller.check_after_read(database).await?;
        let control = if answer.is_volatile {
            CacheControl::NoStore
        } else {
            let max_age = self.max_age.filter(|_| !answer.has_jurisdiction);
            max_age.map_or(CacheControl::Private, CacheControl::public_for)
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
        // The statements may differ at a retry, after a migration or with a newer token.
        let call = (self.name, String::from_utf8_lossy(&self.arguments));
        let request = options
            .request
            .map(|it| user.request_id(it).for_content(&call));
        let mut execute = self
            .caller
            .statements(database, statements, request, options)?;
        execute.run_max = Some(definitions::sql_time(gateway, user));
        let run = gateway.begin_query(database, Some(query), Some(self.name));
        let executed = await_outcome(execute.call.limit, self.caller.execute(execute)).await;
        let executed = executed.map_err(|failure| match transaction.conflict(&failure) {
            Some(word) => with_word(failure, word),
            None => transaction.explain(failure),
        });
        run.end(&executed);
        let answer = match executed? {
            Executed::Answer(answer) => answer,
            Executed::Forward(why) => return Ok(Attempt::Forward(why)),
        };
        user.account.charge(
            answer.tally.duration + super::subscription::time_to_send(answer.results.len()),
        );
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
