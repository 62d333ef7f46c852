//! Sends an HTTP call with retries, and tracks whether it may have taken effect.
//!
//! 1. [`Client::call`] sends the call to the preferred node. All attempts share one request id, by which the server deduplicates.
//! 2. Each failure becomes a [`FailedAttempt`], which records whether the request was sent and may have taken effect.
//! 3. Retryable failures are retried until the deadline. If a node is unreachable or unavailable, the next is tried at once.
//!    Otherwise, or after all nodes were tried, the client backs off with jitter, for at least `Retry-After`.
//! 4. The last failure is returned as an [`Error`].
//!
//! If an attempt may have taken effect, only a successful retry settles its outcome. If all retries fail, or the request becomes too
//! old to be deduplicated, the call returns [`Error::Unknown`].
//!
//! A 5xx response without the `tidemark-failure` header or a Tidemark error code (79xx) comes from a proxy. The request may still
//! have reached a node, so its outcome is unknown.
//!
//! The session's bookmark is updated from the response headers, so it advances even if the body is truncated or too large.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use bytes::{Bytes, BytesMut};
use reqwest::header::{ACCEPT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue, RETRY_AFTER};
use reqwest::{Body, Method, Response, StatusCode};
use serde::Deserialize;
use serde::de::value::{Error as ValueError, StrDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::headers::{BOOKMARK, DEADLINE, FAILURE, REQUEST_ID, RETRY};
use tidemark_protocol::{FailureKind, RequestId, Retry, with_causes};
use tokio::time::{Instant, sleep, timeout};

use crate::answer_body::{AnswerBody, ENCODING};
use crate::client::Client;
use crate::error::Error;
use crate::in_doubt::Attempts;
use crate::node_selection::NodeUrl;
use crate::nodes::Fault;
use crate::pools::SMALL_BODY_BYTES_MAX;
use crate::request_body::RequestBody;
use crate::session_state::SessionState;

/// No attempt starts with less time left than this: it would probably time out with an unknown outcome.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(20);
/// The server gets a deadline 10% shorter than the client's, so that its response arrives in time. This caps that margin.
const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(500);
/// Tidemark's own error codes. Each maps to one `FailureKind`.
const OWN_CODES: RangeInclusive<u32> = 7900..=7999;
/// The most characters of a proxy's error page that an error message quotes.
const PROXY_TEXT_MAX: usize = 200;
/// rustls reports an untrusted certificate with these words.
pub(crate) const UNTRUSTED: &str = "invalid peer certificate";

/// Whether a call can change anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// The call only reads, so a lost response is not an unknown outcome.
    None,
    /// The call may write.
    Possible,
}

/// A request to the cluster, identical in every attempt.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Option<Bytes>,
    pub(crate) request: RequestId,
    pub(crate) deadline: Duration,
    pub(crate) effect: Effect,
    /// The session that the call belongs to.
    pub(crate) session: Option<Arc<SessionState>>,
    /// The bytes of a successful answer to wait for. The remainder is in [`Reply::rest`].
    pub(crate) prefix_bytes: usize,
}

impl Call {
    /// Whether this is a long-running call, for which no deadline is sent to the node. A single attempt may use the call's whole
    /// timeout, but no retry starts after [`DEADLINE_MAX`].
    fn is_open_ended(&self) -> bool {
        self.deadline > DEADLINE_MAX
    }

    /// Returns the name or UUID in the path. It is empty if the call concerns no single database.
    fn database(&self) -> &str {
        let of_d1 = || Some(self.path.split_once("/d1/database/")?.1);
        let rest = self.path.strip_prefix("/db/").or_else(of_d1);
        rest.and_then(|rest| rest.split('/').next())
            .unwrap_or_default()
    }
}

/// A successful answer.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) headers: HeaderMap,
    body: Bytes,
    /// The unread rest of the body, if any.
    pub(crate) rest: Option<AnswerBody>,
    pub(crate) attempts: u32,
}

impl Reply {
    /// Creates the reply to a first try.
    pub(crate) fn new(headers: HeaderMap, body: Bytes) -> Self {
        Self {
            headers,
            body,
            rest: None,
            attempts: 1,
        }
    }

