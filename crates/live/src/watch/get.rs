//! Serves queries over GET, so that HTTP caches can store the results.
//!
//! This module checks the token, routes the read, and sets [`cache_control`]. The result and its ETag come from the node's cache of
//! query results. The ETag is weak, because it is the same for every compression.
//!
//! Shared caches key on the URL alone. So a response is `public` only if the token is in the URL and no request header affects the
//! result. Otherwise one client could poison the cache for all others.

mod cache_control;
mod parameters;

use std::borrow::Cow;
use std::io::Write as _;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, ETAG, IF_NONE_MATCH, VARY};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::response::Response;
use tidemark_gateway::access::{Caller, Credential};
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{self, NamePath};
use tidemark_gateway::http::{cors, envelope, header};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::usage;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::live::{Body, ETag, Read, ReadAnswer, ReadOutcome};
use tidemark_protocol::sql::only_reads;
use tidemark_protocol::{
    DatabaseId, Executed, Failure, FailureKind, Freshness, Moment, ReadContract, RequestId, headers,
};
use tidemark_router::forwarder::Outgoing;
use tidemark_router::trace;
use tidemark_router::{Attempt, Routable};

pub(crate) use self::cache_control::CacheControl;
use self::cache_control::Lifetime;
use self::parameters::{Parameters, Query};
pub(crate) use self::parameters::{contract, has_private_header};
use super::tokens::check_restrictions;
use crate::api::{LiveGateway, Shared};

/// Carries the client's `Cache-Control` in a response to a forwarding node. That response is itself `no-store`: only nodes may be
/// able to decode it, and a client could poison a CDN by imitating a node's request.
const NODE_CACHE_CONTROL: HeaderName = HeaderName::from_static("tidemark-cache-control");
/// How long a client should wait if this node cannot serve it at all.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn query(gateway: Shared, path: NamePath, request: Request) -> Response {
    run(&gateway, paths::variables(path), request.into_parts().0).await
}

/// Returns the database in the path of [`query`], unless it has percent-encoding.
pub(crate) fn match_path(method: &Method, path: &str) -> Option<String> {
    let path = path.strip_prefix("/tidemark/v1/databases/")?;
    let database = path.strip_suffix("/query")?;
    let is_plain = !database.is_empty() && !database.contains(['/', '%']);
    (method == Method::GET && is_plain).then(|| database.to_owned())
}

pub(crate) async fn run(
    gateway: &LiveGateway,
    database: Result<String, Failure>,
    head: Parts,
) -> Response {
    let parameters = Parameters::of(&head.uri);
    let credential = gateway.credential_with(&head, parameters.token.as_deref());
    let has_token_in_url = parameters.token.is_some() && credential.query().is_some();
    let mut query = parameters.parse(&head, gateway.admission.limits());
    let credential = match &mut query {
        Ok(query) => credential.for_query(&mut query.statement),
        // Safe without checking the query: the request only gets its parse error.
        Err(_) => credential.for_name_lookup(),
    };
    let caller = &gateway
        .caller_of(Route::CachedQuery, &credential)
        .with_entry_region(gateway.entry_region(&head));
    let work = async {
        let (database, query) = (database?, query?);
        paths::check_database(&database)?;
        let mut get = Get {
            gateway,
            caller,
            head: &head,
            database: &database,
            credential: &credential,
            query: &query,
        };
        match query.unless {
            Some(_) => Box::pin(get.poll()).await,
            None => {
                gateway
                    .route(caller, Some(&database))
                    .run(&mut get, &query.options)
                    .await
            }
        }
    };
    let mut response = gateway.answer(caller, &head, work).await;
    if !matches!(response.status(), StatusCode::OK | StatusCode::NOT_MODIFIED) {
        response
            .headers_mut()
            .insert(CACHE_CONTROL, CacheControl::NoStore.header());
    }
    if has_token_in_url {
        prepare_for_caches(&head, &mut response);
    }
    response
}

/// Makes a response fit for any client that a shared cache may give it to. One for a forwarding node is kept out of caches.
pub(crate) fn prepare_for_caches(head: &Parts, response: &mut Response) {
    if head.headers.contains_key(headers::CRC_HEADER) {
        let headers = response.headers_mut();
        let for_client = headers.insert(CACHE_CONTROL, CacheControl::NoStore.header());
        headers.extend(for_client.map(|it| (NODE_CACHE_CONTROL, it)));
    }
    cors::allow_any(response);
}

