//! Compresses responses, for clients that accept it and for nodes that have forwarded a request.
//!
//! A body is compressed chunk by chunk, as the receiver reads it. The first chunk is a trial, made before the headers are sent: if it
//! shrinks too little, the whole response is sent uncompressed.
//!
//! Between nodes, the body's CRC is computed first, and the forwarding node decompresses ([`tidemark_router::http::decompression`]).
//! Nodes negotiate this with private headers, because a forwarded `Accept-Encoding` is the client's: version 0.1.0 passes it on even
//! for WebSocket requests, whose responses that node must parse itself.

use std::io;
use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, ETAG, VARY};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::poll_immediate;
use futures_util::{StreamExt, stream};
use http_body::Body as _;
use tidemark_host::budget::{Holder, Pool};
use tidemark_host::{Threads, on_thread};
use tidemark_router::http::header::{NODE_ENCODING, NODE_LENGTH, ZSTD};
use tokio::task::yield_now;

use crate::http::coding::{Coding, Encoder};
use crate::http::header;

/// Shorter responses are not compressed, since they fit into about one packet.
const ANSWER_BYTES_MIN: u64 = 1400;
/// The maximum number of bytes compressed in one step.
const STEP_BYTES_MAX: usize = 256 << 10;
/// A step up to this size is compressed inline instead of on another thread.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// Compression is used only if it saves at least 1/N of the bytes.
const MIN_SAVING_DIVISOR: usize = 10;

/// Whether a response is known to be too short to compress. This cheap check keeps point reads fast.
pub(crate) fn is_short(response: &Response) -> bool {
    let bytes = response.body().size_hint().upper();
    bytes.is_some_and(|bytes| bytes < ANSWER_BYTES_MIN)
}

/// Compresses the answers of one node.
pub(crate) struct Compressor {
    threads: Arc<dyn Threads>,
    encoders: Pool,
}

impl Compressor {
    pub(crate) fn new(threads: Arc<dyn Threads>, encoders: Pool) -> Self {
        Self { threads, encoders }
    }

    /// Compresses the answer to a client that sent `accepted` as its `Accept-Encoding`.
    pub(crate) async fn for_client(&self, response: &mut Response, accepted: &HeaderValue) {
        // Do not compress a response with a strong ETag, which identifies its exact bytes.
        if header::text(response.headers(), ETAG).is_none_or(|etag| etag.starts_with("W/"))
            && let Some(coding) = accepted.to_str().ok().and_then(Coding::preferred)
            && self.compress(response, coding).await
        {
            let headers = response.headers_mut();
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
            if !header::list(headers, VARY).any(|name| name == "accept-encoding") {
                headers.append(VARY, HeaderValue::from_static("accept-encoding"));
            }
        }
    }

    /// Compresses the answer to another node. It must have its CRC already.
    pub(crate) async fn for_node(&self, response: &mut Response) {
        let length = length(response);
        if self.compress(response, Coding::Zstd).await {
            let headers = response.headers_mut();
            headers.insert(NODE_ENCODING, ZSTD);
            headers.extend(length.map(|length| (NODE_LENGTH, length.into())));
        }
    }