    /// The text of the answer.
    pub(crate) fn body(&self) -> &Bytes {
        &self.body
    }

    /// The bookmark of the database state that was read or written.
    pub(crate) fn bookmark(&self) -> Option<&str> {
        bookmark(&self.headers)
    }

    /// Parses the whole JSON body (Cloudflare's v4 envelope) as `E`.
    pub(crate) fn envelope<E: DeserializeOwned>(&self) -> Result<E, Error> {
        serde_json::from_slice(&self.body).map_err(|error| Error::decode(error.to_string()))
    }

    /// Parses the `result` field of the JSON envelope.
    pub(crate) fn result<T: DeserializeOwned>(&self) -> Result<T, Error> {
        Ok(self.envelope::<Success<T>>()?.result)
    }
}

/// The envelope of a successful answer.
#[derive(Deserialize)]
pub(crate) struct Success<T> {
    pub(crate) result: T,
}

/// The error of one attempt, and how far its request got.
#[derive(Debug)]
struct FailedAttempt {
    error: Error,
    /// The node that was asked.
    node: NodeUrl,
    /// How far the request came.
    delivery: Delivery,
}

impl FailedAttempt {
    /// Whether the attempt had no effect, and another node might succeed.
    fn may_try_next_node(&self) -> bool {
        let unable = matches!(
            self.error.kind(),
            Some(FailureKind::Unavailable | FailureKind::Damaged)
        );
        matches!(self.delivery, Delivery::NotSent | Delivery::Untrusted)
            || (self.delivery == Delivery::Answered && unable)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Delivery {
    /// No connection was made, or it ended before the request was complete.
    NotSent,
    /// Nothing was sent, because the node's certificate is not trusted.
    Untrusted,
    /// The request was sent, or may have been.
    Sent,
    /// A node answered with a failure.
    Answered,
}

impl Client {
    /// Makes the call, within its deadline.
    pub(crate) async fn call(&self, call: &Call) -> Result<Reply, Error> {
        let mut tries = self.tries(call.request);
        let reply = self.call_tracked(call, &mut tries).await?;
        tries.settle();
        Ok(reply)
    }

    /// Like [`Self::call`], but the caller inspects the response and decides whether the outcome is known.
    pub(crate) async fn call_tracked(
        &self,
        call: &Call,
        tries: &mut Attempts<'_>,
    ) -> Result<Reply, Error> {
        let until = Instant::now() + call.deadline.min(DEADLINE_MAX);
        let can_retry = |wait| Instant::now() + wait + ATTEMPT_TIME_MIN < until;
        let (wait_min, wait_max) = self.backoff();
        let mut waits = ExponentialBuilder::default()
            .with_min_delay(wait_min)
            .with_max_delay(wait_max)
            .without_max_times()
            .with_jitter()
            .build();
        let (mut attempts, mut hops, mut untrusted) = (0, 0, 0);
        let mut doubt = None;
        let mut http = match &call.body {
            Some(body) if body.len() > SMALL_BODY_BYTES_MAX => self.fresh_http(),
            // A call that takes hours should survive a short outage.
            _ if call.is_open_ended() => self.fresh_http(),
            Some(_) | None => self.http(),
        };
        // The longest `Retry-After` in this pass over the nodes.
        let mut retry_after_max = Duration::ZERO;

        let error = loop {
            // Check before each attempt, so that a long call also finds out which nodes are down.
            self.discover_if_due();
            attempts += 1;
            let retry = match call.effect {
                Effect::None => None,
                Effect::Possible => tries.begin()?,
            };
            let failed = match self
                .attempt(http, call, until, attempts, retry, tries)
                .await
            {
                Ok(reply) => return Ok(reply),
                Err(failed) => failed,
            };
            if failed.delivery == Delivery::Sent {
                // Other idle connections may have died with this one.
                http = self.fresh_http();
            }
            if !failed.error.may_have_happened() {
                tries.note_no_effect();
            }
            if !failed.error.kind().is_some_and(|kind| kind.retryable()) {
                break failed.error;
            }
            if let Error::Unknown { reason, .. } = &failed.error {
                doubt = Some(reason.clone());
            }
            untrusted = match failed.delivery {
                Delivery::Untrusted => untrusted + 1,
                Delivery::NotSent | Delivery::Sent | Delivery::Answered => 0,
            };
            // Retrying cannot fix untrusted certificates.
            if untrusted >= self.nodes().count() {
                break failed.error;
            }
            let fault = match (failed.error.kind(), failed.delivery) {
                (Some(FailureKind::Overloaded), _) => Fault::Overloaded,
                (_, Delivery::Answered) => Fault::Refused(call.database()),
                _ => Fault::Silent,
            };
            self.nodes()
                .record_failure(&failed.node, fault, self.jitter());
            retry_after_max = retry_after_max.max(retry_after(&failed.error));
            let grown = waits.next().unwrap_or(wait_max);
            let wait = if failed.may_try_next_node() && hops + 1 < self.nodes().count() {
                hops += 1;
                Duration::ZERO
            } else {
                hops = 0;
                grown.max(std::mem::take(&mut retry_after_max))
            };
            if !can_retry(wait) {
                break failed.error;
            }
            tracing::debug!(request = %call.request, node = %failed.node, ?wait, error = %failed.error,
                "try failed, trying again");
            sleep(wait).await;
            // Check again: under load the sleep may have overrun.
            if !can_retry(Duration::ZERO) {
                break failed.error;
            }
        };
        Err(match (error, doubt) {
            (Error::Failed { message, .. }, Some(reason)) => Error::Unknown {
                request: call.request,
                reason: format!("{reason}; then: {message}"),
            },
            (error, _) => error,
        })
    }

    async fn attempt(
        &self,
        http: &reqwest::Client,
        call: &Call,
        until: Instant,
        attempts: u32,
        retry: Option<Retry>,
        tries: &mut Attempts<'_>,
    ) -> Result<Reply, FailedAttempt> {
        let node = self.nodes().preferred_for(call.database());
        let left = match call.is_open_ended() {
            true => call.deadline,
            false => until.saturating_duration_since(Instant::now()),
        };
        let failed = |delivery, error| FailedAttempt {
            error,
            node: Arc::clone(&node),
            delivery,
        };
        let body = call.body.clone().map(RequestBody::new);
        let lost = |reason: String| {
            if body.as_ref().is_some_and(RequestBody::withdraw) {
                let reason = format!("the request could not be sent: {reason}");
                return failed(
                    Delivery::NotSent,
                    Error::failed(FailureKind::Unavailable, reason),
                );
            }
            let error = match call.effect {
                Effect::None => Error::failed(FailureKind::Unavailable, reason),
                Effect::Possible => Error::Unknown {
                    request: call.request,
                    reason,
                },
            };
            failed(Delivery::Sent, error)
        };

        let exchange = async {
            let request = self.request(http, call, body.clone(), &node, left, retry);
            let response = match request.send().await {
                Ok(response) => response,
                Err(error) if error.is_builder() => {
                    let reason = format!("write request: {}", with_causes(&error));
                    return Err(failed(Delivery::NotSent, Error::config(reason)));
                }
                Err(error) if error.is_connect() => {
                    let reason = with_causes(&error);
                    let delivery = match reason.contains(UNTRUSTED) {
                        true => Delivery::Untrusted,
                        false => Delivery::NotSent,
                    };
                    return Err(failed(
                        delivery,
                        Error::failed(FailureKind::Unavailable, reason),
                    ));
                }
                Err(error) => return Err(lost(with_causes(&error))),
            };
            let status = response.status();
            let headers = response.headers().clone();
            tries.note_clock(&headers);
            if status.is_success()
                && let (Some(session), Some(bookmark)) = (&call.session, bookmark(&headers))
            {
                session.observe(bookmark);
            }
            let prefix_bytes = if status.is_success() {
                call.prefix_bytes
            } else {
                usize::MAX
            };
            let mut response = AnswerBody::new(response);
            match self.read_until(&mut response, prefix_bytes).await {
                Ok((body, has_ended)) if status.is_success() => {
                    self.nodes().record_success(&node, call.database());
                    Ok(Reply {
                        attempts,
                        rest: (!has_ended).then_some(response),
                        ..Reply::new(headers, body)
                    })
                }
                Ok((body, _)) => Err(failed(
                    Delivery::Answered,
                    parse_error(call, status, &headers, &body),
                )),
                // The status and headers classify the failure. Only its message was lost.
                Err(_) if !status.is_success() => Err(failed(
                    Delivery::Answered,
                    parse_error(call, status, &headers, &[]),
                )),
                Err(ReadError::Broken(reason)) => Err(lost(reason)),
                Err(ReadError::TooLong { max }) => Err(failed(
                    Delivery::Answered,
                    Error::decode(format!("answer exceeds the client's limit of {max} bytes")),
                )),
            }
        };
        let exchange = async {
            tokio::select! {
                outcome = exchange => outcome,
                () = self.until_dead(&node) => Err(lost("the node gives no sign of life".to_owned())),
            }
        };
        match timeout(left, exchange).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let reason = format!("no answer within {left:?}");
                Err(match call.effect {
                    Effect::None => {
                        failed(Delivery::Sent, Error::failed(FailureKind::Deadline, reason))
                    }
                    Effect::Possible => lost(reason),
                })
            }
        }
    }

