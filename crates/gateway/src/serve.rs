//! Accepts HTTP connections, and shuts them down gracefully. HTTP/2 is served by [`http2`], with the same limits.
//!
//! Closing an idle HTTP/1.1 connection can reset a request that is just being sent. To make that rare, shutdown has three phases:
//!
//! 1. For [`ServeConfig::farewell`], the server keeps serving, but responds with `Connection: close` and fails `/ready`. Clients and
//!    load balancers switch to other nodes.
//! 2. It stops accepting. Open connections get [`LAST_REQUEST_TIMEOUT`] to send one more request.
//! 3. It closes idle connections and lets requests in flight finish. After [`ServeConfig::drain`], it aborts the rest.
//!
//! Shutdown does not wait for WebSockets and long-lived streams ([`crate::http::sockets`]): phase 3 ends them.

mod bounded_stream;
mod header_timer;
mod http2;
mod returning_stream;
mod unread_body;
mod voter_connection;
mod write_timeout;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONNECTION, EXPECT};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body::Body as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tidemark_host::Io;
use tidemark_host::budget::{Budget, Holder, Permit, WaitingPool};
use tidemark_host::eager::eager;
use tidemark_net::{ConnectionInfo, Listen, Transport};
use tidemark_protocol::{Failure, FailureKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::dispatch::Dispatch;
use crate::http::admission::SMALL_INPUT_BYTES_MAX;
use crate::http::compression;
use crate::http::crc::{self, Arrival};
use crate::http::envelope;
use crate::http::header::FORWARDED_PROTO;
use crate::http::header::{NODE_ACCEPT_ENCODING, ZSTD};
use crate::http::paths::{self, OWN, READY};
use crate::http::sockets::SocketPermit;
use crate::serve::bounded_stream::{BoundedStream, Protocol};
use crate::serve::header_timer::HeaderTimer;
use crate::serve::returning_stream::ReturningStream;
use crate::serve::unread_body::UnreadBody;
use crate::serve::voter_connection::VoterConnection;
use crate::start_queue::StartQueue;

/// How long to wait after a failed accept: out of file descriptors, most likely.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The pause before each new connection while memory is short. Accepting never stops, because the next one may be a voter's.
const LOW_MEMORY_DELAY: Duration = Duration::from_millis(10);

/// How long open connections are still served after accepting stops, so that new ones can send their first request.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);

/// How long the client of a stream has to receive its last message at shutdown.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the client of a closed WebSocket may be silent before the node stops reading from it.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that are discarded at a time.
const DISCARDED_BYTES: usize = 4 << 10;
const CLOSE: HeaderValue = HeaderValue::from_static("close");

/// The server's timeouts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServeConfig {
    /// The timeout for the headers of the next request, including idle time. The default is 75 s.
    pub head_wait: Duration,
    /// How long a write to a client may stall. The default is 30 s.
    pub write_wait: Duration,
    /// How long a stopping server keeps serving, with `Connection: close` and a failing `/ready`. The default is 200 ms.
    pub farewell: Duration,
    /// How long requests in flight may take to finish at shutdown. The default is 10 s.
    pub drain: Duration,
}

impl Default for ServeConfig {
    fn default() -> Self {
        Self {
            head_wait: Duration::from_secs(75),
            write_wait: Duration::from_secs(30),
            farewell: Duration::from_millis(200),
            drain: Duration::from_secs(10),
        }
    }
}