    /// Compresses the body if that is worthwhile, and returns whether it did.
    async fn compress(&self, response: &mut Response, coding: Coding) -> bool {
        let length = length(response);
        if length.is_some_and(|bytes| bytes < ANSWER_BYTES_MIN)
            || response.headers().contains_key(CONTENT_ENCODING)
        {
            return false;
        }
        let Some(permit) = self.encoders.try_reserve(Holder::NODE, 1) else {
            return false;
        };
        let Ok(encoder) = Encoder::new(coding, length) else {
            return false;
        };
        let mut source = Source::new(std::mem::take(response.body_mut()));
        let sample = source.next_step().await;
        let (plain_bytes, is_whole) = (bytes_of(&sample), source.is_complete());
        // A few bytes from the start of a stream do not show how well the rest compresses.
        let is_conclusive = is_whole || plain_bytes > INLINE_BYTES_MAX;
        let pays = |output: &Bytes| {
            !is_conclusive || output.len() < plain_bytes - plain_bytes / MIN_SAVING_DIVISOR
        };
        match encode(&*self.threads, encoder, sample.clone(), is_whole).await {
            Ok((encoder, first)) if pays(&first) => {
                response.headers_mut().remove(CONTENT_LENGTH);
                *response.body_mut() = if is_whole {
                    Body::from(first)
                } else {
                    let state = (source, encoder, Arc::clone(&self.threads), permit);
                    let rest = stream::try_unfold(
                        state,
                        async |(mut source, encoder, threads, permit)| {
                            let Some(pieces) = source.try_next_step().await? else {
                                return Ok(None);
                            };
                            let (encoder, output) =
                                encode(&*threads, encoder, pieces, source.is_complete()).await?;
                            io::Result::Ok(Some((output, (source, encoder, threads, permit))))
                        },
                    );
                    Body::from_stream(stream::iter([Ok(first)]).chain(rest))
                };
                true
            }
            Ok(_) | Err(_) => {
                let length = length.map(|length| (CONTENT_LENGTH, length.into()));
                response.headers_mut().extend(length);
                *response.body_mut() = source.into_body(sample);
                false
            }
        }
    }
}

fn length(response: &Response) -> Option<u64> {
    let exact = response.body().size_hint().exact();
    exact.or_else(|| header::parsed(response.headers(), CONTENT_LENGTH))
}

fn bytes_of(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

async fn encode(
    threads: &dyn Threads,
    mut encoder: Encoder,
    pieces: Vec<Bytes>,
    is_last: bool,
) -> io::Result<(Encoder, Bytes)> {
    let is_small = bytes_of(&pieces) <= INLINE_BYTES_MAX;
    let step = move || {
        encoder
            .encode(&pieces, is_last)
            .map(|output| (encoder, output))
    };
    if is_small {
        return step();
    }
    let encoded = on_thread(threads, step).await;
    encoded.unwrap_or_else(|| Err(io::Error::other("the compression did not finish")))
}

/// Splits an uncompressed body into chunks, one per compression step.
struct Source {
    body: BodyDataStream,
    /// This part of the last piece did not fit into its step.
    rest: Bytes,
    end: Option<Result<(), axum::Error>>,
}

impl Source {
    fn new(body: Body) -> Self {
        Self {
            body: body.into_data_stream(),
            rest: Bytes::new(),
            end: None,
        }
    }

    fn is_complete(&self) -> bool {
        matches!(self.end, Some(Ok(())))
    }

    /// Waits for one piece, and adds those that are ready. So a slow stream is not held back.
    async fn next_step(&mut self) -> Vec<Bytes> {
        let (mut pieces, mut room) = (Vec::new(), STEP_BYTES_MAX);
        while room > 0 && self.end.is_none() {
            if !self.rest.is_empty() {
                let piece = self.rest.split_to(room.min(self.rest.len()));
                room -= piece.len();
                pieces.push(piece);
                continue;
            }
            let next = match poll_immediate(self.body.next()).await {
                Some(next) => next,
                None if pieces.is_empty() => self.body.next().await,
                None => break,
            };
            match next {
                Some(Ok(piece)) => self.rest = piece,
                Some(Err(error)) => self.end = Some(Err(error)),
                None => self.end = Some(Ok(())),
            }
        }
        pieces
    }

    /// Like [`Self::next_step`], but first reports an end of stream or error that the previous step hit.
    async fn try_next_step(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        match self.end.take() {
            None => Ok(Some(self.next_step().await)),
            Some(Ok(())) => Ok(None),
            Some(Err(error)) => {
                // Yield, so that the server flushes its output before the error drops the connection.
                yield_now().await;
                Err(io::Error::other(error))
            }
        }
    }

    /// Returns the whole plain body again, given the pieces that were `taken`.
    fn into_body(self, taken: Vec<Bytes>) -> Body {
        let first = stream::iter(taken.into_iter().chain([self.rest]).map(Ok));
        match self.end {
            None => Body::from_stream(first.chain(self.body)),
            Some(end) => Body::from_stream(first.chain(stream::iter(end.err().map(Err)))),
        }
    }
}

#[cfg(test)]
mod tests;