    fn request(
        &self,
        http: &reqwest::Client,
        call: &Call,
        body: Option<RequestBody>,
        node: &NodeUrl,
        left: Duration,
        retry: Option<Retry>,
    ) -> reqwest::RequestBuilder {
        let for_node = left
            .saturating_sub((left / 10).min(DEADLINE_MARGIN_MAX))
            .min(DEADLINE_MAX);
        let deadline_ms = for_node.as_millis().max(1);
        let mut request = http
            .request(call.method.clone(), format!("{node}{}", call.path))
            .headers(call.headers.clone())
            .header(ACCEPT_ENCODING, HeaderValue::from_static(ENCODING))
            .header(REQUEST_ID, call.request.to_string());
        if let Some(retry) = retry {
            request = request.header(RETRY, retry.to_string());
        }
        if !call.is_open_ended() {
            request = request.header(DEADLINE, format!("{deadline_ms}ms"));
        }
        if let Some(token) = self.authorization() {
            request = request.header(reqwest::header::AUTHORIZATION, token);
        }
        if let Some(body) = body {
            request = request
                .header(CONTENT_TYPE, HeaderValue::from_static("application/json"))
                .body(Body::wrap(body));
        }
        request
    }

    /// The whole body.
    pub(crate) async fn read(&self, response: Response) -> Result<Bytes, ReadError> {
        let mut response = AnswerBody::new(response);
        let (body, _) = self.read_until(&mut response, usize::MAX).await?;
        Ok(body)
    }

