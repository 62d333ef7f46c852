//! Sends a request to the leader, and returns its answer.
//!
//! 1. A request is forwarded only by the node that its client has asked, so it cannot loop between nodes that disagree about the leader.
//! 2. The request leaves unchanged, with a CRC, its id (`tidemark-request-id`), the ids of this node (`tidemark-forwarded-by`) and
//!    its cluster, and the time that is left. It is never sent to an upstream that this node refuses to replicate from. A node of
//!    another cluster rejects it.
//! 3. The answer is streamed back unchanged. Between the nodes it may be compressed.
//! 4. If no node was reached, or the node said that it does not lead, the request certainly did not run
//!    (`SendOutcome::NotRun`). The caller may look for the leader again.
//! 5. If the other node no longer leads, or no leader is expected, the wait ends when that node stops responding to health probes. A
//!    node that shuts down gracefully takes no new connections, but answers the requests that it has.
//! 6. The wait also ends a few seconds after another leader is known, because a link may pass the probes and not the answer.
//!
//! What a broken connection means depends on whether the request was already being sent (`withdrawable_body`).

mod streaming;
mod to_cell;
mod unreachable;
mod withdrawable_body;

use std::borrow::Cow;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{
    CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, EXPECT, HOST, ORIGIN, PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION, RETRY_AFTER, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use tidemark_directory::{Directory, PROBE_INTERVAL};
use tidemark_host::{Deadline, Environment};
use tidemark_net::{Answer, HttpClient, HttpError, HttpOptions, REGION_CONNECT_TIMEOUT};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::crc::CrcError;
use tidemark_protocol::env::Random;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    ClusterId, Failure, FailureKind, Health, Node, NodeId, Region, RequestId, headers,
};
use tokio::time::{Instant, sleep, timeout};
use tower_http::timeout::TimeoutBody;
use tracing::field::display;
use tracing::{Instrument, Span, warn};

use self::unreachable::UnreachableNodes;
use self::withdrawable_body::withdrawable;
use crate::http::envelope::FAULTS;
use crate::http::header::{
    CLUSTER, ENTRY_REGION, FORWARDED_BY, NODE_ACCEPT_ENCODING, SEC_FETCH_SITE, ZSTD, forwarded_host,
};
use crate::http::options::{RequestOptions, deadline_passed};
use crate::http::{HEALTH, crc, decompression, header};
use crate::outcome::unknown;
use crate::{DatabaseRoute, trace};

const REQUEST_ID: HeaderName = HeaderName::from_static(headers::REQUEST_ID);
const DEADLINE: HeaderName = HeaderName::from_static(headers::DEADLINE);
const CELL: HeaderName = HeaderName::from_static(headers::CELL);
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Connections kept for the next request.
const IDLE_CONNECTIONS_MAX: usize = 256;
/// Idle timeout of pooled connections. Shorter than any server's, so that none is reused just as the server closes it.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The other node answers by the deadline that it was given. Its answer may need this much longer to arrive.
const DEADLINE_GRACE: Duration = Duration::from_secs(2);
/// The longest wait for the next part of a response body.
const BODY_READ_TIMEOUT: Duration = DEADLINE_MAX.saturating_add(DEADLINE_GRACE);
/// How often to check whether the node that works on a request still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a former leader has to answer a health probe: a connection and a round trip around the world.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);
/// How long a former leader has to answer its requests once its successor is known.
const REPLACED_WAIT_MAX: Duration = Duration::from_secs(3);
/// The longest answer to a probe.
const PROBE_BYTES_MAX: usize = 64 << 10;
/// How long a client should wait when no node leads. An election takes about a second.
const UNAVAILABLE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a client should wait when no leader is expected. A wait this long marks an outage ([`is_outage`]).
const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Headers that concern one connection, not the request.
const HOP_BY_HOP: [HeaderName; 9] = [
    CONNECTION,
    KEEP_ALIVE,
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
    EXPECT,
];

