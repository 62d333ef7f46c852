//! Decompresses the answer of another node as it arrives. The gateway's `compression` is the other side.

use std::io;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderMap;
use axum::http::header::CONTENT_LENGTH;
use bytes::{Buf, Bytes};
use futures_util::{TryStreamExt, stream};
use tokio::task::yield_now;
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation, OutBuffer};

use crate::http::header::{self, NODE_ENCODING, NODE_LENGTH};

/// HTTP allows zstd a window of 8 MiB (RFC 9659).
pub const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// The task yields after decompressing this many bytes, so it does not block its Tokio worker.
const PIECE_BYTES_MAX: usize = 128 << 10;

/// Restores the headers and the body that the other node's CRC covers.
pub fn from_node(headers: &mut HeaderMap, body: Body) -> Body {
    if headers.remove(NODE_ENCODING).is_none() {
        return body;
    }
    // Ignore a length of zero: if corruption caused it, the body would never be read and checked.
    let length = header::parsed::<u64>(headers, NODE_LENGTH).filter(|length| *length > 0);
    headers.remove(NODE_LENGTH);
    headers.remove(CONTENT_LENGTH);
    headers.extend(length.map(|length| (CONTENT_LENGTH, length.into())));
    let pieces = Decompressor::new(body, length).map(|decompressor| {
        stream::try_unfold(decompressor, async |mut decompressor| {
            let piece = decompressor.next_piece().await?;
            io::Result::Ok(piece.map(|piece| (piece, decompressor)))
        })
    });
    Body::from_stream(stream::iter([pieces]).try_flatten())
}

struct Decompressor {
    body: BodyDataStream,
    decoder: Decoder<'static>,
    input: Bytes,
    /// The decompressed bytes still expected, if the sender declared a length.
    missing: Option<u64>,
    /// The last output filled its buffer, so the decoder may have more.
    has_output: bool,
    is_complete: bool,
}

impl Decompressor {
    fn new(body: Body, length: Option<u64>) -> io::Result<Self> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX))?;
        Ok(Self {
            body: body.into_data_stream(),
            decoder,
            input: Bytes::new(),
            missing: length,
            has_output: false,
            is_complete: false,
        })
    }

    async fn next_piece(&mut self) -> io::Result<Option<Bytes>> {
        let damaged = || io::Error::other("the answer of another node has the wrong length");
        let piece = self.decode().await?;
        if let Some(missing) = self.missing {
            let bytes = piece.as_ref().map_or(0, Bytes::len) as u64;
            self.missing = Some(missing.checked_sub(bytes).ok_or_else(damaged)?);
            // A client treats the last byte as success, so hold it back until zstd has verified its checksum.
            let is_whole = match piece {
                Some(_) => missing > bytes || self.decode().await?.is_none(),
                None => missing == 0,
            };
            if !is_whole {
                return Err(damaged());
            }
        }
        Ok(piece)
    }

    /// Returns the next piece that is not empty, or `None` after a complete frame.
    async fn decode(&mut self) -> io::Result<Option<Bytes>> {
        while !self.is_complete {
            if self.has_output {
                yield_now().await;
            } else if self.input.is_empty() {
                self.input = self.read().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            }
            let mut piece = Vec::with_capacity(PIECE_BYTES_MAX);
            let mut input = InBuffer::around(&self.input);
            self.is_complete = self
                .decoder
                .run(&mut input, &mut OutBuffer::around(&mut piece))?
                == 0;
            let taken = input.pos();
            self.input.advance(taken);
            self.has_output = piece.len() == piece.capacity();
            // Reading to the end also keeps the connection for the next request.
            if self.is_complete && (!self.input.is_empty() || self.read().await?.is_some()) {
                return Err(io::Error::other(
                    "the answer of another node continues after its end",
                ));
            }
            if !piece.is_empty() {
                piece.shrink_to_fit();
                return Ok(Some(piece.into()));
            }
        }
        Ok(None)
    }

    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        self.body.try_next().await.map_err(io::Error::other)
    }
}
