//! An HTTP/1.1 client with a connection pool, which connects through a [`Connector`].
//!
//! Connections to one server tend to die together, as when a NAT restarts. So when a request finds its connection dead, the client
//! drops its idle connections to that server, and a retry gets a new one.
//!
//! The client opens only [`CONNECTING_MAX`] connections to a server at a time. Thousands of TLS handshakes at once would all miss their
//! timeout. Further requests wait for their turn, or for a connection that becomes idle.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::Body;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::http::uri::Authority;
use hyper::{Request, Response, Uri};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Client, Error as ClientError, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tidemark_host::budget::Reservation;
use tidemark_host::{Address, Connector, Io};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tower::Service;
use tracing::warn;

const CONNECTING_MAX: usize = 128;

tokio::task_local! {
    /// Set while a request is polled. If the request gets an idle connection, hyper goes on connecting in a task that lacks this.
    static IN_REQUEST: ();
}

/// An HTTP response with a streaming body.
pub type Answer = Response<Incoming>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpOptions {
    /// The connect timeout.
    pub connect_wait: Duration,
    /// The idle timeout of pooled connections. Keep it below the server's, so that none is reused just as it closes.
    pub idle_max: Duration,
    /// The most idle connections per server.
    pub idle_count_max: usize,
}

/// Sends requests with bodies of type `B`. Clones share the connection pool.
#[derive(derive_more::Debug)]
#[debug("HttpClient")]
pub struct HttpClient<B> {
    /// The trait hides hyper's client, which each crate that awaits a response would otherwise compile again.
    pools: Arc<dyn Pools<B>>,
}

impl<B> Clone for HttpClient<B> {
    fn clone(&self) -> Self {
        Self {
            pools: Arc::clone(&self.pools),
        }
    }
}

