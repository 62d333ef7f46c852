//! Admission control: accepts requests and reads their bodies, within the node's [`Limits`] and memory budget.
//!
//! A request over a limit is refused at once. Queueing is left to the database layer, which can see which requests block each other.

mod decoding;

use std::error::Error;
use std::io;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::StreamExt;
use tidemark_host::budget::{Budget, Holder, Pool, Reservation, WaitingPool};
use tidemark_host::{Deadline, Environment, Threads};
use tidemark_protocol::Failure;

use crate::http::options::deadline_passed;
use crate::http::{crc, header, paths};
use crate::limits::Limits;

/// Body bytes are counted in units of this.
const UNIT_BYTES: usize = 1024;
/// A body up to this size is not charged to the memory budget. The limit on concurrent requests bounds their total.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;
/// Input up to this size is accepted even when many connections have nearly used up the memory.
pub(crate) const SMALL_INPUT_BYTES_MAX: usize = 4096;
/// The bytes that a request reserves from the `spare_bytes` pool, besides its body.
const SPARE_REQUEST_BYTES: usize = 32 << 10;
/// The memory of a parsed parameter, besides its text.
const VALUE_BYTES: usize = 48;
/// How much of an oversized body is read and discarded. A client that does not read while it sends would otherwise miss
/// the refusal.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// How long a client should wait after the node refused it as overloaded.
const OVERLOAD_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Counts requests and body bytes against the limits.
pub struct Admission {
    limits: Limits,
    budget: Arc<Budget>,
    threads: Arc<dyn Threads>,
}

/// The permit of one admitted request.
pub type RequestPermit<'g> = Reservation<&'g Pool>;

/// A body's charge against the memory budget. `None` if the body is too small to be charged.
pub type BodyPermit = Option<Reservation>;

/// A body in memory, which holds its memory reservation until it is dropped.
pub struct HeldBody {
    pub bytes: Bytes,
    counted: BodyPermit,
    /// The memory reserved for the parsed form of the body.
    _parsed: BodyPermit,
}

impl HeldBody {
    fn new(bytes: Bytes, counted: BodyPermit) -> Self {
        Self {
            bytes,
            counted,
            _parsed: None,
        }
    }
}

impl Admission {
    pub(crate) fn new(limits: Limits, environment: &Environment) -> Self {
        Self {
            limits,
            budget: Arc::clone(&environment.budget),
            threads: Arc::clone(&environment.threads),
        }
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Takes the permit for one request, plus spare memory if the process is short of memory. Both are released on drop.
    pub fn enter(&self, head: &Parts) -> Result<(RequestPermit<'_>, BodyPermit), Failure> {
        let permit = take_one(&self.budget.requests, Holder::NODE).ok_or_else(overloaded)?;
        let spare =
            (!self.budget.admits_request(0)).then(|| self.reserve_spare(head, SPARE_REQUEST_BYTES));
        Ok((permit, spare.transpose()?))
    }

    /// Reserves from the spare pool when the process is short of memory. Databases that use the most are refused first.
    #[cold]
    fn reserve_spare(&self, head: &Parts, bytes: usize) -> Result<Reservation, Failure> {
        let spare = self.budget.spare_bytes.try_reserve(holder(head), bytes);
        spare.ok_or_else(low_memory)
    }

    /// Takes the extra permit that a long poll needs. Long polls may use at most half of the request permits.
    pub fn enter_long_poll(&self, head: &Parts) -> Result<RequestPermit<'_>, Failure> {
        take_one(&self.budget.long_polls, holder(head)).ok_or_else(|| {
            let max = self.budget.long_polls.size();
            let text = format!(
                "{max} long polls wait at this node, which is its limit: use live queries, or a cache"
            );
            Failure::overloaded(text).retry_after(OVERLOAD_RETRY_DELAY)
        })
    }

