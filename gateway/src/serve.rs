//! Accepting connections, and ending them in order.
//!
//! To stop: for [`ServeConfig::farewell`] requests are served as before, but each answer is the last on its
//! connection, and `/ready` says no: clients and balancers turn elsewhere by themselves. Then no new connection
//! is taken, and those that there are have [`LAST_WAIT`] for one more request: some were made a moment ago. Idle ones
//! are closed; busy ones finish the request in hand; after [`ServeConfig::drain`] whatever is left is cut.
//!
//! Trap: HTTP/1.1 cannot close an idle connection without the chance that a request is just on its way to it,
//! which then meets a reset. The farewell makes that rare: who sends often has been told to go.

mod clock;
mod patient;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tidemark_net::eager::eager;
use tidemark_net::{Io, Listen, Transport, Way};
use tidemark_protocol::{Failure, FailureKind};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::dispatch::Dispatch;
use crate::envelope;
use crate::forwarded::FORWARDED_PROTO;
use crate::guard::{self, Came};
use crate::names::{OWN, READY};
use crate::serve::clock::Clock;
use crate::serve::patient::Patient;

/// How long to wait after a failed accept: out of file descriptors, most likely.
const ACCEPT_RETRY_WAIT: Duration = Duration::from_millis(100);

/// How long connections are still served once no new ones are taken: time for the first request of those that had
/// just been made.
const LAST_WAIT: Duration = Duration::from_millis(100);

/// Bounds on connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServeConfig {
    /// Open connections. At the bound new ones wait in the kernel's queue. 10,000.
    pub connections_max: usize,
    /// Longest wait for the head of the next request, idle time included. 75 s.
    pub head_wait: Duration,
    /// Longest wait for a client to take some of its answer. 30 s.
    pub write_wait: Duration,
    /// How long to go on once the server is to stop, telling everybody to go elsewhere. 200 ms.
    pub farewell: Duration,
    /// How long requests may take to finish after that. 10 s.
    pub drain: Duration,
}

impl Default for ServeConfig {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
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
    let places = Arc::new(Semaphore::new(
        config.connections_max.min(Semaphore::MAX_PERMITS),
    ));
    let connections = TaskTracker::new();
    let cut = CancellationToken::new();
    let closing = CancellationToken::new();
    let service = Service {
        dispatch,
        way: None,
        leaving: Arc::default(),
    };
    let leaving = Arc::clone(&service.leaving);
    let farewell = async {
        stop.cancelled().await;
        leaving.store(true, Ordering::Release);
        sleep(config.farewell).await;
    };
    tokio::pin!(farewell);
    let mut last = false;
    loop {
        let accepted = if last {
            // What waits in the kernel's queue would be reset.
            let waiting = accept(&listener, &places).now_or_never();
            let Some(Ok(accepted)) = waiting else { break };
            Ok(accepted)
        } else {
            tokio::select! {
                () = &mut farewell => {
                    last = true;
                    continue;
                }
                accepted = accept(&listener, &places) => accepted,
            }
        };
        let (stream, place) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_RETRY_WAIT).await;
                continue;
            }
        };
        let service = Service {
            way: L::way(&stream),
            ..service.clone()
        };
        let ends = Ends {
            // Of its own: whoever looks at a token takes its lock.
            closing: closing.child_token(),
            cut: cut.clone(),
        };
        connections.spawn(async move {
            connection(Box::new(stream), service, ends, config).await;
            drop(place);
        });
    }
    drop(listener);
    sleep(LAST_WAIT).await;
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
}

type Seat = tokio::sync::OwnedSemaphorePermit;

async fn accept<L: Listen>(listener: &L, places: &Arc<Semaphore>) -> io::Result<(L::Io, Seat)> {
    let place = Arc::clone(places)
        .acquire_owned()
        .await
        .map_err(io::Error::other)?;
    Ok((listener.accept().await?, place))
}

/// What each request meets.
#[derive(Clone)]
struct Service {
    dispatch: Dispatch,
    /// How what is said on the connection travels. `None`: as it is.
    way: Option<Way>,
    /// The server is to stop. No token: to look at one takes a lock that all connections share.
    leaving: Arc<AtomicBool>,
}

impl Service {
    async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> Result<Response, Infallible> {
        let asks_for_readiness = request.uri().path() == READY;
        let transport = self.way.as_ref().map(Way::transport);
        if transport == Some(Transport::Unwanted) {
            return Ok(plain_is_refused());
        }
        // For the ways of nodes, which may depend on a certificate. Queries need not carry it.
        if let Some(way) = &self.way
            && request.uri().path().starts_with(OWN)
        {
            request.extensions_mut().insert(way.clone());
        }
        let mut response = match guard::admit(request) {
            Came::Client(mut request) => {
                if transport == Some(Transport::Encrypted) {
                    say_https(request.headers_mut());
                }
                self.dispatch.answer(request).await?
            }
            Came::Node(request) => guard::guard_answer(self.dispatch.answer(request).await?).await,
            Came::Damaged(refusal) => guard::guard_answer(refusal).await,
        };
        if self.leaving.load(Ordering::Acquire) {
            if asks_for_readiness {
                response = (StatusCode::SERVICE_UNAVAILABLE, "stopping").into_response();
            }
            // Not of an upgrade, which is a connection of another kind from here on.
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
        }
        Ok(response)
    }
}

/// The answer to plain HTTP from whoever was to encrypt. What it showed was seen by all on the way: nothing is done with
/// it, and the connection ends.
fn plain_is_refused() -> Response {
    let text =
        "This node takes plain HTTP from nobody, or from its own machine alone: ask https://";
    let mut response = envelope::failure(&Failure::new(FailureKind::Forbidden, text));
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    response
}

/// Links of answers lead back by TLS as well. A proxy in front knows better what the client used.
fn say_https(headers: &mut HeaderMap) {
    let https = HeaderValue::from_static("https");
    headers.entry(FORWARDED_PROTO).or_insert(https);
}

/// What ends a connection that would go on.
struct Ends {
    /// No further request is taken.
    closing: CancellationToken,
    /// After that: not even the one in hand is finished.
    cut: CancellationToken,
}

/// Serves one connection. Boxed, so that HTTP is compiled here and once, not for each kind of listener in its user's crate.
#[inline(never)]
fn connection(
    stream: Box<dyn Io>,
    service: Service,
    ends: Ends,
    config: ServeConfig,
) -> BoxFuture<'static, ()> {
    Box::pin(eager(serve_http(stream, service, ends, config)))
}

async fn serve_http(stream: Box<dyn Io>, service: Service, ends: Ends, config: ServeConfig) {
    // Its requests count on this, and not on the parts, which all threads share.
    let service = Arc::new(service);
    let service = service_fn(move |request| Arc::clone(&service).answer(request));
    let connection = http1::Builder::new()
        .timer(Clock::default())
        .header_read_timeout(config.head_wait)
        .serve_connection(
            TokioIo::new(Patient::new(stream, config.write_wait)),
            service,
        )
        .with_upgrades();
    tokio::pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = ends.closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                ended = connection => ended,
                () = ends.cut.cancelled() => return,
            }
        }
    };
    if let Err(error) = ended {
        debug!(%error, "connection ended");
    }
}