/// The reason why a request got no complete response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HttpError {
    /// Connecting failed, so nothing was sent.
    #[error("no connection")]
    Connect(#[source] ClientError),
    /// The connection closed before the response, or the response was invalid.
    #[error("the connection broke")]
    Broken(#[source] ClientError),
    /// The connection failed within the body of the answer.
    #[error("the answer broke off")]
    Body(#[source] hyper::Error),
    #[error("no answer within {within:?}")]
    Timeout { within: Duration },
    /// The body of the answer is longer than expected.
    #[error("its answer is longer than {max} bytes")]
    TooLong { max: usize },
}

impl HttpError {
    /// Whether connecting failed, so that no server can have received any of the request.
    pub fn is_connect(&self) -> bool {
        matches!(self, Self::Connect(_))
    }

    /// Whether the kernel gave up the request's connection, because its packets no longer arrived.
    pub fn is_dead_connection(&self) -> bool {
        !self.is_connect() && self.io_kind() == Some(io::ErrorKind::TimedOut)
    }

    /// Returns the kind of the underlying I/O error, if there is one.
    pub fn io_kind(&self) -> Option<io::ErrorKind> {
        std::iter::successors(self.source(), |&cause| cause.source())
            .find_map(|cause| cause.downcast_ref().map(io::Error::kind))
    }
}

impl<B> HttpClient<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    pub fn new(connector: Arc<dyn Connector>, options: HttpOptions) -> Self {
        Self::build(connector, options, false)
    }

    /// Like [`Self::new`], but its connections survive two minutes without packets. It suits work that takes long to repeat.
    pub fn patient(connector: Arc<dyn Connector>, options: HttpOptions) -> Self {
        Self::build(connector, options, true)
    }

    fn build(connector: Arc<dyn Connector>, options: HttpOptions, is_patient: bool) -> Self {
        let pools = Arc::new(HyperPools::<B> {
            connector,
            is_patient,
            options,
            clients: Mutex::default(),
        });
        Self { pools }
    }

    /// Sends a request, and returns once the response headers arrive. The caller must apply a timeout.
    pub async fn send(&self, request: Request<B>) -> Result<Answer, HttpError> {
        let authority = request.uri().authority().cloned();
        let server = authority.as_ref().map_or("", Authority::as_str);
        let response = self.pools.request(server, request);
        let error = match IN_REQUEST.scope((), response).await {
            Ok(answer) => return Ok(answer),
            Err(error) if error.is_connect() => HttpError::Connect(error),
            Err(error) => HttpError::Broken(error),
        };
        if error.is_dead_connection() && self.pools.discard(server) {
            warn!(
                server,
                "a connection is dead: its packets are not acknowledged"
            );
        }
        Err(error)
    }

    /// Sends a request and reads the whole response. Fails after `within`, or if the body exceeds `bytes_max`.
    pub async fn exchange(
        &self,
        request: Request<B>,
        within: Duration,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let exchange = async {
            let (head, body) = self.send(request).await?.into_parts();
            let body = read_whole(body, bytes_max).await?;
            Ok(Response::from_parts(head, body))
        };
        let exchanged = timeout(within, exchange).await;
        exchanged.unwrap_or(Err(HttpError::Timeout { within }))
    }
}

/// Reads a whole body of at most `max` bytes. The caller must apply a timeout.
pub async fn read_whole(mut body: Incoming, max: usize) -> Result<Bytes, HttpError> {
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(HttpError::Body)?;
        // Ignore trailers.
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if whole.len() + data.len() > max {
            return Err(HttpError::TooLong { max });
        }
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

/// A pool of connections for each server, by its host and port.
trait Pools<B>: Send + Sync {
    fn request(&self, server: &str, request: Request<B>) -> ResponseFuture;

    /// Stops reusing the present connections to `server`. Returns whether it had a pool.
    fn discard(&self, server: &str) -> bool;
}

struct HyperPools<B> {
    connector: Arc<dyn Connector>,
    is_patient: bool,
    options: HttpOptions,
    clients: Mutex<BTreeMap<String, Pool<B>>>,
}

struct Pool<B> {
    client: Client<Dialer, B>,
    used_at: Instant,
}

impl<B> Pools<B> for HyperPools<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    fn request(&self, server: &str, request: Request<B>) -> ResponseFuture {
        let mut clients = self.clients.lock();
        let used_at = Instant::now();
        if let Some(pool) = clients.get_mut(server) {
            pool.used_at = used_at;
            return pool.client.request(request);
        }
        // Only a new server makes the map grow. A request in flight outlives its pool.
        clients.retain(|_, pool| pool.used_at.elapsed() <= self.options.idle_max);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(self.options.idle_max)
            .pool_max_idle_per_host(self.options.idle_count_max)
            .build(Dialer {
                connector: Arc::clone(&self.connector),
                is_patient: self.is_patient,
                connect_wait: self.options.connect_wait,
                turns: Arc::new(Semaphore::new(CONNECTING_MAX)),
            });
        clients
            .entry(server.to_owned())
            .or_insert(Pool { client, used_at })
            .client
            .request(request)
    }

    fn discard(&self, server: &str) -> bool {
        self.clients.lock().remove(server).is_some()
    }
}

/// Makes the client's connections to one server.
#[derive(Clone, Debug)]
struct Dialer {
    connector: Arc<dyn Connector>,
    is_patient: bool,
    connect_wait: Duration,
    turns: Arc<Semaphore>,
}

impl Service<Uri> for Dialer {
    type Response = HyperConnection;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<HyperConnection>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let (connector, connect_wait) = (Arc::clone(&self.connector), self.connect_wait);
        let (is_patient, turns) = (self.is_patient, Arc::clone(&self.turns));
        Box::pin(async move {
            let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
            let address = Address::of(&url).map_err(invalid)?;
            let _turn = turns.acquire().await;
            let unwanted = |_| io::Error::other("the request has found another connection");
            IN_REQUEST.try_get().map_err(unwanted)?;
            let _handle = connector.reserve_handle()?;
            let connecting = match is_patient {
                true => connector.connect_patient(&address),
                false => connector.connect(&address),
            };
            let io = timeout(connect_wait, connecting).await??;
            Ok(HyperConnection {
                io: TokioIo::new(io),
                _handle,
            })
        })
    }
}

/// Adapts a connection to hyper's I/O traits.
struct HyperConnection {
    io: TokioIo<Box<dyn Io>>,
    _handle: Option<Reservation>,
}

impl Connection for HyperConnection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for HyperConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl hyper::rt::Write for HyperConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }
}

#[cfg(test)]
mod tests;
