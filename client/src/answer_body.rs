//! Decompresses a response body while it arrives.
//!
//! reqwest's `gzip` feature is not used, because Cargo would enable it for every reqwest client in the user's program.

use std::io::{self, Write as _};

use bytes::{Buf as _, Bytes};
use flate2::write::GzDecoder;
use reqwest::Response;
use reqwest::header::CONTENT_ENCODING;

/// The client asks for this encoding. Unlike zstd, it needs no C compiler.
pub(crate) const ENCODING: &str = "gzip";

#[derive(Debug)]
pub(crate) struct AnswerBody {
    response: Response,
    decoder: Option<Box<GzDecoder<Vec<u8>>>>,
    /// These bytes have arrived, and are not decompressed yet.
    arrived: Bytes,
}

impl AnswerBody {
    pub(crate) fn new(response: Response) -> Self {
        let encoding = response.headers().get(CONTENT_ENCODING);
        let is_compressed = encoding.is_some_and(|name| name == ENCODING);
        Self {
            response,
            decoder: is_compressed.then(|| Box::new(GzDecoder::new(Vec::new()))),
            arrived: Bytes::new(),
        }
    }

    /// Returns the length of the body on the wire, if the headers state it.
    pub(crate) fn content_length(&self) -> Option<u64> {
        self.response.content_length()
    }

    /// Returns the next decompressed chunk, which is small whatever the compression ratio. Cancel-safe.
    pub(crate) async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        let Some(decoder) = &mut self.decoder else {
            return self.response.chunk().await.map_err(io::Error::other);
        };
        while decoder.get_ref().is_empty() {
            if !self.arrived.is_empty() {
                match decoder.write(&self.arrived)? {
                    0 => return Err(io::Error::other("bytes follow the compressed answer")),
                    taken => self.arrived.advance(taken),
                }
                decoder.flush()?;
            } else if let Some(more) = self.response.chunk().await.map_err(io::Error::other)? {
                self.arrived = more;
            } else {
                // This checks the length and the checksum.
                decoder.try_finish()?;
                break;
            }
        }
        let piece = std::mem::take(decoder.get_mut());
        Ok((!piece.is_empty()).then(|| piece.into()))
    }
}