    /// Reads the body to its end, or until `prefix_bytes` bytes have arrived. Also returns whether it has ended.
    async fn read_until(
        &self,
        response: &mut AnswerBody,
        prefix_bytes: usize,
    ) -> Result<(Bytes, bool), ReadError> {
        let max = self.answer_bytes_max();
        let too_long = || ReadError::TooLong { max };
        let expected = response.content_length().unwrap_or(0);
        let expected = usize::try_from(expected).map_err(|_| too_long())?;
        if expected > max {
            return Err(too_long());
        }
        let mut body = BytesMut::with_capacity(expected.min(prefix_bytes));
        while body.len() < prefix_bytes {
            match response.chunk().await {
                Ok(Some(chunk)) if chunk.len() > max - body.len() => return Err(too_long()),
                Ok(Some(chunk)) => body.extend_from_slice(&chunk),
                Ok(None) => return Ok((body.freeze(), true)),
                Err(error) => return Err(ReadError::Broken(with_causes(&error))),
            }
        }
        Ok((body.freeze(), false))
    }
}

pub(crate) enum ReadError {
    Broken(String),
    TooLong { max: usize },
}

/// Converts a non-2xx response to an error.
pub(crate) fn parse_error(
    call: &Call,
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
) -> Error {
    #[derive(Deserialize)]
    struct Envelope {
        #[serde(default)]
        errors: Vec<Entry>,
        /// Stream routes return this instead of `errors`.
        message: Option<String>,
    }
    #[derive(Deserialize)]
    struct Entry {
        code: u32,
        message: String,
    }

    let (entry, of_stream) = match serde_json::from_slice(body) {
        Ok(Envelope { errors, message }) => (errors.into_iter().next(), message),
        Err(_) => (None, None),
    };
    let kind = headers
        .get(FAILURE)
        .and_then(kind_of)
        .or_else(|| entry.as_ref().and_then(|entry| kind_of_code(entry.code)))
        .or_else(|| kind_of_status(status));
    let (code, message) = match (entry, of_stream) {
        (Some(Entry { code, message }), _) => (Some(code), message),
        (None, Some(message)) if headers.contains_key(FAILURE) => (None, message),
        (None, _) => {
            let text: String = String::from_utf8_lossy(body)
                .chars()
                .take(PROXY_TEXT_MAX)
                .collect();
            (
                None,
                format!("HTTP {status} {}", text.trim())
                    .trim_end()
                    .to_owned(),
            )
        }
    };
    match kind {
        // A read-only call has no effect, so its outcome is never unknown.
        None | Some(FailureKind::Unknown) if call.effect == Effect::None => {
            Error::failed(FailureKind::Unavailable, message)
        }
        None | Some(FailureKind::Unknown) => Error::Unknown {
            request: call.request,
            reason: message,
        },
        Some(kind) => Error::Failed {
            kind,
            message,
            code: code.unwrap_or_else(|| kind.code()),
            retry_after: headers.get(RETRY_AFTER).and_then(seconds),
        },
    }
}

