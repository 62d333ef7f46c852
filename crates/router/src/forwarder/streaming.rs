//! Forwards a body that is too large to hold in memory, piece by piece.
//!
//! Such a body cannot be sent twice, so there is no search for another node. Sending continues while it makes progress, but for at
//! most an hour, because only the other node knows when the upload link expires.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tidemark_host::Deadline;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::{Failure, FailureKind};
use tokio::time::sleep;
use tracing::{Instrument, warn};

use super::{Forwarder, build_request, decode_answer, unavailable};
use crate::DatabaseRoute;
use crate::http::crc;
use crate::trace;

/// The interval of progress checks. A stall is detected after one to two intervals.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest transfer. It equals the default lifetime of a link.
const TOTAL_MAX: Duration = Duration::from_secs(3600);

impl Forwarder {
    /// Sends a request to the leader of `route`, and returns its answer, whatever the status. The request must be
    /// harmless if it runs twice.
    pub async fn forward_stream(
        &self,
        route: DatabaseRoute<'_>,
        head: &Parts,
        body: Body,
    ) -> Result<Response, Failure> {
        let upstream = match route.remote_cell() {
            Some(cell) => {
                self.remote_leader(cell, Deadline::after(STALL_TIMEOUT))
                    .await
            }
            None => route.upstream(),
        };
        let Some(upstream) = upstream else {
            return Err(self.no_leader(route));
        };
        super::check_accepted(route.node(), &upstream)?;
        let moved = Arc::new(AtomicU64::new(0));
        let body = CountedBody {
            body,
            moved: Arc::clone(&moved),
        };
        let id = self.new_request_id();
        let span = trace::forward(&upstream, Some(id));
        let mut headers =
            self.outgoing_headers(route, &span, &head.headers, Some(id), DEADLINE_MAX);
        crc::add_to_request(head, &mut headers, None);
        let request = build_request(&upstream, head, headers, Body::new(body))?;
        self.forwarded.inc();
        tokio::select! {
            sent = self.patient_client.send(request).instrument(span.clone()) => match sent {
                Ok(answer) => {
                    trace::answered(&span, answer.status().as_u16());
                    decode_answer(answer).map_err(|damaged| {
                        warn!(%upstream, %damaged, "an answer is not what was sent");
                        unavailable(format!("the answer of {upstream} was damaged"))
                    })
                }
                Err(error) => {
                    let cause = error.io_kind();
                    warn!(%upstream, request = %id, %error, ?cause, "a body was not passed on well");
                    Err(unavailable(format!("{upstream} cannot be reached")))
                }
            },
            () = stalled(&moved) => {
                warn!(%upstream, request = %id, "a body is stuck on its way");
                Err(unavailable(format!("sending to {upstream} has stalled")))
            }
            () = sleep(TOTAL_MAX) => {
                warn!(%upstream, request = %id, "a body takes too long on its way");
                let text = format!("the body did not reach {upstream} within {TOTAL_MAX:?}");
                Err(Failure::new(FailureKind::Deadline, text))
            }
        }
    }
}

async fn stalled(moved: &AtomicU64) {
    let mut before = moved.load(Ordering::Relaxed);
    loop {
        sleep(STALL_TIMEOUT).await;
        let now = moved.load(Ordering::Relaxed);
        if now == before {
            return;
        }
        before = now;
    }
}

/// A body that counts its frames as they are sent.
struct CountedBody {
    body: Body,
    moved: Arc<AtomicU64>,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, moved } = &mut *self;
        let polled = Pin::new(body).poll_frame(context);
        if polled.is_ready() {
            moved.fetch_add(1, Ordering::Relaxed);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