/// Serves `dispatch` on `listener` until `stop`, then drains.
pub async fn serve<L: Listen>(
    listener: L,
    dispatch: Dispatch,
    stop: CancellationToken,
    config: ServeConfig,
) {
    let budget = Arc::clone(dispatch.budget());
    let connections = TaskTracker::new();
    let cut = CancellationToken::new();
    let closing = dispatch.sockets().closing.clone();
    // Sockets have tasks of their own, which must also end if this future is dropped.
    let _closes = closing.clone().drop_guard();
    let usage = dispatch.usage();
    if let Some(usage) = usage.clone() {
        tokio::spawn(
            closing
                .clone()
                .run_until_cancelled_owned(usage.save_each_minute()),
        );
    }
    let service = Service {
        dispatch,
        tls_info: None,
        stopping: Arc::default(),
        streams: budget.http2_streams.clone(),
        slot: Arc::default(),
        voter: VoterConnection::default(),
    };
    // Handshakes have a queue of their own, so that a voter's new connection does not wait behind the requests of a crowd.
    let handshakes = StartQueue::new(budget.cores());
    let stopping = Arc::clone(&service.stopping);
    let farewell = async {
        stop.cancelled().await;
        stopping.store(true, Ordering::Release);
        sleep(config.farewell).await;
    };
    tokio::pin!(farewell);
    let mut last = false;
    loop {
        let accepted = if last {
            // Accept the connections in the kernel's backlog, which would otherwise be reset.
            let waiting = accept(&listener, &budget).now_or_never();
            let Some(Ok(accepted)) = waiting else { break };
            Ok(accepted)
        } else {
            tokio::select! {
                () = &mut farewell => {
                    last = true;
                    continue;
                }
                accepted = accept(&listener, &budget) => accepted,
            }
        };
        let (mut stream, permit) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let slot = Arc::new(Mutex::new(ConnectionState {
            connection: Some(permit),
            ..ConnectionState::default()
        }));
        let service = Service {
            tls_info: L::connection_info(&stream),
            slot: Arc::clone(&slot),
            voter: VoterConnection::default(),
            ..service.clone()
        };
        let signals = StopSignals {
            // Each connection gets a child token, because polling a token takes its lock.
            closing: closing.child_token(),
            cut: cut.clone(),
        };
        let handle = budget
            .file_handles
            .connections
            .reserve_anyway(Holder::NODE, 1);
        handshakes.wait().await;
        connections.spawn(async move {
            let handshake = L::handshake(&mut stream);
            if let Some(Ok(())) = signals.closing.run_until_cancelled(handshake).await {
                connection(Box::new(stream), service, signals, config).await;
            }
            drop((slot, handle));
        });
    }
    drop(listener);
    sleep(LAST_REQUEST_TIMEOUT).await;
    closing.cancel();
    connections.close();
    if timeout(config.drain, connections.wait()).await.is_err() {
        warn!(
            connections = connections.len(),
            "cutting connections that did not finish"
        );
        cut.cancel();
        connections.wait().await;
    }
    if let Some(usage) = usage {
        // A disk that hangs must not keep the node from stopping.
        let _ = timeout(config.drain, usage.save_or_warn()).await;
    }
}

async fn accept<L: Listen>(listener: &L, budget: &Budget) -> io::Result<(L::Io, Permit)> {
    let permit = budget.connections.reserve(1).await;
    budget.file_handles.wait_to_accept().await;
    if !budget.admits_connection() {
        sleep(LOW_MEMORY_DELAY).await;
    }
    Ok((listener.accept().await?, permit))
}

/// Handles the requests of one connection.
#[derive(Clone)]
struct Service {
    dispatch: Dispatch,
    /// Tells whether the connection is encrypted. It is `None` on a listener without TLS.
    tls_info: Option<ConnectionInfo>,
    /// Set at shutdown. It is an atomic, because checking a cancellation token takes a lock that all connections share.
    stopping: Arc<AtomicBool>,
    /// An HTTP/2 stream takes one of these permits, unless it is the only one of its connection.
    streams: WaitingPool,
    slot: Arc<Mutex<ConnectionState>>,
    voter: VoterConnection,
}

/// A connection's protocol and permit. It holds either a connection permit or a socket permit.
#[derive(Default)]
struct ConnectionState {
    connection: Option<Permit>,
    /// The permit of the last WebSocket or stream on this connection.
    socket: Option<SocketPermit>,
    protocol: Protocol,
    has_served_node: bool,
}

impl Service {
    fn bounded<S>(&self, stream: S, write_wait: Duration) -> BoundedStream<S> {
        let budget = Arc::clone(self.dispatch.budget());
        BoundedStream::new(stream, budget, Arc::clone(&self.slot), write_wait)
    }