/// Gives another node's response the `Cache-Control` that is meant for the client.
pub(crate) fn restore_cache_control(mut response: Response) -> Response {
    if let Some(control) = response.headers_mut().remove(NODE_CACHE_CONTROL) {
        response.headers_mut().insert(CACHE_CONTROL, control);
    }
    response
}

/// One read by GET.
struct Get<'r> {
    gateway: &'r LiveGateway,
    caller: &'r Caller<'r>,
    head: &'r Parts,
    database: &'r str,
    credential: &'r Credential,
    query: &'r Query,
}

impl Routable for Get<'_> {
    type Output = Response;

    async fn run_here(&mut self, options: &RequestOptions) -> Result<Attempt<Response>, Failure> {
        let (gateway, caller) = (self.gateway, self.caller);
        let database = match caller.resolve(self.database, options) {
            Some(DatabaseId::CATALOGUE) => return Err(paths::no_database(self.database)),
            Some(database) => database,
            None => return Ok(Attempt::UnknownDatabase),
        };
        trace::database(database);
        caller.check_freshness(options.freshness)?;
        caller.check_rate(database)?;
        // Only the leader knows whether the token may see a past state, even if this node has the answer.
        if matches!(options.freshness, Freshness::At(_)) && caller.since_ms() > 0 {
            return Box::pin(self.read_past(database, options)).await;
        }
        let queries = gateway.queries.as_ref();
        let queries =
            queries.ok_or_else(|| unavailable("this node does not answer queries by GET"))?;
        let (read, freshness) =
            match self.query.is_plain_read && gateway.names.has_fresh_reads(database) {
                true => self.fresh_contract(),
                false => (options.read, options.freshness),
            };
        let read = Read {
            database,
            statement: self.query.statement.clone(),
            precondition: None,
            tables: caller.tables(database),
            form: options.form,
            read,
            freshness,
            on_miss: options.on_miss,
            unless: self.query.unless,
            deadline: options.remaining()?,
            run_max: gateway.admission.limits().sql_time_max,
        };
        match queries.read(read).await? {
            ReadOutcome::Answer(answer) => {
                caller.count_rows(database, answer.tally.rows_read);
                caller.count_usage(
                    database,
                    &usage::of_answer(&answer.tally, answer.body.json.len()),
                );
                caller.check_after_read(database).await?;
                Ok(Attempt::Done(self.respond(answer)))
            }
            ReadOutcome::Failed(failure, _) => Err(failure),
            ReadOutcome::Forward(why) => Ok(Attempt::Forward(why)),
            ReadOutcome::Past => Box::pin(self.read_past(database, options)).await,
        }
    }

    fn outgoing(&self, id: Option<RequestId>, _: &RequestOptions) -> Outgoing<'_> {
        Outgoing::read(Cow::Borrowed(self.head), id)
    }

    fn forwarded(&self, response: Response) -> Response {
        restore_cache_control(response)
    }

    fn needs_id(&self) -> bool {
        false
    }

    fn replica_can_answer(&self, options: &RequestOptions) -> bool {
        replica_can_answer(options)
    }
}

