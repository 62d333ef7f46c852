//! The frames in which two cells exchange the messages of a move. `docs/internals/formats/moves.md` has the layout.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tidemark_consensus::TABLE_BYTES_MAX;
use tidemark_protocol::Failure;
use tokio::time::timeout;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 10;

/// The interval of keep-alive frames while a leader prepares a response.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The read timeout. After it the other cell may have a new leader, so the request is retried.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The body of a response, as a stream of chunks of any size.
pub(crate) type Body = BoxStream<'static, Result<Bytes, Failure>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// An empty keep-alive frame.
    Alive = 0,
    /// A request or a response, as JSON.
    Message = 1,
    /// The hashes of the target's pages.
    Hashes = 2,
    /// Part of a database image, in the format that replicas receive.
    Image = 3,
    /// A request table. It ends a response that has pages.
    Requests = 4,
}

impl Kind {
    const ALL: [Self; 5] = [
        Self::Alive,
        Self::Message,
        Self::Hashes,
        Self::Image,
        Self::Requests,
    ];
}

pub(crate) fn encode(kind: Kind, payload: &[u8]) -> Bytes {
    let mut to = BytesMut::with_capacity(HEADER_BYTES + payload.len());
    to.put_u8(VERSION);
    to.put_u8(kind as u8);
    to.put_u32_le(u32::try_from(payload.len()).expect("at most a request table"));
    to.put_u32_le(crc(&to, payload));
    to.put_slice(payload);
    to.freeze()
}

/// Takes the first frame. Returns `None` if it is not complete yet.
pub(crate) fn decode(from: &mut BytesMut) -> Result<Option<(Kind, Bytes)>, Failure> {
    let Some(mut header) = from.get(..HEADER_BYTES) else {
        return Ok(None);
    };
    let (version, kind) = (header.get_u8(), header.get_u8());
    let (length, expected) = (header.get_u32_le() as usize, header.get_u32_le());
    let known = Kind::ALL.get(usize::from(kind));
    let Some(kind) = known.filter(|_| version == VERSION && length <= TABLE_BYTES_MAX) else {
        return Err(malformed(format!(
            "a frame has version {version}, kind {kind} and {length} bytes"
        )));
    };
    if from.len() < HEADER_BYTES + length {
        return Ok(None);
    }
    let (header, payload) = (from.split_to(HEADER_BYTES), from.split_to(length));
    if crc(&header[..HEADER_BYTES - 4], &payload) != expected {
        return Err(malformed("a frame has the wrong CRC"));
    }
    Ok(Some((*kind, payload.freeze())))
}

fn crc(header: &[u8], payload: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(header);
    crc.update(payload);
    crc.finalize()
}

/// The failure for an unreadable message. It is retryable, because the network may have corrupted the message.
pub(crate) fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format!("the other cell's message cannot be read: {reason}"))
}

/// Reads the frames of a response.
pub(crate) struct Frames {
    body: Body,
    buffer: BytesMut,
}

impl Frames {
    pub(crate) fn new(body: Body) -> Self {
        let buffer = BytesMut::new();
        Self { body, buffer }
    }

    /// Returns the next frame that is not a keep-alive.
    pub(crate) async fn next(&mut self) -> Result<(Kind, Bytes), Failure> {
        loop {
            match decode(&mut self.buffer)? {
                Some((Kind::Alive, _)) => {}
                Some(frame) => return Ok(frame),
                None => {
                    let piece = timeout(READ_TIMEOUT, self.body.next()).await;
                    let piece = piece
                        .ok()
                        .flatten()
                        .ok_or_else(|| malformed("it broke off"))?;
                    self.buffer.extend_from_slice(&piece?);
                }
            }
        }
    }

    /// Waits for the end of the body, so that its connection can be reused.
    pub(crate) async fn end(mut self) {
        // Ignore a timeout: the connection is then closed instead of reused.
        let _ = timeout(KEEP_ALIVE_INTERVAL, self.body.next()).await;
    }
}