fn bookmark(headers: &HeaderMap) -> Option<&str> {
    headers.get(BOOKMARK)?.to_str().ok()
}

/// Whether the request may have taken effect, judging by a non-2xx response's status and headers.
pub(crate) fn is_outcome_unknown(status: StatusCode, headers: &HeaderMap) -> bool {
    let kind = headers.get(FAILURE).and_then(kind_of);
    matches!(
        kind.or_else(|| kind_of_status(status)),
        None | Some(FailureKind::Unknown)
    )
}

fn kind_of(value: &HeaderValue) -> Option<FailureKind> {
    let text: StrDeserializer<'_, ValueError> = value.to_str().ok()?.into_deserializer();
    FailureKind::deserialize(text).ok()
}

/// Maps one of Tidemark's own error codes to its kind, for a response that lost its failure header.
fn kind_of_code(code: u32) -> Option<FailureKind> {
    FailureKind::ALL
        .into_iter()
        .find(|kind| OWN_CODES.contains(&code) && kind.code() == code)
}

/// Infers the kind of a failure from the HTTP status alone. `None` if the request may have taken effect.
fn kind_of_status(status: StatusCode) -> Option<FailureKind> {
    match status {
        StatusCode::UNAUTHORIZED => Some(FailureKind::Unauthenticated),
        StatusCode::FORBIDDEN => Some(FailureKind::Forbidden),
        StatusCode::NOT_FOUND => Some(FailureKind::NoDatabase),
        StatusCode::PAYLOAD_TOO_LARGE => Some(FailureKind::TooLarge),
        StatusCode::TOO_MANY_REQUESTS => Some(FailureKind::Overloaded),
        // A node reports an unknown outcome as 424 Failed Dependency.
        StatusCode::REQUEST_TIMEOUT | StatusCode::FAILED_DEPENDENCY => None,
        // A proxy returns these statuses without forwarding the request, so it had no effect.
        StatusCode::NOT_IMPLEMENTED
        | StatusCode::HTTP_VERSION_NOT_SUPPORTED
        | StatusCode::NETWORK_AUTHENTICATION_REQUIRED => Some(FailureKind::BadRequest),
        status if status.is_server_error() => None,
        _ => Some(FailureKind::BadRequest),
    }
}

fn seconds(value: &HeaderValue) -> Option<Duration> {
    value.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

pub(crate) fn retry_after(error: &Error) -> Duration {
    match error {
        Error::Failed {
            retry_after: Some(wait),
            ..
        } => *wait,
        Error::Failed { .. }
        | Error::Unknown { .. }
        | Error::Decode { .. }
        | Error::Config { .. } => Duration::ZERO,
    }
}