    /// Charges bytes that a WebSocket holds to the memory pool for bodies, until the result is dropped.
    pub fn hold(&self, head: &Parts, bytes: usize) -> Result<BodyPermit, Failure> {
        let mut counted = None;
        // Never refuse a small message: it may be part of a transaction whose later statements were already sent.
        if bytes > UNCOUNTED_BYTES_MAX {
            self.grow(head, &mut counted, bytes)?;
        }
        Ok(counted)
    }

    /// Reserves memory that a WebSocket keeps between its requests, until the result is dropped.
    pub fn keep(&self, head: &Parts, bytes: usize) -> Result<Reservation, Failure> {
        let kept = self.budget.socket_bytes.try_reserve(holder(head), bytes);
        kept.ok_or_else(|| {
            let text = "This node has no memory for more stored SQL texts and streams (the pool socket_bytes): close some, or use fewer WebSockets";
            Failure::overloaded(text).retry_after(OVERLOAD_RETRY_DELAY)
        })
    }

    /// Whether memory is low, so that WebSockets should buffer as little as possible.
    pub fn should_shrink_buffers(&self) -> bool {
        self.budget.should_shrink_buffers()
    }

    /// Like [`Self::keep`], but may exceed the pool's limit.
    pub fn force_reserve(&self, head: &Parts, bytes: usize) -> Reservation {
        self.budget.socket_bytes.reserve_anyway(holder(head), bytes)
    }

    /// Returns the memory pool for large incoming WebSocket messages.
    pub fn message_bytes(&self) -> WaitingPool {
        self.budget.message_bytes.clone()
    }

    /// Reserves memory for a response that a WebSocket has yet to send. Never fails, since the request has already run.
    pub fn count_answer(&self, bytes: usize) -> BodyPermit {
        let count = || self.budget.answer_bytes.reserve_anyway(Holder::NODE, bytes);
        (bytes > UNCOUNTED_BYTES_MAX).then(count)
    }

    /// Reads and decodes a whole body by `deadline`. A refused body is drained until the deadline, and a timeout while draining does
    /// not replace the original error.
    pub async fn read(
        &self,
        head: &Parts,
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
        head: &Parts,
        body: &mut BodyDataStream,
    ) -> Result<HeldBody, Failure> {
        let max = self.limits.body_bytes_max;
        let announced = header::parsed::<usize>(&head.headers, CONTENT_LENGTH);
        let too_large = || Failure::too_large(format!("the body exceeds the limit of {max} bytes"));
        if announced.is_some_and(|bytes| bytes > max) {
            return Err(too_large());
        }
        let mut counted = None;
        let mut first = Bytes::new();
        let mut all = Vec::new();
        let mut got = 0;
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| {
                if let Some(failure) = body_failure(&error) {
                    return failure;
                }
                let text = format!("The request is malformed: its body broke off: {error}");
                Failure::bad_request(text)
            })?;
            got += chunk.len();
            if got > max {
                return Err(too_large());
            }
            self.grow(head, &mut counted, got)?;
            if got == chunk.len() {
                first = chunk; // a body in one piece is not copied
            } else {
                if all.capacity() < got {
                    // The memory budget is charged only for received bytes, so do not allocate far ahead of them.
                    let capacity = (2 * got).min(announced.unwrap_or(max)).max(got);
                    all.reserve_exact(capacity - all.len());
                }
                all.extend_from_slice(&std::mem::take(&mut first));
                all.extend_from_slice(&chunk);
            }
        }
        let bytes = if all.is_empty() { first } else { all.into() };
        let mut body = HeldBody::new(bytes, counted);
        if body.bytes.first() != Some(&b'{') {
            body = self.decode(head, body).await?;
        }
        Ok(HeldBody {
            _parsed: self.reserve_parsed(head, &body.bytes)?,
            ..body
        })
    }

    /// Charges the memory that parsing will need to the budget. Two bytes of JSON can become a 48-byte parameter.
    fn reserve_parsed(&self, head: &Parts, body: &[u8]) -> Result<BodyPermit, Failure> {
        if body.len() <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }
        let bytes = body.len() + count_commas(body).min(self.limits.query.values_max) * VALUE_BYTES;
        let pool = &self.budget.parsed_bytes;
        // Cap the reservation, so that even the largest request fits the pool and leaves room for small ones.
        let reserved = pool.try_reserve(holder(head), bytes.min(pool.size() / 4 * 3));
        reserved.map(Some).ok_or_else(|| no_memory("parsed_bytes"))
    }

    /// Grows a body's memory reservation to cover `bytes`.
    fn grow(&self, head: &Parts, counted: &mut BodyPermit, bytes: usize) -> Result<(), Failure> {
        if bytes > SMALL_INPUT_BYTES_MAX && !self.budget.admits_request(bytes) {
            *counted = None;
            *counted = Some(self.reserve_spare(head, bytes)?);
            return Ok(());
        }
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(());
        }
        // If the body was charged to the spare pool, move it back to the pool for bodies.
        counted.take_if(|held| !held.is_of(&self.budget.body_bytes));
        let empty = || Reservation::empty(self.budget.body_bytes.clone(), holder(head));
        let held = counted.get_or_insert_with(empty);
        let more = bytes
            .next_multiple_of(UNIT_BYTES)
            .saturating_sub(held.amount());
        held.try_grow(more)
            .then_some(())
            .ok_or_else(|| no_memory("body_bytes"))
    }
}