    async fn answer<B>(self: Arc<Self>, mut request: Request<B>) -> Result<Response, !>
    where
        B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Send + Unpin + 'static,
    {
        let is_for_consensus = paths::is_for_consensus(request.uri().path());
        if !is_for_consensus {
            self.voter.move_to_clients().await;
        }
        let asks_for_readiness = matches!(request.uri().path().strip_prefix(READY), Some("" | "/"));
        let transport = self.tls_info.as_ref().map(ConnectionInfo::transport);
        if transport == Some(Transport::PlainForbidden) {
            return Ok(refuse_plain_http());
        }
        if let Some(refusal) = self.dispatch.refuse_proxied(&request) {
            return Ok(crc::add_to_response(refusal).await);
        }
        // Routes between nodes may check the client certificate, so attach the TLS details. Queries do not need them.
        let is_own = request.uri().path().starts_with(OWN);
        if let Some(tls_info) = &self.tls_info
            && is_own
        {
            request.extensions_mut().insert(tls_info.clone());
        }
        let is_long = request
            .body()
            .size_hint()
            .exact()
            .is_none_or(|bytes| bytes > SMALL_INPUT_BYTES_MAX as u64);
        let is_http1 = request.version() < Version::HTTP_2;
        let mut response = match crc::check_request(request) {
            Arrival::Client(mut request) => {
                if transport == Some(Transport::Encrypted) {
                    mark_https(request.headers_mut());
                }
                let accepted = request.headers().get(ACCEPT_ENCODING).cloned();
                let has_chunks = request.version() >= Version::HTTP_11;
                let _running = self.dispatch.running().track(request.headers());
                let mut response = self.dispatch.answer(request).await?;
                // A compressed stream has no length, so without chunked encoding the client could not detect truncation.
                if let Some(accepted) = &accepted
                    && may_compress(&response)
                    && (has_chunks || response.body().size_hint().exact().is_some())
                {
                    let compressor = self.dispatch.compressor();
                    Box::pin(compressor.for_client(&mut response, accepted)).await;
                }
                response
            }
            Arrival::Node(request) => {
                self.slot.lock().has_served_node = true;
                let accepts = request
                    .headers()
                    .get(NODE_ACCEPT_ENCODING)
                    .is_some_and(|coding| coding == ZSTD);
                let mut response = crc::add_to_response(self.dispatch.answer(request).await?).await;
                if accepts && may_compress(&response) {
                    Box::pin(self.dispatch.compressor().for_node(&mut response)).await;
                }
                response
            }
            Arrival::Damaged(refusal) => crc::add_to_response(refusal).await,
        };
        if is_for_consensus && response.status() == StatusCode::OK {
            self.voter.move_to_consensus();
        }
        if let Some(permit) = response.extensions().get::<SocketPermit>() {
            let mut slot = self.slot.lock();
            (slot.connection, slot.socket) = (None, Some(permit.clone()));
        }
        // Closing makes room for the connections that wait. It is also the only way to free a read buffer that has grown.
        let budget = self.dispatch.budget();
        if is_http1
            && (budget.has_too_many_connections() || (is_long && budget.should_shrink_buffers()))
            && !is_for_consensus
            && !self.slot.lock().has_served_node
        {
            response.headers_mut().entry(CONNECTION).or_insert(CLOSE);
        }
        if self.stopping.load(Ordering::Acquire) {
            if asks_for_readiness {
                response = (StatusCode::SERVICE_UNAVAILABLE, "stopping").into_response();
            }
            // An upgraded connection no longer speaks HTTP, so it gets no `Connection: close`.
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                response.headers_mut().insert(CONNECTION, CLOSE);
            }
        }
        Ok(response)
    }
}

/// A stream is not compressed, because it would keep one of the few encoders for as long as it is open.
fn may_compress(response: &Response) -> bool {
    !compression::is_short(response) && response.extensions().get::<SocketPermit>().is_none()
}

