//! Sends messages as the body of a response: server-sent events, or JSON lines.
//!
//! The server polls for more only when the client has read the last message, and disconnects a client that stops reading.

use std::task::Poll;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::value::RawValue;
use tidemark_gateway::http::sockets::SocketPermit;
use tidemark_gateway::http::{envelope, header};
use tidemark_protocol::changes::{Cursor, Event};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, headers};
use tokio::time::{Instant, interval_at};

use super::backlog::{Backlog, PIECE_BYTES, Pieces};
use super::message::{Message, Messages};
use super::relay::{KEEPALIVE_INTERVAL, append_crc};

const EVENTS: &str = "text/event-stream";
const LINES: &str = "application/x-ndjson";
/// An `EventSource` that is refused waits at least this long before it tries again.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Ready messages are batched into one write, up to this size.
const WRITE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Events,
    Lines,
    /// JSON lines, and empty lines by which the client detects a dead connection.
    LinesWithKeepalive,
    /// JSON lines with a CRC each, for a node that relays them.
    LinesWithCrc,
}

impl Framing {
    /// Returns the first framing that the request's `Accept` header names.
    pub(super) fn accepted(head: &HeaderMap) -> Option<Self> {
        header::list(head, ACCEPT).find_map(|it| match it.split(';').next()?.trim() {
            EVENTS => Some(Self::Events),
            LINES if it.ends_with("keepalive=true") => Some(Self::LinesWithKeepalive),
            LINES => Some(Self::Lines),
            _ => None,
        })
    }

    /// Writes one message. An empty `json` makes a keepalive, which an `EventSource` does not report.
    fn write(self, out: &mut Vec<u8>, cursor: Option<Cursor>, json: &[u8]) {
        let start = out.len();
        if self == Self::Events {
            if let Some(cursor) = cursor {
                out.extend_from_slice(format!("id: {cursor}\n").as_bytes());
            }
            out.extend_from_slice(if json.is_empty() { b":" } else { b"data: " });
        }
        out.reserve(json.len() + "00000000\n".len());
        out.extend_from_slice(json);
        match self {
            Self::Events => out.push(b'\n'),
            Self::LinesWithCrc => append_crc(out, start),
            Self::Lines | Self::LinesWithKeepalive => {}
        }
        out.push(b'\n');
    }

    /// Writes a message, and returns whether it is the last.
    fn write_message(self, out: &mut Vec<u8>, message: Message) -> bool {
        let is_last = message.is_last();
        let cursor = match message {
            Message::Data { cursor, .. } | Message::End(cursor) => Some(cursor),
            Message::Stale(_) | Message::Pong(_) | Message::Error(..) => None,
        };
        self.write(out, cursor, &message.into_json());
        is_last
    }

    /// Like [`Self::write_message`], but writes only Debezium's rows and a final error: Debezium's consumers accept nothing else.
    fn write_unwrapped(self, out: &mut Vec<u8>, message: Message) -> bool {
        let failure = match message {
            Message::Data { json, .. } => match self.write_rows(out, &json) {
                Ok(()) => return false,
                Err(error) => {
                    Failure::internal(format!("the changes cannot be unwrapped: {error}"))
                }
            },
            Message::End(_) => return true,
            Message::Pong(_) => return false,
            Message::Stale(reason) => Failure::unavailable(reason),
            Message::Error(_, failure) => failure,
        };
        self.write_message(out, failure.into())
    }

    fn write_rows(self, out: &mut Vec<u8>, json: &[u8]) -> serde_json::Result<()> {
        #[derive(Deserialize)]
        struct Row {
            source: Source,
        }
        #[derive(Deserialize)]
        struct Source {
            cursor: Cursor,
        }

        let event: Event<&RawValue> = serde_json::from_slice(json)?;
        if event.changes.is_empty() {
            self.write(out, Some(event.cursor), b"");
        }
        for row in event.changes {
            let parsed = (self == Self::Events).then(|| serde_json::from_str::<Row>(row.get()));
            let cursor = parsed.transpose()?.map(|row| row.source.cursor);
            self.write(out, cursor, row.get().as_bytes());
        }
        Ok(())
    }
}