impl Get<'_> {
    /// Returns how fresh a read without a bookmark must be, unless the database has `session` reads. A token that lets caches keep an
    /// answer lets a replica's copy be as old.
    fn fresh_contract(&self) -> (ReadContract, Freshness) {
        match self.credential.query().map(|(claim, _)| claim.max_age) {
            None | Some(0) => (ReadContract::Primary, Freshness::Any),
            Some(seconds) => (
                ReadContract::FirstUnconstrained,
                Freshness::MaxStaleness(Duration::from_secs(seconds)),
            ),
        }
    }

    /// Runs a long poll. The token may be revoked while it waits, and the node may stop.
    async fn poll(mut self) -> Result<Response, Failure> {
        let (gateway, query) = (self.gateway, self.query);
        let _permit = gateway.admission.enter_long_poll(self.head)?;
        let response = tokio::select! {
            biased;
            response = gateway.route(self.caller, Some(self.database)).run(&mut self, &query.options) => response,
            () = gateway.sockets.closing.cancelled() => Err(unavailable("this node is stopping")),
        };
        gateway.recheck(&mut self.credential.clone())?;
        check_restrictions(gateway, self.credential, self.database)?;
        response
    }

    /// Rebuilds a past state from the history. That may cost seconds and show deleted rows, so it needs the permission `read`.
    async fn read_past(
        &self,
        database: DatabaseId,
        options: &RequestOptions,
    ) -> Result<Attempt<Response>, Failure> {
        if self.credential.query().is_some() {
            let text = "The answer in that state is no longer kept, and a token for one query does not open the \
                        history: leave out at=, or use after=";
            return Err(Failure::new(FailureKind::Gone, text));
        }
        let statement = self.query.statement.clone();
        if !only_reads(&statement.sql) {
            return Err(invalid_property(
                "sql",
                "must be a SELECT to read a past state by GET",
            ));
        }
        let query = self
            .gateway
            .statistics
            .identify(std::slice::from_ref(&statement));
        let execute = self
            .caller
            .statements(database, vec![statement], None, options)?;
        let run = self.gateway.begin_query(database, Some(query), None);
        let executed = self.caller.execute(execute).await;
        run.end(&executed);
        let answer = match executed? {
            Executed::Answer(answer) => answer,
            Executed::Forward(why) => return Ok(Attempt::Forward(why)),
        };
        let answer = ReadAnswer {
            body: Body::from_results(&answer.results)?,
            bookmark: answer.bookmark,
            // Neither flag matters: the response is private, and a cache must revalidate it before each use.
            is_volatile: false,
            has_jurisdiction: false,
            tally: answer.tally,
            delivered: answer.delivered,
        };
        Ok(Attempt::Done(self.respond(answer)))
    }

    fn respond(&self, answer: ReadAnswer) -> Response {
        let control = self.cache_control(&answer);
        respond(self.head, answer, control)
    }

    fn cache_control(&self, answer: &ReadAnswer) -> CacheControl {
        if answer.is_volatile {
            return CacheControl::NoStore;
        }
        let may_share = self.query.is_all_in_url && !answer.has_jurisdiction;
        let Some((claim, expiry_ms)) = self.credential.query().filter(|_| may_share) else {
            return CacheControl::Private;
        };
        let lifetime = if self.query.unless.is_some() {
            Lifetime::LONG_POLL
        } else if matches!(
            self.query.options.freshness,
            Freshness::At(Moment::Bookmark(_))
        ) {
            Lifetime::IMMUTABLE
        } else {
            Lifetime::of(claim)
        };
        let now_ms = self.gateway.environment.clock.unix_ms();
        lifetime.within(expiry_ms.saturating_sub(now_ms) / 1000)
    }
}

/// Whether a replica's copy could answer a read by GET with these options.
pub(crate) fn replica_can_answer(options: &RequestOptions) -> bool {
    options.read != ReadContract::FirstPrimary
        && matches!(
            options.freshness,
            Freshness::Any | Freshness::MaxStaleness(_)
        )
}

/// Returns the rows, or 304 if the client has them.
pub(crate) fn respond(head: &Parts, answer: ReadAnswer, control: CacheControl) -> Response {
    let Body { json, etag } = answer.body;
    // Never send a 304 with `no-store`: nginx would renew its cached copy for the old lifetime.
    let mut response = if control != CacheControl::NoStore && client_has(head, etag) {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        envelope::json(StatusCode::OK, json.into())
    };
    let headers = response.headers_mut();
    headers.insert(ETAG, weak_etag(etag));
    headers.insert(CACHE_CONTROL, control.header());
    headers.insert(VARY, control.vary());
    envelope::note_bookmark(&mut response, &answer.bookmark);
    envelope::note_delivered(&mut response, answer.delivered);
    response
}

fn client_has(head: &Parts, etag: ETag) -> bool {
    let mut tags = header::list(&head.headers, IF_NONE_MATCH);
    tags.any(|tag| tag == "*" || tag.parse() == Ok(etag))
}

fn weak_etag(etag: ETag) -> HeaderValue {
    let mut text = [0; 36];
    write!(&mut text[..], "W/\"{etag}\"").expect("an ETag has 32 digits");
    HeaderValue::from_bytes(&text).expect("hex digits")
}

fn unavailable(text: &str) -> Failure {
    Failure::unavailable(text).retry_after(RETRY_DELAY)
}