/// Refuses plain HTTP from a client that must use TLS, and ends the connection. Anybody on the path could read the
/// request, so the node does nothing with it.
fn refuse_plain_http() -> Response {
    let text =
        "This node takes plain HTTP from nobody, or from its own machine alone: ask https://";
    let mut response = envelope::failure(&Failure::new(FailureKind::Forbidden, text));
    response.headers_mut().insert(CONNECTION, CLOSE);
    response
}

/// Makes links in answers use TLS too, unless a proxy has reported the client's scheme.
fn mark_https(headers: &mut HeaderMap) {
    let https = HeaderValue::from_static("https");
    headers.entry(FORWARDED_PROTO).or_insert(https);
}

/// The signals that end a connection.
struct StopSignals {
    /// Graceful shutdown: the connection accepts no further request.
    closing: CancellationToken,
    /// Forced shutdown: the connection aborts its current request.
    cut: CancellationToken,
}

/// Serves one connection. The stream and future are boxed, so that hyper is compiled once and not for each listener type.
#[inline(never)]
fn connection(
    stream: Box<dyn Io>,
    service: Service,
    signals: StopSignals,
    config: ServeConfig,
) -> BoxFuture<'static, ()> {
    if service
        .tls_info
        .as_ref()
        .is_some_and(ConnectionInfo::is_http2)
    {
        service.slot.lock().protocol = Protocol::Http2;
        let stream = Box::new(service.bounded(stream, config.write_wait));
        return Box::pin(eager(http2::serve(stream, service, signals, config)));
    }
    Box::pin(async move {
        let (stream, returned) = ReturningStream::new(stream);
        let (slot, closing) = (Arc::clone(&service.slot), signals.closing.clone());
        let (voter, consensus) = (service.voter.clone(), service.dispatch.consensus_runtime());
        let served = Box::pin(serve_http(stream, service, signals, config));
        voter.drive(served, consensus).await;
        slot.lock().protocol = Protocol::WebSocket;
        // hyper has already released the stream, unless the connection was upgraded to a WebSocket.
        let upgraded = async {
            let is_socket = slot.lock().socket.is_some();
            if let (Ok(stream), true) = (returned.await, is_socket) {
                // Ignore errors and the timeout: the connection closes either way.
                let _ = timeout(config.write_wait, linger(stream)).await;
            }
        };
        closing.run_until_cancelled(upgraded).await;
    })
}

/// Discards what the client of a closed WebSocket still sends. Closing with unread bytes would reset the connection, and
/// the client would lose the frame that says why.
async fn linger(mut stream: Box<dyn Io>) -> io::Result<()> {
    stream.shutdown().await?;
    let mut discarded = vec![0; DISCARDED_BYTES];
    while timeout(LINGER_TIMEOUT, stream.read(&mut discarded)).await?? > 0 {}
    Ok(())
}

async fn serve_http(
    stream: ReturningStream,
    service: Service,
    signals: StopSignals,
    config: ServeConfig,
) {
    let slot = Arc::clone(&service.slot);
    let stream = service.bounded(stream, config.write_wait);
    // Use one `Arc` per connection, so that requests do not contend on the reference counts that all threads share.
    let service = Arc::new(service);
    let unread = UnreadBody::default();
    let service = service_fn(move |request: Request<_>| {
        // Such a client sends no body after a refusal.
        let awaits_consent = request.headers().contains_key(EXPECT);
        let (service, unread) = (Arc::clone(&service), unread.clone());
        async move {
            let request = request.map(|body| unread.track(body));
            let Ok(mut response) = service.answer(request).await;
            if let Some(body) = unread.take()
                && (awaits_consent || !Box::pin(unread_body::discard(body)).await)
            {
                response.headers_mut().entry(CONNECTION).or_insert(CLOSE);
            }
            Ok::<_, !>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(HeaderTimer::default())
        .header_read_timeout(config.head_wait)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    tokio::pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = signals.closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            let is_stream = slot.lock().socket.is_some();
            tokio::select! {
                ended = connection => ended,
                () = sleep(LAST_MESSAGE_TIMEOUT), if is_stream => return,
                () = signals.cut.cancelled() => return,
            }
        }
    };
    if let Err(error) = ended {
        debug!(%error, "connection ended");
    }
}
