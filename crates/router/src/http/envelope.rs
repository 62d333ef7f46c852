//! Builds responses: D1's envelope with Tidemark's headers.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use serde::Serialize;
use tidemark_protocol::d1::{
    ENVELOPE_HEAD, ENVELOPE_TAIL, Envelope, ErrorItem, ResultInfo, write_failure, write_success,
};
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{Bookmark, Delivered, Failure, FailureKind, Why, headers};

use crate::http::header::{self, BOOKMARK};

/// The kinds of failure that are server faults: neither caused by the client nor transient.
pub const FAULTS: [FailureKind; 3] = [
    FailureKind::Unknown,
    FailureKind::Internal,
    FailureKind::Damaged,
];

/// Up to this size, one copy costs less than sending three pieces.
const COPIED_BYTES_MAX: usize = 16 << 10;

pub const JSON: HeaderValue = HeaderValue::from_static("application/json");
const REPEATED: HeaderName = HeaderName::from_static(headers::REPEATED);
const FAILURE: HeaderName = HeaderName::from_static(headers::FAILURE);
const SHOULD_RETRY: HeaderName = HeaderName::from_static(headers::SHOULD_RETRY);

/// Builds the response for statements that ran.
pub fn answer(answer: Answer) -> Response {
    let results = answer.results;
    let body = if results.len() <= COPIED_BYTES_MAX {
        Body::from(write_success(&results, None))
    } else {
        let pieces = [ENVELOPE_HEAD.into(), results, ENVELOPE_TAIL.into()];
        Body::new(Pieces(pieces.into()))
    };
    let mut response = json(StatusCode::OK, body);
    if answer.repeated {
        note_repeated(&mut response, &answer.bookmark);
    } else {
        note_bookmark(&mut response, &answer.bookmark);
    }
    note_delivered(&mut response, answer.delivered);
    note_lease(&mut response, answer.lease);
    response
}

/// Sets `x-d1-bookmark`.
pub fn note_bookmark(response: &mut Response, bookmark: &Bookmark) {
    let text = HeaderValue::from_bytes(&bookmark.text()).expect("hex digits and dashes");
    response.headers_mut().insert(BOOKMARK, text);
}

/// Marks that an earlier try of the request took effect, and adds the bookmark that shows it.
pub fn note_repeated(response: &mut Response, bookmark: &Bookmark) {
    note_bookmark(response, bookmark);
    let to = response.headers_mut();
    to.insert(REPEATED, HeaderValue::from_static("true"));
}

/// Sets `tidemark-delivered`.
pub fn note_delivered(response: &mut Response, delivered: Delivered) {
    // Avoid formatting in the common case: a read that did not wait and is not stale.
    let at_once = delivered.waited < Duration::from_millis(1) && delivered.forwarded.is_none();
    let text = if at_once && delivered.staleness.is_none() {
        const { HeaderValue::from_static("waited-ms=0") }
    } else if at_once && delivered.staleness == Some(Duration::ZERO) {
        const { HeaderValue::from_static("waited-ms=0, staleness-ms=0") }
    } else {
        HeaderValue::try_from(delivered.to_string()).expect("plain ASCII")
    };
    response.headers_mut().insert(header::DELIVERED, text);
}

/// Appends a [`LeaseNote`] to `tidemark-delivered`.
pub fn note_lease(response: &mut Response, note: Option<impl std::fmt::Display>) {
    if let Some(note) = note
        && let Some(before) = header::text(response.headers(), header::DELIVERED)
    {
        let text = HeaderValue::try_from(format!("{before}, {note}")).expect("plain ASCII");
        response.headers_mut().insert(header::DELIVERED, text);
    }
}

/// Adds to another node's `tidemark-delivered` why the request was forwarded, and after how long.
pub fn note_forwarded(response: &mut Response, why: Why, waited: Duration) {
    let text = header::text(response.headers(), header::DELIVERED);
    let there = text.and_then(|text| text.parse::<Delivered>().ok());
    let note = text.and_then(LeaseNote::find).map(str::to_owned);
    if there.is_some() || response.status().is_success() {
        let there: Delivered = there.unwrap_or_default();
        note_delivered(response, there.forwarded(why, waited));
        note_lease(response, note);
    }
}

/// Builds a success response for a result other than that of SQL statements.
pub fn success(result: &impl Serialize, info: Option<&ResultInfo>) -> Response {
    let result = serde_json::to_vec(result).expect("the API's types are plain data");
    json(StatusCode::OK, Body::from(write_success(&result, info)))
}

/// Builds a success response that includes a warning.
pub fn warning(result: &impl Serialize, message: ErrorItem) -> Response {
    let envelope = Envelope {
        result: Some(result),
        success: true,
        errors: Vec::new(),
        messages: vec![message],
        result_info: None,
    };
    let body = serde_json::to_vec(&envelope).expect("the API's types are plain data");
    json(StatusCode::OK, Body::from(body))
}

pub fn failure(failure: &Failure) -> Response {
    refusal(status(failure), &ErrorItem::from(failure), failure)
}

/// Like [`failure`], but the caller chooses the status and the error item.
pub fn refusal(status: StatusCode, error: &ErrorItem, failure: &Failure) -> Response {
    refused(status, write_failure(error), failure)
}

pub fn status(failure: &Failure) -> StatusCode {
    StatusCode::from_u16(failure.kind.status()).expect("kinds have real statuses")
}

/// Builds a failure's response from any JSON body, with the headers that all failures have.
pub fn refused(status: StatusCode, body: Vec<u8>, failure: &Failure) -> Response {
    let mut response = json(status, Body::from(body));
    let to = response.headers_mut();
    to.insert(FAILURE, HeaderValue::from_static(failure.kind.name()));
    let second = Duration::from_secs(1);
    let retry_wait = if failure.kind == FailureKind::Unavailable {
        // `Retry-After` has whole seconds, so omit it for shorter waits. Rounding up would delay clients far too long during an
        // election, and their own initial backoff is about right.
        failure
            .retry_after
            .filter(|wait| wait.is_zero() || *wait >= second)
    } else if failure.kind == FailureKind::Overloaded {
        // An overloaded node always tells the client how long to wait.
        Some(failure.retry_after.unwrap_or(second))
    } else {
        failure.retry_after
    };
    if let Some(wait) = retry_wait {
        let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
        to.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    if failure.kind == FailureKind::Unknown {
        to.insert(SHOULD_RETRY, HeaderValue::from_static("false"));
    }
    if failure.kind == FailureKind::Unauthenticated {
        to.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

pub fn json(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// A body in pieces, such as the envelope around large results, which are not copied.
#[derive(Debug)]
pub struct Pieces(pub VecDeque<Bytes>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|piece| piece.len() as u64).sum())
    }
}