/// What a request does at the leader, as far as this node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    Reads,
    Writes,
    /// The request has SQL that this node has not examined.
    MayWrite,
}

#[allow(missing_debug_implementations)] // The head may have a token.
pub struct Outgoing<'r> {
    pub head: Cow<'r, Parts>,
    pub body: Bytes,
    pub effect: Effect,
    /// The id that deduplicates retries: the client's, or one generated here. `None` for a request whose id would refer to an earlier
    /// request, because a generated id would mark it as new.
    pub id: Option<RequestId>,
}

impl<'r> Outgoing<'r> {
    /// Returns a request that has no body and only reads.
    pub fn read(head: Cow<'r, Parts>, id: Option<RequestId>) -> Self {
        Self {
            head,
            body: Bytes::new(),
            effect: Effect::Reads,
            id,
        }
    }
}

/// This extension of an outgoing head asks the other node for a WebSocket.
#[derive(Clone, Copy, Debug)]
pub struct Upgrades;

impl Upgrades {
    /// The WebSocket key can be constant, as it only guards against caches. The CRC shows that a node sent the response.
    const HEADERS: [(HeaderName, &str); 4] = [
        (CONNECTION, "upgrade"),
        (UPGRADE, "websocket"),
        (SEC_WEBSOCKET_VERSION, "13"),
        (SEC_WEBSOCKET_KEY, "AAAAAAAAAAAAAAAAAAAAAA=="),
    ];
}

/// The outcome of sending a request to a cell.
pub(crate) enum SendOutcome {
    Answered(Response),
    /// Nothing ran. Retry at once in the given cell. `None` means that the database is unknown to the cell that was tried.
    Redirect(Option<CellId>),
    /// Nothing ran. This is the answer if no leader is found.
    NotRun(Result<Response, Failure>),
    InDoubt(InDoubt),
}

/// A request that may have run, with the answer to give unless its retry succeeds.
pub(crate) struct InDoubt {
    /// The other node's "unknown outcome" response, or this node's failure to get a response.
    pub(crate) outcome: Result<Response, Failure>,
    /// The URL of the node that got the request, if it also fails health probes. The retry avoids it.
    pub(crate) silent: Option<String>,
}

impl SendOutcome {
    /// Returns the outcome of a request that may have run, and whose retry may go to the same node.
    fn in_doubt(outcome: Result<Response, Failure>) -> Self {
        let silent = None;
        Self::InDoubt(InDoubt { outcome, silent })
    }
}

/// If no leader is expected, makes the answer to a request that has not run ask the client to wait for longer than a search takes.
pub(crate) fn mark_outage(
    outcome: Result<Response, Failure>,
    route: DatabaseRoute<'_>,
) -> Result<Response, Failure> {
    match outcome {
        _ if !route.election_wait().is_zero() => outcome,
        Ok(mut response) => {
            let wait = HeaderValue::from(OUTAGE_RETRY_DELAY.as_secs());
            response.headers_mut().entry(RETRY_AFTER).or_insert(wait);
            Ok(response)
        }
        Err(failure) if is_outage(&failure) => Err(failure),
        Err(failure) => Err(failure.retry_after(OUTAGE_RETRY_DELAY)),
    }
}

/// The HTTP client that forwards requests.
#[allow(missing_debug_implementations)] // A node has no `Debug`.
pub struct Forwarder {
    client: HttpClient<Body>,
    /// Carries open-ended requests and uploads. It reuses no connection, because it would be slow to notice a dead one.
    patient_client: HttpClient<Body>,
    pub(crate) node: Arc<dyn Node>,
    id: NodeId,
    region: Region,
    pub(crate) directory: Arc<Directory>,
    random: Arc<dyn Random>,
    /// Counts the requests that were sent.
    forwarded: Counter,
    /// Counts the tries that were given up on a dead connection or at a former leader.
    abandoned: Counter,
    unreachable: UnreachableNodes,
}

