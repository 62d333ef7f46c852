//! Adds and checks the [`MessageCrc`] of requests between nodes, and of their answers.
//!
//! 1. A node that forwards a request adds the CRC of all that it sends.
//! 2. The receiving node checks the head first, and the body as it reads it. It refuses a damaged request as if it did
//!    not lead: nothing ran, and the sender looks for the leader again.
//! 3. The answer has a CRC too. A damaged answer counts as none, so the outcome of a write is then unknown. The body is
//!    streamed back, but its last piece waits for the check. So the client sees a damaged answer break off.
//!
//! Requests of clients and the answers to them have no CRC; TLS protects those.

use std::error::Error as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use http_body::{Frame, SizeHint};
use tidemark_net::header_pairs;
use tidemark_protocol::crc::{BodyCrc, CrcError, MessageCrc, body_crc};
use tidemark_protocol::{Failure, headers};
use tracing::warn;

use crate::http::envelope::{self, Pieces};
use crate::http::header::{self, FORWARDED_BY};

const CRC_HEADER: HeaderName = HeaderName::from_static(headers::CRC_HEADER);
/// The largest response whose body gets a CRC. Bodies of known size up to this limit are already in memory.
const BUFFERED_BYTES_MAX: u64 = 1 << 30;

/// Returns the part of a URL that the CRC covers.
pub fn target(uri: &Uri) -> &str {
    uri.path_and_query().map_or("/", |path| path.as_str())
}

fn text(message_crc: MessageCrc) -> HeaderValue {
    HeaderValue::try_from(message_crc.to_string()).expect("hex digits and a dash")
}

/// Reads the CRC that the sender declared.
fn declared_crc(headers: &HeaderMap) -> Result<MessageCrc, CrcError> {
    let text = header::text(headers, CRC_HEADER);
    text.ok_or(CrcError::Missing)?.parse()
}

/// Adds the CRC to the headers of an outgoing request. A body that is streamed is `None`.
pub fn add_to_request(head: &Parts, headers: &mut HeaderMap, body: Option<&Bytes>) {
    let body = body.map(|body| body_crc([&body[..]]));
    let words = [head.method.as_str(), target(&head.uri)];
    let message_crc = MessageCrc::of(&words, header_pairs(headers), body);
    headers.insert(CRC_HEADER, text(message_crc));
}

/// An incoming request, classified by its sender.
#[allow(missing_debug_implementations)] // A request may have a token.
pub enum Arrival<B> {
    Client(Request<B>),
    /// A request from another node, with an intact head.
    Node(Request),
    /// A corrupt request from another node. Holds the error response.
    Damaged(Response),
}

/// Whether a request says that another node has sent it.
pub fn is_of_node(headers: &HeaderMap) -> bool {
    // One pass over the few header names costs less than two lookups.
    let mut names = headers.keys();
    names.any(|name| *name == FORWARDED_BY || *name == CRC_HEADER)
}

/// Checks a request that has just arrived.
pub fn check_request<B>(request: Request<B>) -> Arrival<B>
where
    B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Send + Unpin + 'static,
{
    if !is_of_node(request.headers()) {
        return Arrival::Client(request);
    }
    let (head, body) = request.into_parts();
    let words = [head.method.as_str(), target(&head.uri)];
    let checked = declared_crc(&head.headers)
        .and_then(|message_crc| message_crc.check_head(&words, header_pairs(&head.headers)));
    match checked {
        Ok(Some(crc)) => Arrival::Node(Request::from_parts(
            head,
            Body::new(CheckedBody::new(body, crc)),
        )),
        Ok(None) => Arrival::Node(Request::from_parts(head, Body::new(body))),
        Err(damaged) => Arrival::Damaged(envelope::failure(&corrupt_request(damaged))),
    }
}

/// Returns the failure for a damaged request, of which nothing ran.
fn corrupt_request(damaged: CrcError) -> Failure {
    warn!(%damaged, "a request of another node is not what it sent");
    let text = format!("the request was damaged on its way from node to node: {damaged}");
    Failure::unavailable(text)
}

/// Returns the failure for a corrupt request, if a CRC mismatch in the body caused `error`.
pub fn as_failure(error: &axum::Error) -> Option<Failure> {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(damaged) = error.downcast_ref::<CrcError>() {
            return Some(corrupt_request(*damaged));
        }
        cause = error.source();
    }
    None
}

/// Adds the CRC to an answer.
pub async fn add_to_response(response: Response) -> Response {
    use http_body::Body as _;

    let (mut head, body) = response.into_parts();
    let is_held = body.size_hint().exact();
    let is_held = is_held.is_some_and(|bytes| bytes <= BUFFERED_BYTES_MAX);
    let (body, crc) = if is_held {
        let mut stream = body.into_data_stream();
        let mut pieces = Vec::new();
        while let Some(piece) = stream.next().await {
            match piece {
                Ok(piece) => pieces.push(piece),
                // Reading a body in memory cannot fail. If it did, the other node would reject this response, which has no CRC.
                Err(error) => return Response::new(Body::from(error.to_string())),
            }
        }
        let crc = body_crc(pieces.iter().map(|piece| &piece[..]));
        (Body::new(Pieces(pieces.into())), Some(crc))
    } else {
        (body, None)
    };
    let message_crc = MessageCrc::of(&[head.status.as_str()], header_pairs(&head.headers), crc);
    head.headers.insert(CRC_HEADER, text(message_crc));
    Response::from_parts(head, body)
}

/// Checks the head of another node's answer and removes the CRC header. The returned body is checked as it is read.
pub fn check_response<B>(
    status: StatusCode,
    headers: &mut HeaderMap,
    body: B,
) -> Result<Body, CrcError>
where
    B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Send + Unpin + 'static,
{
    let crc = declared_crc(headers)?.check_head(&[status.as_str()], header_pairs(headers))?;
    headers.remove(CRC_HEADER);
    Ok(match crc {
        Some(crc) => Body::new(CheckedBody::new(body, crc)),
        None => Body::new(body),
    })
}

/// A body that holds back its last piece until all of it has been checked.
struct CheckedBody<B> {
    body: B,
    expected: u32,
    crc: BodyCrc,
    held: Option<Bytes>,
    ended: bool,
}

impl<B> CheckedBody<B> {
    fn new(body: B, expected: u32) -> Self {
        Self {
            body,
            expected,
            crc: BodyCrc::default(),
            held: None,
            ended: false,
        }
    }
}

impl<B> http_body::Body for CheckedBody<B>
where
    B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::BoxError>>> {
        let this = &mut *self;
        while !this.ended {
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                // Nodes send no trailers.
                Some(Ok(frame)) => {
                    let Ok(piece) = frame.into_data() else {
                        continue;
                    };
                    this.crc.update(&piece);
                    if let Some(before) = this.held.replace(piece) {
                        return Poll::Ready(Some(Ok(Frame::data(before))));
                    }
                }
                Some(Err(error)) => {
                    this.ended = true;
                    this.held = None;
                    return Poll::Ready(Some(Err(error.into())));
                }
                None => {
                    this.ended = true;
                    if let Err(damaged) = this.crc.check(this.expected) {
                        this.held = None;
                        return Poll::Ready(Some(Err(damaged.into())));
                    }
                }
            }
        }
        Poll::Ready(this.held.take().map(|last| Ok(Frame::data(last))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended && self.held.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let held = self.held.as_ref().map_or(0, Bytes::len) as u64;
        let rest = self.body.size_hint();
        match rest.exact() {
            Some(rest) => SizeHint::with_exact(held + rest),
            None => SizeHint::default(),
        }
    }
}