/// Counts the commas of JSON that lie outside its strings.
fn count_commas(json: &[u8]) -> usize {
    let (mut count, mut is_in_string, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.find(|byte| matches!(byte, b',' | b'"' | b'\\')) {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b',' => count += usize::from(!is_in_string),
            _ => drop(bytes.next()),
        }
    }
    count
}

/// Returns the budget account for a request: that of the database name in it, or else the node's.
fn holder(head: &Parts) -> Holder {
    paths::database_of(head).map_or(Holder::NODE, |name| Holder::named(&name))
}

fn take_one(pool: &Pool, holder: Holder) -> Option<RequestPermit<'_>> {
    let mut permit = Reservation::empty(pool, holder);
    permit.try_grow(1).then_some(permit)
}

/// Discards a bounded amount of a body, so that a client which is still sending gets to read the answer.
pub async fn discard(mut body: BodyDataStream) {
    let mut discarded = 0;
    while discarded < DISCARDED_BYTES_MAX
        && let Some(Ok(chunk)) = body.next().await
    {
        discarded += chunk.len();
    }
}

/// Returns the failure if this node aborted a body because it was corrupt or memory ran out.
pub fn body_failure(error: &axum::Error) -> Option<Failure> {
    crc::as_failure(error).or_else(|| memory_failure(error))
}

/// Returns the failure for input that broke off because the node had no memory for it.
pub fn memory_failure(error: &(dyn Error + 'static)) -> Option<Failure> {
    let causes = successors(Some(error), |error| (*error).source());
    let mut of_input = causes.filter_map(|error| error.downcast_ref::<io::Error>());
    let is_cut_off = of_input.any(|error| error.kind() == io::ErrorKind::OutOfMemory);
    is_cut_off.then(low_memory)
}

/// Returns D1's overload error, with low memory as the cause. The message fits in a WebSocket close frame.
fn low_memory() -> Failure {
    let mut failure = overloaded();
    failure.message += " This node has too many clients for its memory.";
    failure
}

/// Returns D1's overload error, whose text clients match on, with the name of the exhausted pool added.
fn no_memory(pool: &str) -> Failure {
    let mut failure = overloaded();
    failure.message +=
        &format!(" Other requests take the memory that this body needs (the pool {pool}).");
    failure
}

/// Returns D1's overload error, word for word.
fn overloaded() -> Failure {
    let text = "D1 DB is overloaded. Too many requests queued.";
    Failure::overloaded(text).retry_after(OVERLOAD_RETRY_DELAY)
}