impl Forwarder {
    pub fn new(
        node: Arc<dyn Node>,
        id: NodeId,
        region: &Region,
        directory: &Arc<Directory>,
        environment: &Environment,
        forwarded: Counter,
        abandoned: Counter,
    ) -> Self {
        let options = HttpOptions {
            connect_wait: REGION_CONNECT_TIMEOUT,
            idle_max: IDLE_MAX,
            idle_count_max: IDLE_CONNECTIONS_MAX,
        };
        let unpooled = HttpOptions {
            idle_count_max: 0,
            ..options
        };
        Self {
            client: HttpClient::new(Arc::clone(&environment.connector), options),
            patient_client: HttpClient::patient(Arc::clone(&environment.connector), unpooled),
            node,
            id,
            region: region.clone(),
            directory: Arc::clone(directory),
            random: Arc::clone(&environment.random),
            forwarded,
            abandoned,
            unreachable: UnreachableNodes::default(),
        }
    }

    /// Sends `outgoing` to `upstream`, once.
    async fn try_at(
        &self,
        upstream: &str,
        route: DatabaseRoute<'_>,
        outgoing: &Outgoing<'_>,
        options: &RequestOptions,
    ) -> Result<SendOutcome, Failure> {
        let remaining = options.work_deadline()?.limit;
        options.check_age()?;
        if let Err(refusal) = check_accepted(route.node(), upstream) {
            return Ok(SendOutcome::NotRun(Err(refusal)));
        }
        let (head, body) = (&outgoing.head, &outgoing.body);
        let (effect, id) = (outgoing.effect, outgoing.id);
        let span = trace::forward(upstream, id);
        let mut headers = self.outgoing_headers(route, &span, &head.headers, id, remaining);
        if options.is_open_ended {
            headers.remove(DEADLINE);
        }
        // A read's answer raises the minimum too, so that the next read at this node does not see an older state.
        let queried = route.database.filter(|_| effect != Effect::Writes);
        let ticket = queried.and_then(|database| self.node.ticket(database));
        if let Some(ticket) = ticket.as_ref().filter(|_| effect == Effect::MayWrite) {
            headers.insert(header::TICKET, ticket.number.into());
        }
        if head.extensions.get::<Upgrades>().is_some() {
            headers.extend(
                Upgrades::HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))),
            );
        }
        // This node has decoded the body.
        headers.remove(CONTENT_ENCODING);
        crc::add_to_request(head, &mut headers, Some(body));
        let (body, handle) = withdrawable(body.clone());
        let request = build_request(upstream, head, headers, Body::new(body))?;
        self.forwarded.inc();
        let client = match options.is_open_ended {
            true => &self.patient_client,
            false => &self.client,
        };
        let sent = timeout(
            remaining.saturating_add(DEADLINE_GRACE),
            client.send(request),
        );
        // The logs of both nodes have the id, whether the client or this node chose it.
        let request = id.map(display);
        let sent = tokio::select! {
            biased;
            // An answer that has arrived takes precedence.
            sent = sent.instrument(span.clone()) => sent,
            is_silent = self.wait_until_lost(route, upstream) => {
                self.abandoned.inc();
                return if handle.withdraw() || effect == Effect::Reads {
                    self.unreachable.note(upstream, &"it led and is not heard of any more");
                    let failure = unavailable(format!("{upstream} cannot be reached"));
                    Ok(SendOutcome::NotRun(Err(failure)))
                } else {
                    warn!(%upstream, request, "a node that led is not heard of any more");
                    let failure = unknown(format!("{upstream} no longer leads and did not answer"));
                    let (outcome, silent) = (Err(failure), is_silent.then(|| upstream.to_owned()));
                    Ok(SendOutcome::InDoubt(InDoubt { outcome, silent }))
                };
            }
        };
        if matches!(sent, Ok(Ok(_))) {
            self.unreachable.answered(upstream);
        }
        match sent {
            Ok(Ok(answer)) => match decode_answer(answer) {
                Ok(answer) if is_not_leader(&answer) => Ok(SendOutcome::NotRun(Ok(answer))),
                Ok(answer) => {
                    trace::answered(&span, answer.status().as_u16());
                    if let Some(ticket) = ticket
                        && let Some(bookmark) = header::parsed(answer.headers(), header::BOOKMARK)
                    {
                        (ticket.on_answer)(bookmark);
                    }
                    let fault = server_fault_kind(&answer);
                    if let Some(kind) = fault {
                        warn!(%upstream, request, kind, "a request that was passed on failed there");
                    }
                    if fault == Some(FailureKind::Unknown.name()) {
                        return Ok(SendOutcome::in_doubt(Ok(answer)));
                    }
                    Ok(SendOutcome::Answered(answer))
                }
                Err(damaged) => {
                    warn!(%upstream, %damaged, ?effect, "an answer is not what was sent");
                    if effect == Effect::Reads {
                        let failure = unavailable(format!("the answer of {upstream} was damaged"));
                        Ok(SendOutcome::NotRun(Err(failure)))
                    } else {
                        let text = format!("the answer of {upstream} was damaged: {damaged}");
                        Ok(SendOutcome::in_doubt(Err(unknown(text))))
                    }
                }
            },
            Ok(Err(error)) => {
                if error.is_dead_connection() {
                    self.abandoned.inc();
                }
                let unsent = error.is_connect() || handle.withdraw();
                if unsent || effect == Effect::Reads {
                    self.unreachable.note(upstream, &error);
                    let failure = unavailable(format!("{upstream} cannot be reached"));
                    Ok(SendOutcome::NotRun(Err(failure)))
                } else {
                    let cause = error.io_kind();
                    warn!(%upstream, request, %error, ?cause, "request was not passed on well");
                    let text = format!("the connection to {upstream} broke");
                    Ok(SendOutcome::in_doubt(Err(unknown(text))))
                }
            }
            Err(_) if handle.withdraw() || effect == Effect::Reads => Err(deadline_passed()),
            Err(_) => Err(unknown(format!(
                "{upstream} did not answer by the deadline"
            ))),
        }
    }

    /// Resolves once `upstream` is unresponsive, and either it no longer leads or no election is expected to succeed. Also
    /// resolves once it has had a successor for [`REPLACED_WAIT_MAX`], unless it is shutting down. Returns whether it is unresponsive.
    async fn wait_until_lost(&self, route: DatabaseRoute<'_>, upstream: &str) -> bool {
        let mut replaced_at: Option<Instant> = None;
        loop {
            if let Some(cell) = route.remote_cell() {
                sleep(PROBE_INTERVAL).await;
                Box::pin(self.directory.probe(cell, PROBE_INTERVAL)).await;
            } else {
                sleep(LEADER_CHECK_INTERVAL).await;
            }
            replaced_at = route
                .has_other_leader(upstream)
                .then(|| replaced_at.unwrap_or_else(Instant::now));
            let leads = route.upstream().as_deref() == Some(upstream);
            if leads && !route.election_wait().is_zero() {
                continue;
            }
            match self.probe(upstream, HEALTH).await {
                Some(Err(error)) if is_unresponsive(&error) => return true,
                Some(Ok(_)) if replaced_at.is_some_and(|at| at.elapsed() >= REPLACED_WAIT_MAX) => {
                    if route.is_replaced(upstream).await {
                        return false;
                    }
                    replaced_at = None;
                }
                // `upstream` is no URL, so nothing can answer there.
                None => return true,
                Some(_) => {}
            }
        }
    }

    /// Sends a request that only reads, and has no body, to the node at `url`, whatever its role. The caller must apply `deadline`.
    pub async fn ask_node(
        &self,
        route: DatabaseRoute<'_>,
        url: &str,
        head: &Parts,
        deadline: Deadline,
    ) -> Result<Response, Failure> {
        let span = trace::forward(url, None);
        let mut headers =
            self.outgoing_headers(route, &span, &head.headers, None, deadline.remaining());
        crc::add_to_request(head, &mut headers, Some(&Bytes::new()));
        let request = build_request(url, head, headers, Body::empty())?;
        let sent = self.client.send(request).instrument(span).await;
        let answer = sent.map_err(|error| {
            unavailable(format!(
                "{url} cannot be reached: {}",
                tidemark_protocol::with_causes(&error)
            ))
        })?;
        decode_answer(answer).map_err(|_| unavailable(format!("the answer of {url} was damaged")))
    }

    /// Requests a path that needs no token, and returns the status. Returns `None` if `upstream` is not a base URL.
    async fn probe(&self, upstream: &str, path: &str) -> Option<Result<StatusCode, HttpError>> {
        let url = format!("{}{path}", upstream.trim_end_matches('/'));
        let request = Request::builder().method(Method::GET).uri(&url);
        let request = request.body(Body::empty()).ok()?;
        let answer = self
            .client
            .exchange(request, PROBE_TIMEOUT, PROBE_BYTES_MAX);
        Some(answer.await.map(|answer| answer.status()))
    }

    fn outgoing_headers(
        &self,
        route: DatabaseRoute<'_>,
        span: &Span,
        incoming: &HeaderMap,
        request: Option<RequestId>,
        remaining: Duration,
    ) -> HeaderMap {
        let mut out = end_to_end(incoming);
        out.remove(HOST);
        out.remove(CONTENT_LENGTH);
        out.remove(header::TICKET);
        // This node has checked the browser's origin. The other node would reject the request as cross-site.
        out.remove(ORIGIN);
        out.remove(SEC_FETCH_SITE);
        let plain = |text: String| HeaderValue::try_from(text).expect("plain ASCII");
        if let Some(request) = request
            && out.insert(REQUEST_ID, plain(request.to_string())).is_none()
        {
            out.insert(headers::ASSIGNED_ID, HeaderValue::from_static("true"));
        }
        out.insert(FORWARDED_BY, plain(self.id.to_string()));
        let region = self.directory.secret().sign(self.region.as_str());
        out.insert(ENTRY_REGION, plain(region));
        out.insert(NODE_ACCEPT_ENCODING, ZSTD);
        out.remove(CLUSTER);
        if let Some(cluster) = route.node().cluster() {
            out.insert(CLUSTER, plain(cluster.to_string()));
        }
        out.remove(CELL);
        if let Some(cell) = route.cell.filter(|_| self.directory.has_cells()) {
            out.insert(CELL, cell.0.into());
        }
        // Round up, since zero would leave no time at all.
        let remaining_ms = remaining.as_micros().div_ceil(1000);
        out.insert(DEADLINE, plain(format!("{remaining_ms}ms")));
        // Links in the answer must lead to the host that the client used, not to the other node.
        out.extend(forwarded_host(incoming));
        trace::propagate(span, &mut out);
        out
    }

    pub fn new_request_id(&self) -> RequestId {
        let random = self.random.bytes16();
        RequestId::new(uuid::Builder::from_random_bytes(random).into_uuid())
    }
}

