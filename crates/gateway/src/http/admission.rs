//! Admits requests and reads their bodies, within the node's [`Limits`].
//!
//! A request over a limit is refused at once and never queued. Only the node has queues, because it knows what waits
//! for what.

mod decoding;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderMap;
use axum::http::header::CONTENT_LENGTH;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tidemark_host::{Deadline, Threads};
use tidemark_protocol::{Failure, FailureKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::http::options::deadline_passed;
use crate::http::{crc, header};
use crate::limits::Limits;

/// Body bytes are counted in units of this.
const UNIT_BYTES: usize = 1024;
/// A body up to this size is not counted, since the limit on requests bounds their number.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;
/// How much of an oversized body is read and discarded. A client that does not read while it sends would otherwise miss
/// the refusal.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// Compressed bodies take turns on this many threads, and leave the others to SQL.
const DECODING_THREADS_MAX: usize = 8;
/// How long a client should wait after the node refused it as overloaded.
const OVERLOADED_WAIT: Duration = Duration::from_secs(1);

/// Counts requests and body bytes against the limits.
pub(crate) struct Admission {
    limits: Limits,
    /// Counts admitted requests. No request waits for a permit, and a semaphore would take a lock to release one.
    inside: AtomicUsize,
    /// Counts the long polls among them.
    polling: AtomicUsize,
    body_units: Arc<Semaphore>,
    threads: Arc<dyn Threads>,
    decoding: Semaphore,
}

/// The permit of one admitted request.
pub(crate) struct RequestPermit<'g>(&'g AtomicUsize);

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A share of the memory for bodies. It is `None` if the body is too small to count.
pub(crate) type BodyPermit = Option<OwnedSemaphorePermit>;

/// A body in memory, counted as long as this lives.
pub(crate) struct HeldBody {
    pub(crate) bytes: Bytes,
    counted: BodyPermit,
}

impl Admission {
    pub(crate) fn new(limits: Limits, threads: Arc<dyn Threads>) -> Self {
        let units = limits.bodies_bytes_max / UNIT_BYTES;
        Self {
            limits,
            inside: AtomicUsize::new(0),
            polling: AtomicUsize::new(0),
            body_units: Arc::new(Semaphore::new(units.min(Semaphore::MAX_PERMITS))),
            threads,
            decoding: Semaphore::new(DECODING_THREADS_MAX),
        }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Takes the permit for one request. Dropping it releases it.
    pub(crate) fn enter(&self) -> Result<RequestPermit<'_>, Failure> {
        let before = self.inside.fetch_add(1, Ordering::Relaxed);
        let permit = RequestPermit(&self.inside);
        if before >= self.limits.requests_max {
            return Err(overloaded());
        }
        Ok(permit)
    }

    /// Takes the further permit that a long poll needs. Long polls leave half of the places to other requests.
    pub(crate) fn enter_long_poll(&self) -> Result<RequestPermit<'_>, Failure> {
        let before = self.polling.fetch_add(1, Ordering::Relaxed);
        let (permit, max) = (
            RequestPermit(&self.polling),
            self.limits.requests_max.div_ceil(2),
        );
        if before >= max {
            let text = format!(
                "{max} long polls wait at this node, which is its limit: use live queries, or a cache"
            );
            return Err(Failure::new(FailureKind::Overloaded, text).retry_after(OVERLOADED_WAIT));
        }
        Ok(permit)
    }

    /// Counts bytes that a WebSocket holds among the bodies, until the result is dropped.
    pub(crate) fn hold(&self, bytes: usize) -> Result<BodyPermit, Failure> {
        let mut counted = None;
        self.grow(&mut counted, bytes)?;
        Ok(counted)
    }

    /// Reads and decodes a whole body by `deadline`. The rest of a refused body is discarded until then, and the refusal is the
    /// same however long that takes.
    pub(crate) async fn read(
        &self,
        head: &HeaderMap,
        body: Body,
        deadline: Deadline,
    ) -> Result<HeldBody, Failure> {
        let mut body = body.into_data_stream();
        let read = deadline
            .timeout(self.read_bounded(head, &mut body))
            .await
            .unwrap_or_else(|_| Err(deadline_passed()));
        if read.is_err() {
            let _ = deadline.timeout(discard(body)).await;
        }
        read
    }

    async fn read_bounded(
        &self,
        head: &HeaderMap,
        body: &mut BodyDataStream,
    ) -> Result<HeldBody, Failure> {
        let max = self.limits.body_bytes_max;
        let announced = header::parsed::<usize>(head, CONTENT_LENGTH);
        let too_large = || {
            let text = format!("the body exceeds the limit of {max} bytes");
            Failure::new(FailureKind::TooLarge, text)
        };
        if announced.is_some_and(|bytes| bytes > max) {
            return Err(too_large());
        }
        let mut counted = None;
        let mut first = Bytes::new();
        let mut all = BytesMut::new();
        let mut got = 0;
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| {
                if let Some(failure) = crc::as_failure(&error) {
                    return failure;
                }
                let text = format!("The request is malformed: its body broke off: {error}");
                Failure::new(FailureKind::BadRequest, text)
            })?;
            got += chunk.len();
            if got > max {
                return Err(too_large());
            }
            self.grow(&mut counted, got)?;
            if got == chunk.len() {
                first = chunk; // a body in one piece is not copied
            } else {
                if all.is_empty() {
                    all.reserve(announced.unwrap_or(0).clamp(got, max));
                    all.extend_from_slice(&std::mem::take(&mut first));
                }
                all.extend_from_slice(&chunk);
            }
        }
        let bytes = if all.is_empty() { first } else { all.freeze() };
        let body = HeldBody { bytes, counted };
        if body.bytes.first() == Some(&b'{') {
            return Ok(body);
        }
        Box::pin(self.decode(head, body)).await
    }

    /// Grows the share of the bound on all bodies that one body holds, so that it covers `bytes`.
    fn grow(&self, counted: &mut BodyPermit, bytes: usize) -> Result<(), Failure> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(());
        }
        let held = counted.as_ref().map_or(0, |held| held.num_permits());
        let more = bytes.div_ceil(UNIT_BYTES).saturating_sub(held);
        let more = u32::try_from(more).map_err(|_| overloaded())?;
        let permit = Arc::clone(&self.body_units)
            .try_acquire_many_owned(more)
            .map_err(|_| overloaded())?;
        match counted {
            Some(held) => held.merge(permit),
            None => *counted = Some(permit),
        }
        Ok(())
    }
}

/// Discards a bounded amount of a body, so that a client which is still sending gets to read the answer.
pub(crate) async fn discard(mut body: BodyDataStream) {
    let mut discarded = 0;
    while discarded < DISCARDED_BYTES_MAX
        && let Some(Ok(chunk)) = body.next().await
    {
        discarded += chunk.len();
    }
}

/// The message is D1's own.
fn overloaded() -> Failure {
    let text = "D1 DB is overloaded. Too many requests queued.";
    Failure::new(FailureKind::Overloaded, text).retry_after(OVERLOADED_WAIT)
}
