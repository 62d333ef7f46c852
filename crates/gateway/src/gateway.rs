//! The state that all handlers share, and the checks that surround each of them.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::FutureExt;
use http_body::Body as _;
use prometheus_client::registry::Registry;
use tidemark_directory::Directory;
use tidemark_host::{Environment, Meter, panic_text};
use tidemark_net::ClusterSecret;
use tidemark_protocol::attributes::DatabaseAccess;
use tidemark_protocol::node::EditDatabase;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    DatabaseId, Failure, FailureKind, Health, Names, Node, NodeId, Region, Regions, Retry, headers,
};
use tidemark_router::forwarder::{Forwarder, check_cluster};
use tidemark_router::trace;
use tidemark_router::{Access, DatabaseRoute};
use tracing::{Instrument, error, warn};

use crate::access::audit::{Audit, Principal};
use crate::access::{Authenticator, Caller, Guard, Permissions, TokenPermit};
use crate::config::GatewayConfig;
use crate::http::admission::{Admission, HeldBody};
use crate::http::compression::Compressor;
use crate::http::envelope::{self, FAULTS};
use crate::http::header;
use crate::http::options::{RequestOptions, has_own_headers};
use crate::http::paths;
use crate::http::sockets::Sockets;
use crate::metrics::{Metrics, Route};
use crate::running::RunningRequests;
use crate::start_queue::StartQueue;
use crate::statistics::Statistics;
use crate::templates::on_first_use;
use crate::transfer::TransferResources;
use crate::usage::UsageCounter;

const SERVED_BY: HeaderName = HeaderName::from_static(headers::SERVED_BY);

/// How a handler receives the [`Gateway`].
pub(crate) type Shared = State<Arc<Gateway>>;

/// What a request is answered with: a response, or a message on a WebSocket.
pub trait Answer {
    /// Adds this node's name, if the answer has headers. Returns the status for metrics and traces.
    fn finish(&mut self, served_by: &HeaderValue) -> StatusCode;

    /// Returns the answer's length, or 0 for a stream.
    fn bytes(&self) -> u64;
}

impl Answer for Response {
    fn finish(&mut self, served_by: &HeaderValue) -> StatusCode {
        let header = self.headers_mut().entry(SERVED_BY);
        header.or_insert_with(|| served_by.clone());
        self.status()
    }

    fn bytes(&self) -> u64 {
        self.body().size_hint().lower()
    }
}

/// The state that all handlers of one node share.
pub struct Gateway {
    pub guard: Guard,
    pub names: Arc<dyn Names>,
    pub health: Arc<dyn Health>,
    pub admission: Admission,
    pub start_queue: StartQueue,
    pub sockets: Sockets,
    pub(crate) running: RunningRequests,
    pub(crate) compressor: Compressor,
    pub forwarder: Forwarder,
    pub directory: Arc<Directory>,
    pub node: NodeId,
    pub region: Region,
    pub regions: Regions,
    pub environment: Environment,
    pub metrics: Metrics,
    /// All metrics of the process, for `/metrics`.
    pub(crate) registry: Registry,
    pub statistics: Arc<Statistics>,
    /// Measures the requests of each database. `Budget::sql_load` measures their statements.
    pub request_load: Meter<DatabaseId>,
    pub transfer_resources: Arc<TransferResources>,
    pub authenticator: Authenticator,
    has_apps: bool,
    served_by: HeaderValue,
}

impl Gateway {
    pub(crate) fn new(
        node: Arc<dyn Node>,
        config: GatewayConfig,
        environment: Environment,
        mut registry: Registry,
    ) -> Self {
        let (identity, limits) = (config.identity, config.limits);
        let directory = config.directory.unwrap_or_else(|| {
            Directory::new(
                &ClusterSecret::default(),
                &environment.connector,
                HashMap::new(),
                &environment.budget,
            )
        });
        let audit = Audit::new(config.audit, Arc::clone(&environment.clock));
        let usage = config
            .usage
            .map(|folder| UsageCounter::new(folder, &identity, &environment));
        let metrics = Metrics::register(&mut registry);
        let budget = Arc::clone(&environment.budget);
        let served_by = HeaderValue::try_from(identity.to_string())
            .expect("regions and identifiers are plain ASCII");
        let sockets = Sockets::new(Arc::clone(&budget), &mut registry);
        Self {
            guard: Guard::new(Arc::clone(&node), &limits, audit, usage),
            names: node.clone(),
            health: node.clone(),
            admission: Admission::new(limits, &environment),
            start_queue: StartQueue::new(budget.cores()),
            sockets,
            running: RunningRequests::new(&config.urls),
            compressor: Compressor::new(
                Arc::clone(&environment.threads),
                budget.answer_encoders.clone(),
            ),
            forwarder: Forwarder::new(
                node,
                identity.node,
                &identity.region,
                &directory,
                &environment,
                metrics.forwarded.clone(),
                metrics.forwards_abandoned.clone(),
            ),
            directory,
            node: identity.node,
            region: identity.region,
            regions: config.regions,
            authenticator: Authenticator::new(config.keyring, &config.urls),
            has_apps: config.apps.is_some(),
            served_by,
            environment,
            metrics,
            registry,
            statistics: config
                .statistics
                .unwrap_or_else(|| Arc::new(Statistics::new(budget.statistics_bytes.clone()))),
            request_load: Meter::default(),
            transfer_resources: TransferResources::new(config.spool, budget),
        }
    }