/// Fails if `node` refuses to replicate from `upstream`, because a write sent there would go to unrelated data.
fn check_accepted(node: &dyn Health, upstream: &str) -> Result<(), Failure> {
    match node.refused().iter().find(|source| source.url == upstream) {
        Some(source) => Err(unavailable(format!(
            "this replica refuses {upstream}: {}",
            source.reason
        ))),
        None => Ok(()),
    }
}

/// Fails if a node of another cluster forwarded this request, or meant it for another cell. That node then
/// looks for its leader again.
pub fn check_cluster(
    node: &dyn Health,
    directory: &Directory,
    head: &HeaderMap,
) -> Result<(), Failure> {
    if !head.contains_key(FORWARDED_BY) {
        return Ok(());
    }
    if let Some(cell) = header::parsed::<CellId>(head, CELL).filter(|it| *it != directory.own()) {
        return Err(unavailable(format!("this node does not serve cell {cell}")));
    }
    let theirs = header::parsed::<ClusterId>(head, CLUSTER);
    match theirs.zip(node.cluster()) {
        Some((theirs, ours)) if theirs != ours => Err(unavailable(format!(
            "a node of cluster {theirs} forwarded this request to a node of cluster {ours}: the address is wrong, or the cell \
             started on an empty disk. `tidemark recover` makes a cell of what is left (docs/run/recovery.md)"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Whether the error means that the peer is unresponsive. A refused connection does not count: the peer may be shutting down
/// gracefully, and still answer the request in flight.
fn is_unresponsive(error: &HttpError) -> bool {
    if error.is_connect() {
        let refused = [ErrorKind::ConnectionRefused, ErrorKind::ConnectionReset];
        !error.io_kind().is_some_and(|kind| refused.contains(&kind))
    } else {
        // With any other error something came back, or the connection was closed.
        matches!(error, HttpError::Timeout { .. })
    }
}

/// Whether a node answered that it did nothing because it does not lead, or not yet. An answer with `Retry-After`
/// reports an outage instead.
fn is_not_leader(answer: &Response) -> bool {
    let kind = answer.headers().get(headers::FAILURE);
    answer.status() == StatusCode::SERVICE_UNAVAILABLE
        && kind.is_some_and(|kind| kind == FailureKind::Unavailable.name())
        && !answer.headers().contains_key(RETRY_AFTER)
}

/// Returns the kind of another node's failure, unless the client caused it or it is transient.
fn server_fault_kind(answer: &Response) -> Option<&str> {
    let kind = header::text(answer.headers(), headers::FAILURE)?;
    let faults = FAULTS.map(FailureKind::name);
    faults.contains(&kind).then_some(kind)
}

/// Whether a failure asks the client to wait for longer than an election takes.
pub fn is_outage(failure: &Failure) -> bool {
    failure
        .retry_after
        .is_some_and(|wait| wait >= OUTAGE_RETRY_DELAY)
}

fn build_request(
    upstream: &str,
    head: &Parts,
    headers: HeaderMap,
    body: Body,
) -> Result<Request<Body>, Failure> {
    let path = crc::target(&head.uri);
    let url = format!("{}{path}", upstream.trim_end_matches('/'));
    let request = Request::builder().method(head.method.clone()).uri(url);
    let mut request = request.body(body).map_err(|error| {
        let reason = format!("cannot ask {upstream}: {error}");
        unavailable(reason)
    })?;
    *request.headers_mut() = headers;
    Ok(request)
}

fn decode_answer(answer: Answer) -> Result<Response, CrcError> {
    let (mut head, body) = answer.into_parts();
    let body = Body::new(TimeoutBody::new(BODY_READ_TIMEOUT, body));
    let body = decompression::from_node(&mut head.headers, body);
    let body = crc::check_response(head.status, &mut head.headers, body)?;
    head.headers = end_to_end(&head.headers);
    // An upgrade response keeps its extensions, which hold the connection.
    if head.status != StatusCode::SWITCHING_PROTOCOLS {
        head.extensions.clear();
    }
    Ok(Response::from_parts(head, body))
}

/// Returns the headers without those that concern only one connection.
fn end_to_end(headers: &HeaderMap) -> HeaderMap {
    let mut kept = headers.clone();
    for name in header::list(headers, CONNECTION) {
        kept.remove(name);
    }
    for name in HOP_BY_HOP {
        kept.remove(name);
    }
    kept
}

pub(crate) fn unavailable(reason: impl Into<String>) -> Failure {
    Failure::unavailable(reason).retry_after(UNAVAILABLE_RETRY_DELAY)
}