/// Builds the response that streams `messages`. With `unwraps`, it sends bare Debezium rows.
pub(super) fn stream_response(
    backlog: Backlog,
    messages: Messages,
    framing: Framing,
    unwraps: bool,
) -> Response {
    let mut messages = Some(messages);
    let first_keepalive = match framing {
        Framing::LinesWithCrc => Some(KEEPALIVE_INTERVAL),
        // The first empty line shows the client that this node sends them.
        Framing::LinesWithKeepalive => Some(Duration::ZERO),
        Framing::Events | Framing::Lines => None,
    };
    let mut keepalive =
        first_keepalive.map(|wait| interval_at(Instant::now() + wait, KEEPALIVE_INTERVAL));
    let write = if unwraps {
        Framing::write_unwrapped
    } else {
        Framing::write_message
    };
    let mut rest: Option<Pieces> = None;
    let body = stream::poll_fn(move |cx| {
        rest.take_if(|pieces| pieces.is_empty());
        if let Some(pieces) = &mut rest {
            return Poll::Ready(Some(pieces.take()));
        }
        let mut out = Vec::new();
        while out.len() < WRITE_BYTES
            && let Some(open) = &mut messages
            && let Poll::Ready(message) = open.poll_next_unpin(cx)
        {
            if message.is_none_or(|message| write(framing, &mut out, message)) {
                (messages, keepalive) = (None, None);
            }
        }
        if keepalive
            .as_mut()
            .is_some_and(|it| it.poll_tick(cx).is_ready())
        {
            framing.write(&mut out, None, b"");
        }
        match (out.is_empty(), &messages) {
            (false, _) if out.len() <= PIECE_BYTES => Poll::Ready(Some(Ok(out.into()))),
            (false, _) => Poll::Ready(Some(rest.insert(backlog.keep(out.into())).take())),
            (true, Some(_)) => Poll::Pending,
            (true, None) => Poll::Ready(None),
        }
    });
    let headers = [
        (
            CONTENT_TYPE,
            if framing == Framing::Events {
                EVENTS
            } else {
                LINES
            },
        ),
        // A proxy that compresses or buffers would hold messages back.
        (CACHE_CONTROL, "no-store, no-transform"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
        // This connection no longer counts against the connection limit, so it must not be reused for queries.
        (CONNECTION, "close"),
    ];
    (headers, Body::from_stream(body)).into_response()
}

/// Builds the error response for a stream. It is `no-store`, or caches might keep a 404 or 410 that `last-event-id` caused.
pub(super) fn refusal(failure: &Failure) -> Response {
    // The node may be short of file handles, and an idle connection would keep one.
    let close = (failure.kind == FailureKind::Overloaded).then_some([(CONNECTION, "close")]);
    (
        [(CACHE_CONTROL, "no-store")],
        close,
        Extension(failure.clone()),
        envelope::failure(failure),
    )
        .into_response()
}

/// Turns a transient [`refusal`] into a stream with only that error, if the request asks for server-sent events. An `EventSource`
/// reconnects after the end of a stream, but gives up for good after any status other than 200.
///
/// Returns whether it has changed the response.
pub(crate) fn make_retryable(request: &HeaderMap, response: &mut Response) -> bool {
    let status = response.status();
    let is_transient = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
    if !is_transient || Framing::accepted(request) != Some(Framing::Events) {
        return false;
    }
    let Some(failure) = response.extensions_mut().remove::<Failure>() else {
        return false;
    };
    let wait = failure.retry_after.unwrap_or_default().max(RETRY_DELAY_MIN);
    let mut out = format!("retry: {}\n", wait.as_millis()).into_bytes();
    // Repeat the cursor: by the SSE standard, an event without an id on a new connection resets the client's last id.
    let cursor = last_event_id(request).ok().flatten();
    Framing::Events.write(&mut out, cursor, &Message::from(failure).into_json());
    *response.status_mut() = StatusCode::OK;
    *response.body_mut() = out.into();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENTS));
    headers.remove(CONTENT_LENGTH);
    true
}

/// Marks a response as one that stays open, and names its database.
pub(super) fn mark_long_lived(
    mut response: Response,
    permit: SocketPermit,
    database: Option<DatabaseId>,
) -> Response {
    response.extensions_mut().insert(permit);
    if let Some(database) = database {
        let uuid = HeaderValue::try_from(database.to_string()).expect("hex digits and dashes");
        response.headers_mut().insert(headers::DATABASE, uuid);
    }
    response
}

/// Reads the cursor with which an `EventSource` reconnects.
pub(super) fn last_event_id(head: &HeaderMap) -> Result<Option<Cursor>, Failure> {
    let id = head.get("last-event-id").filter(|id| !id.is_empty());
    let cursor = id.map(|id| String::from_utf8_lossy(id.as_bytes()).parse::<Cursor>());
    cursor
        .transpose()
        .map_err(|error| Failure::bad_request(format!("Invalid header: last-event-id => {error}")))
}