    /// Returns the route to a database, by the name or UUID in a request, or else to the leader of this node's cell.
    pub fn route<'r>(
        &'r self,
        caller: &'r Caller<'r>,
        database: Option<&'r str>,
    ) -> DatabaseRoute<'r> {
        DatabaseRoute {
            caller,
            forwarder: &self.forwarder,
            database,
            cell: None,
        }
    }

    /// Returns the route to the leader of a cell.
    pub fn route_to<'r>(&'r self, caller: &'r Caller<'r>, cell: CellId) -> DatabaseRoute<'r> {
        self.route(caller, None).in_cell(cell)
    }

    /// Rewrites the error of an import, export or dump whose database was moved or deleted meanwhile.
    pub fn explain_if_moved(&self, database: DatabaseId, mut failure: Failure) -> Failure {
        let has_left = failure.kind == FailureKind::NoDatabase
            || (failure.kind == FailureKind::Unavailable && self.names.name(database).is_none());
        if has_left && self.directory.has_cells() {
            let text =
                "the database was moved or deleted meanwhile; nothing was changed, begin again";
            failure.message = text.to_owned();
        }
        failure
    }

    /// Reads a whole body, within the limits and the request's deadline.
    pub fn read_body(
        &self,
        head: &Parts,
        body: Body,
        options: &RequestOptions,
    ) -> impl Future<Output = Result<HeldBody, Failure>> {
        self.admission.read(head, body, options.deadline)
    }

    /// Returns the caller of a request, by the token in its head.
    pub fn caller(&self, route: Route, head: &Parts) -> Caller<'_> {
        let now = self.environment.clock.unix_ms();
        let is_revoked = |token: &str| self.names.is_revoked(token);
        let (who, permissions) = self.authenticator.check(head, now, is_revoked);
        self.guard
            .caller(route, who, permissions)
            .with_entry_region(self.entry_region(head))
    }

    /// Returns the region of the node that has forwarded a request. The header is signed, so a client cannot forge it.
    pub fn entry_region(&self, head: &Parts) -> Option<Region> {
        let given = header::text(&head.headers, header::ENTRY_REGION)?;
        self.directory.secret().verify(given)?.parse().ok()
    }

    /// Refuses to take one of this node's tokens or secrets for the identifier of a signed token. Revoking it would leave it valid,
    /// and publish it in the log, the audit trail and the list of revoked tokens.
    pub fn check_identifier(&self, id: &str) -> Result<(), Failure> {
        let keyring = &self.authenticator.keyring;
        // A secret may come in quotes, after `Bearer` or `NAME=`, or with the other lines of its file.
        let words = id.split(|it: char| it.is_whitespace() || "\"'\u{feff}".contains(it));
        let values = words.clone().filter_map(|it| Some(it.split_once('=')?.1));
        for word in words.chain(values).chain([id]) {
            let text = if keyring.file_token(word.as_bytes()).is_some() {
                "This is a token from --token-file or --token, which cannot be revoked and is still valid: remove it from the token \
                 file of every node, or restart them with another --token"
            } else if self.directory.secret().contains(word) {
                "This is a cluster secret or a replica secret, which cannot be revoked and is still valid: replace it on every node"
            } else {
                continue;
            };
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        Ok(())
    }

    /// Refuses to revoke a whole token that none of this node's keys has signed, such as that of
    /// an app's user. It would stay valid.
    pub fn check_revocable(&self, token: &str) -> Result<(), Failure> {
        if self.authenticator.keyring.has_signed(token) {
            return Ok(());
        }
        Err(Failure::bad_request(
            "Nothing is revoked, because no key in this node's --token-key-file has signed the \
             token. The token of an app's user cannot be revoked, and ends when it expires",
        ))
    }

    /// Refuses a suspension or a rotation that could stop no client. Neither holds for a client
    /// that may administer the database, as all do that have a plain token or need none.
    pub fn check_restriction(&self, edit: &EditDatabase) -> Result<(), Failure> {
        let suspends = edit.access.is_some_and(|it| it != DatabaseAccess::Full)
            && edit.unless_access != Some(DatabaseAccess::Full);
        let stops_nobody = edit.rotates_tokens || (suspends && !self.has_apps);
        if stops_nobody && !self.authenticator.keyring.has_keys() {
            return Err(Failure::bad_request(
                "This would stop no client: this node accepts no signed tokens, so each of its clients is an administrator. \
                 Give the nodes --token-key-file, and the clients signed tokens",
            ));
        }
        Ok(())
    }

    /// Returns the caller of a request that carries an upload or download link instead of a token.
    pub fn link_caller(&self, route: Route) -> Caller<'_> {
        self.guard
            .caller(route, Principal::Link, Ok(Permissions::All))
    }

    /// Runs the handler `work`, after checking the token and taking a request permit. A failure becomes D1's JSON error response.
    ///
    /// This is not an `async fn`, which would store the large future `work` twice. Instead, `work` is boxed at once.
    pub fn answer(
        &self,
        caller: &Caller<'_>,
        head: &Parts,
        work: impl Future<Output = Result<Response, Failure>>,
    ) -> impl Future<Output = Response> {
        self.answer_as(envelope::failure, caller, head, work)
    }

    /// Like [`Self::answer`], but `refuse` turns a failure into the answer.
    pub fn answer_as<A: Answer>(
        &self,
        refuse: fn(&Failure) -> A,
        caller: &Caller<'_>,
        head: &Parts,
        work: impl Future<Output = Result<A, Failure>>,
    ) -> impl Future<Output = A> {
        self.admit_and_run(refuse, caller, head, Box::pin(work))
    }

    async fn admit_and_run<A: Answer>(
        &self,
        refuse: fn(&Failure) -> A,
        caller: &Caller<'_>,
        head: &Parts,
        // The box also keeps the nested futures within the compiler's recursion limit.
        work: Pin<Box<impl Future<Output = Result<A, Failure>>>>,
    ) -> A {
        let route = caller.route;
        let counted = self.metrics.begin(route);
        let span = trace::request(route.name(), head, caller.is_admitted());
        let admitted = async {
            let has_own_headers = has_own_headers(&head.headers);
            if has_own_headers {
                check_cluster(&*self.health, &self.directory, &head.headers)?;
            }
            caller.check_token()?;
            if has_own_headers {
                caller.note_read_only(&head.headers)?;
                // A malformed header is refused where the request's options are read.
                if let Some(retry) = header::parsed::<Retry>(&head.headers, header::RETRY) {
                    retry.check(self.environment.clock.unix_ms(), Retry::ADMITTED_AGE_MAX)?;
                }
            }
            let _token_permit =
                TokenPermit::take(&caller.who, self.admission.limits().token_requests_max)?;
            let _permit = self.admission.enter(head)?;
            if caller.has_signed_token() && !self.health.has_caught_up() {
                Box::pin(self.wait_for_catalogue(head)).await?;
                caller.clear_cached_rights();
                caller.check_not_revoked()?;
            }
            if caller.template().is_some() {
                on_first_use(self, caller, head).await?;
            }
            let outcome = work.await;
            caller.check_not_refused()?;
            outcome
        };
        // The shared state is atomics and semaphores, so a panic leaves none of it half changed.
        let outcome = AssertUnwindSafe(admitted).catch_unwind();
        let outcome = match outcome.instrument(span.clone()).await {
            Ok(outcome) => outcome,
            Err(panic) => {
                error!(?route, panic = panic_text(&*panic), "handler panicked");
                Err(Failure::internal("internal error"))
            }
        };
        let mut response = outcome.unwrap_or_else(|failure| {
            trace::failed(&span, &failure);
            log_failure(route, &head.headers, &failure);
            refuse(&failure)
        });
        let status = response.finish(&self.served_by).as_u16();
        trace::answered(&span, status);
        if self.request_load.is_on() && caller.is_admitted() {
            self.count_load(head, status, response.bytes(), counted.elapsed());
        }
        counted.answered(status);
        response
    }

    /// Waits until a voter that has just started has applied its log. Call this before a signed token is judged.
    ///
    /// The request would otherwise wait for the election, and then run with permissions from before a revocation or a suspension.
    pub async fn wait_for_catalogue(&self, head: &Parts) -> Result<(), Failure> {
        if self.health.has_caught_up() {
            return Ok(());
        }
        // A malformed header is refused where the request's options are read.
        let options = RequestOptions::read_open_ended(&head.headers);
        let limit = options.map_or(Duration::ZERO, |it| it.deadline.remaining() / 4 * 3);
        self.health.wait_for_leader(limit).await
    }

    /// Adds a response to the load of the request's database, if this node can resolve that database.
    #[cold]
    fn count_load(&self, head: &Parts, status: u16, bytes: u64, time: Duration) {
        if let Some(database) = paths::database_of(head).and_then(|it| self.names.resolve(&it)) {
            self.request_load.count(database, |load| {
                load.requests += 1;
                load.refusals += u64::from(status == StatusCode::TOO_MANY_REQUESTS);
                load.wait_us += u64::try_from(time.as_micros()).unwrap_or(0);
                load.bytes_sent += bytes;
            });
        }
    }

    /// Adds the name of this node to a response, unless another node made it.
    pub fn with_served_by(&self, mut response: Response) -> Response {
        response.finish(&self.served_by);
        response
    }
}

/// Logs a failure, unless the client caused it or it is a transient overload.
fn log_failure(route: Route, head: &HeaderMap, failure: &Failure) {
    if FAULTS.contains(&failure.kind) {
        let request = header::text(head, headers::REQUEST_ID);
        warn!(?route, request, kind = failure.kind.name(), %failure, "request failed");
    }
}
