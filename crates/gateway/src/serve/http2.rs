//! Serves an HTTP/2 connection, with the bounds that HTTP/1.1 has.
//!
//! Each stream is a task that ends with its connection. A connection that is idle, or whose server stops, sends GOAWAY and
//! finishes the streams that it has. WebSockets are not offered here, so clients open an HTTP/1.1 connection for them.

mod stream;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::HOST;
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tidemark_host::Io;
use tidemark_host::eager::eager;
use tidemark_protocol::Failure;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use self::stream::{Stream, StreamBody};
use super::{ServeConfig, Service, StopSignals};
use crate::http::admission::discard;
use crate::http::{cors, envelope};

/// The maximum number of concurrent streams. Beyond it, a client queues requests or opens another connection.
const STREAMS_MAX: u32 = 256;
/// The flow-control window of a stream; the connection's is twice that. It allows 20 MB/s at a 200 ms round trip.
const WINDOW_BYTES: u32 = 4 << 20;
/// The size of each stream's send buffer.
const SEND_BUFFER_BYTES: usize = 128 << 10;
/// The header size limit. hyper's default would refuse a token that names many databases.
const HEAD_BYTES_MAX: u32 = 256 << 10;
/// After GOAWAY, an idle connection waits this long for requests in flight. An idle client may never acknowledge it.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);
/// An answer waits this long for the rest of a body that its handler did not read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn serve(
    io: Box<dyn Io>,
    service: Service,
    signals: StopSignals,
    config: ServeConfig,
) {
    let service = Arc::new(service);
    let (opener, mut opened) = mpsc::unbounded_channel();
    let connection = Builder::new(StreamExecutor(opener))
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX)
        .serve_connection(
            TokioIo::new(io),
            service_fn(|request| answer(Arc::clone(&service), request)),
        );
    let mut connection = pin!(connection);
    let mut idle = pin!(sleep(config.head_wait));
    let mut streams = JoinSet::new();
    let mut is_closing = false;
    loop {
        let closes = tokio::select! {
            biased;
            () = signals.cut.cancelled(), if is_closing => return,
            () = signals.closing.cancelled(), if !is_closing => true,
            Some(_) = streams.join_next() => service.stopping.load(Ordering::Acquire),
            Some(work) = opened.recv() => {
                let permits = usize::from(!streams.is_empty());
                let permit = service.streams.try_reserve(permits);
                let closing = signals.closing.clone();
                streams.spawn(eager(stream::run(work, permit, config.write_wait, closing)));
                false
            }
            () = &mut idle, if streams.is_empty() => {
                if is_closing {
                    return;
                }
                true
            }
            ended = &mut connection => {
                if let Err(error) = ended {
                    debug!(%error, "connection ended");
                }
                return;
            }
        };
        if closes && !is_closing {
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
        if streams.is_empty() {
            let wait = if is_closing {
                GOAWAY_TIMEOUT
            } else {
                config.head_wait
            };
            idle.as_mut().reset(Instant::now() + wait);
        }
    }
}

async fn answer(
    service: Arc<Service>,
    mut request: Request<Incoming>,
) -> Result<Response<StreamBody>, !> {
    // Copy `:authority` to `Host`, where handlers look for it.
    if let Some(Ok(host)) = request.uri().authority().map(|host| host.as_str().parse()) {
        request.headers_mut().insert(HOST, host);
    }
    let stream = Stream::current();
    let response = if stream.has_permit() {
        answer_and_discard(service, request).await?
    } else {
        let text =
            "This node has too many HTTP/2 streams open: try again later, or use another node";
        let failure = Failure::overloaded(text);
        let mut response = envelope::failure(&failure);
        response.extensions_mut().insert(failure);
        if service
            .dispatch
            .make_retryable(request.headers(), &mut response)
        {
            cors::allow_any(&mut response);
        }
        response
    };
    if let Some(permit) = response.extensions().get() {
        stream.mark_long_lived(permit);
    }
    Ok(response.map(|body| StreamBody::new(body, stream)))
}

/// Answers a request, and discards what is left of its body. Otherwise the stream would be reset, and curl would report that
/// instead of the refusal.
async fn answer_and_discard(
    service: Arc<Service>,
    request: Request<Incoming>,
) -> Result<Response, !> {
    let (head, body) = request.into_parts();
    let body = Arc::new(Mutex::new(Body::new(body).into_data_stream()));
    let lent = Arc::clone(&body);
    let lent = Body::from_stream(poll_fn(move |cx| lent.lock().poll_next_unpin(cx)));
    let response = service.answer(Request::from_parts(head, lent)).await;
    if let Some(rest) = Arc::into_inner(body) {
        let _ = timeout(DISCARD_TIMEOUT, discard(rest.into_inner())).await;
    }
    response
}

/// A hyper executor that sends each new stream's future to [`serve`]. The channel holds at most [`STREAMS_MAX`], because it is
/// emptied before the connection reads more.
#[derive(Clone)]
struct StreamExecutor(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, work: F) {
        // Without a receiver, the connection has ended.
        drop(self.0.send(Box::pin(work)));
    }
}
