//! Admits requests and reads their bodies, within the node's [`Limits`] and its budget.
//!
//! A request over a limit is refused at once and never queued. Only the node has queues, because it knows what waits
//! for what.

mod decoding;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderMap;
use axum::http::header::CONTENT_LENGTH;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tidemark_host::budget::{Budget, Holder, Pool, Reservation};
use tidemark_host::{Deadline, Environment, Threads};
use tidemark_protocol::{Failure, FailureKind};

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
/// How long a client should wait after the node refused it as overloaded.
const OVERLOADED_WAIT: Duration = Duration::from_secs(1);

/// Counts requests and body bytes against the limits.
pub(crate) struct Admission {
    limits: Limits,
    budget: Arc<Budget>,
    threads: Arc<dyn Threads>,
}

/// The permit of one admitted request.
pub(crate) type RequestPermit<'g> = Reservation<&'g Pool>;

/// A share of the memory for bodies. It is `None` if the body is too small to count.
pub(crate) type BodyPermit = Option<Reservation>;

/// A body in memory, counted as long as this lives.
pub(crate) struct HeldBody {
    pub(crate) bytes: Bytes,
    counted: BodyPermit,
}

impl Admission {
    pub(crate) fn new(limits: Limits, environment: &Environment) -> Self {
        Self {
            limits,
            budget: Arc::clone(&environment.budget),
            threads: Arc::clone(&environment.threads),
        }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Takes the permit for one request. Dropping it releases it.
    pub(crate) fn enter(&self) -> Result<RequestPermit<'_>, Failure> {
        take_one(&self.budget.requests).ok_or_else(overloaded)
    }

    /// Takes the further permit that a long poll needs. Long polls leave half of the places to other requests.
    pub(crate) fn enter_long_poll(&self) -> Result<RequestPermit<'_>, Failure> {
        take_one(&self.budget.long_polls).ok_or_else(|| {
            let max = self.budget.long_polls.size();
            let text = format!(
                "{max} long polls wait at this node, which is its limit: use live queries, or a cache"
            );
            Failure::new(FailureKind::Overloaded, text).retry_after(OVERLOADED_WAIT)
        })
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
        let empty = || Reservation::empty(self.budget.body_bytes.clone(), Holder::REQUEST);
        let held = counted.get_or_insert_with(empty);
        let more = bytes
            .next_multiple_of(UNIT_BYTES)
            .saturating_sub(held.amount());
        held.try_grow(more).then_some(()).ok_or_else(overloaded)
    }
}

fn take_one(pool: &Pool) -> Option<RequestPermit<'_>> {
    let mut permit = Reservation::empty(pool, Holder::REQUEST);
    permit.try_grow(1).then_some(permit)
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
