//! Turns a body that is compressed, or has a byte-order mark, into plain UTF-8.
//!
//! The format is detected from the body's first bytes. `Content-Encoding` is used only in error messages, because it is unreliable:
//! clients send values such as `utf-8`, or omit it for gzip.

use std::io::{self, Read};

use axum::http::header::CONTENT_ENCODING;
use axum::http::request::Parts;
use bytes::{Buf, Bytes};
use encoding_rs::{Encoding, UTF_8};
use futures_util::future::BoxFuture;
use tidemark_host::on_thread;
use tidemark_protocol::Failure;
use tidemark_protocol::d1::malformed;

use super::{Admission, BodyPermit, HeldBody};
use crate::http::coding::Coding;
use crate::http::header;

/// The limits are checked each time this many bytes have been decompressed.
const STEP_BYTES: u64 = 256 << 10;
const COMPRESSIONS: [&str; 6] = ["gzip", "x-gzip", "zstd", "br", "deflate", "compress"];

impl Admission {
    pub(super) fn decode<'r>(
        &'r self,
        head: &'r Parts,
        mut body: HeldBody,
    ) -> BoxFuture<'r, Result<HeldBody, Failure>> {
        Box::pin(async move {
            let is_compression = |name: &&str| COMPRESSIONS.contains(&name.to_lowercase().as_str());
            if let Some(coding) = Coding::of(&body.bytes) {
                body = self.decompress(head, coding, body.bytes.clone()).await?;
            } else if let Some(name) =
                header::list(&head.headers, CONTENT_ENCODING).find(is_compression)
                && !matches!(body.bytes.trim_ascii_start(), [] | [b'{' | b'[', ..])
            {
                return Err(malformed(&format!(
                    "its Content-Encoding is {name}, and its body is neither gzip nor zstd: send one of these, or plain JSON"
                )));
            }
            let Some((encoding, mark_bytes)) = Encoding::for_bom(&body.bytes) else {
                return Ok(body);
            };
            body.bytes.advance(mark_bytes);
            if encoding == UTF_8 {
                return Ok(body);
            }
            let bytes = body.bytes.clone();
            let text = self.run_blocking(move || {
                let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes);
                text.map(String::from)
            });
            let text = text
                .await?
                .ok_or_else(|| malformed(&"its body begins as UTF-16, but is not valid UTF-16"))?;
            self.count_decoded(head, &mut body.counted, text.len())?;
            body.bytes = text.into();
            Ok(body)
        })
    }

    async fn decompress(
        &self,
        head: &Parts,
        coding: Coding,
        data: Bytes,
    ) -> Result<HeldBody, Failure> {
        let damaged = |error: io::Error| {
            malformed(&format!("its body is not valid {}: {error}", coding.name()))
        };
        let mut decoder = coding.decoder(data).map_err(damaged)?;
        let (mut plain, mut counted) = (Vec::new(), None);
        loop {
            let step = self.run_blocking(move || {
                let read = decoder.by_ref().take(STEP_BYTES).read_to_end(&mut plain);
                (decoder, plain, read)
            });
            let read;
            (decoder, plain, read) = step.await?;
            self.count_decoded(head, &mut counted, plain.len())?;
            if (read.map_err(damaged)? as u64) < STEP_BYTES {
                return Ok(HeldBody::new(plain.into(), counted));
            }
        }
    }

    fn count_decoded(
        &self,
        head: &Parts,
        counted: &mut BodyPermit,
        bytes: usize,
    ) -> Result<(), Failure> {
        let max = self.limits.body_bytes_max;
        if bytes > max {
            let text = format!("the body exceeds the limit of {max} bytes once it is decoded");
            return Err(Failure::too_large(text));
        }
        self.grow(head, counted, bytes)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let _turn = self.budget.body_decoders.reserve(1).await;
        let done = on_thread(&*self.threads, job).await;
        done.ok_or_else(|| Failure::internal("the body could not be decoded"))
    }
}
