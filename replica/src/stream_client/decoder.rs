//! Decompresses the source's messages.

use std::io;

use bytes::Bytes;
use tidemark_host::{Threads, on_thread};
use tidemark_net::{UnpackError, Unpacker};
use tidemark_protocol::NodeId;
use tidemark_replication::stream::SourceMessage;

use super::error::ConnectionError;

/// A message of this size is decompressed on another thread.
const LARGE_BYTES: usize = 256 << 10;

/// The decompression state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// The decompressor. It is created for the first compressed message, and is `None` while a SQL thread uses it.
    unpacker: Option<Unpacker>,
    unpacked_bytes: u64,
    /// The voters that the source named before it was accepted.
    pub(crate) voters: Option<Vec<(NodeId, String)>>,
}

impl Decoder {
    /// Decompresses a `Packed` message, and returns any other message unchanged.
    pub(crate) async fn decompress(
        &mut self,
        message: SourceMessage,
        threads: &dyn Threads,
    ) -> Result<SourceMessage, ConnectionError> {
        let SourceMessage::Packed {
            message_bytes,
            packed,
        } = message
        else {
            return Ok(message);
        };
        let bytes = message_bytes as usize;
        let mut unpacker = match self.unpacker.take() {
            Some(unpacker) => unpacker,
            None => Unpacker::new().map_err(UnpackError::from)?,
        };
        let unpack = move || (unpacker.unpack(&packed, bytes), unpacker);
        let (message, unpacker) = if bytes < LARGE_BYTES {
            unpack()
        } else {
            let unpacked = on_thread(threads, unpack).await;
            unpacked.ok_or_else(|| {
                let error = io::Error::other("the thread that unpacked it panicked");
                UnpackError::from(error)
            })?
        };
        self.unpacker = Some(unpacker);
        self.unpacked_bytes += u64::from(message_bytes);
        Ok(SourceMessage::decode(&Bytes::from(message?))?)
    }

    /// Returns the decompressed size of all packed messages so far.
    pub(crate) fn unpacked_bytes(&self) -> u64 {
        self.unpacked_bytes
    }
}
