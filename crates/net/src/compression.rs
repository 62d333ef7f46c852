//! Streaming zstd compression (RFC 8878) for the messages of one connection.
//!
//! A [`Packer`] writes all messages into one zstd frame, flushing after each. A message can therefore refer to earlier ones within
//! the window ([`WINDOW_LOG`]), so resending a page with one changed row costs little more than that row.
//!
//! The [`Unpacker`] must receive every message exactly once, intact and in order, or later ones decode wrongly. To detect that,
//! callers put a checksum inside each message.

use std::io;

use zstd::stream::raw::{CParameter, DParameter, Decoder, Encoder, InBuffer, Operation, OutBuffer};

/// The zstd window size in bytes, as a power of two. It covers the pages of about a thousand recent transactions. Each side keeps
/// this much in memory.
const WINDOW_LOG: u32 = 22;
/// The log2 size of zstd's hash table. With the default size, zstd misses matches with pages that are still in the window. An even
/// larger table costs more than it gains.
const HASH_LOG: u32 = 17;
/// The fastest regular zstd level. Every level finds the repeated data.
const LEVEL: i32 = 1;
/// The minimum growth of an output buffer.
const GROWTH_BYTES: usize = 4 << 10;

#[derive(derive_more::Debug)]
#[debug("Packer")]
pub struct Packer(Encoder<'static>);

/// Decompresses the messages of the peer's [`Packer`].
#[derive(derive_more::Debug)]
#[debug("Unpacker")]
pub struct Unpacker(Decoder<'static>);

/// The input is not the next valid message of the peer's [`Packer`].
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error("it cannot be unpacked")]
    Unreadable(#[from] io::Error),
    #[error("it unpacks to more than the {max} bytes that a message may have")]
    TooLarge { max: usize },
}

impl Packer {
    /// Starts a stream. It fails only if memory is short.
    pub fn new() -> io::Result<Self> {
        Self::with_logs(WINDOW_LOG, HASH_LOG)
    }

    /// Like [`Packer::new`] with an eighth of the window, for a node that has hundreds of streams.
    pub fn small() -> io::Result<Self> {
        Self::with_logs(WINDOW_LOG - 3, HASH_LOG - 2)
    }

    fn with_logs(window: u32, hash: u32) -> io::Result<Self> {
        let mut encoder = Encoder::new(LEVEL)?;
        encoder.set_parameter(CParameter::WindowLog(window))?;
        encoder.set_parameter(CParameter::HashLog(hash))?;
        Ok(Self(encoder))
    }

    /// Compresses the next message. Incompressible data grows by up to 0.5%. Takes a few milliseconds per megabyte.
    pub fn pack(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        let mut packed = Vec::new();
        let mut input = InBuffer::around(message);
        while input.pos() < message.len() {
            let mut output = out_buffer(&mut packed);
            self.0.run(&mut input, &mut output)?;
        }
        loop {
            let mut output = out_buffer(&mut packed);
            if self.0.flush(&mut output)? == 0 {
                return Ok(packed);
            }
        }
    }
}

impl Unpacker {
    /// Starts a stream. It fails only if memory is short.
    pub fn new() -> io::Result<Self> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
        Ok(Self(decoder))
    }

    /// Decompresses a message of at most `max` bytes. It allocates for real output only, not for a claimed size.
    pub fn unpack(&mut self, packed: &[u8], max: usize) -> Result<Vec<u8>, UnpackError> {
        let mut message = Vec::new();
        let mut input = InBuffer::around(packed);
        loop {
            let mut output = out_buffer(&mut message);
            self.0.run(&mut input, &mut output)?;
            let full = output.pos() == output.capacity();
            if message.len() > max {
                return Err(UnpackError::TooLarge { max });
            }
            // If the output buffer is not full, the decoder has flushed everything.
            if input.pos() == packed.len() && !full {
                return Ok(message);
            }
        }
    }
}

/// Returns an output buffer that appends to `vector`. Doubles the capacity if it is full.
fn out_buffer(vector: &mut Vec<u8>) -> OutBuffer<'_, Vec<u8>> {
    if vector.capacity() == vector.len() {
        vector.reserve(vector.len().max(GROWTH_BYTES));
    }
    let end = vector.len();
    OutBuffer::around_pos(vector, end)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const MAX: usize = 4 << 20;

    /// Returns incompressible pseudo-random bytes.
    fn noise(seed: u64, bytes: usize) -> Vec<u8> {
        let mut random = fastrand::Rng::with_seed(seed);
        std::iter::repeat_with(|| random.u8(..))
            .take(bytes)
            .collect()
    }

    #[test]
    fn messages_come_out_as_they_went_in() {
        let (mut packer, mut unpacker) = (Packer::new().unwrap(), Unpacker::new().unwrap());
        for (seed, bytes) in [1, 0, 100, 4096, MAX, 7, 300_000].into_iter().enumerate() {
            let message = noise(seed as u64, bytes);
            let packed = packer.pack(&message).unwrap();
            assert!(packed.len() <= bytes + bytes / 200 + 64, "{bytes} bytes");
            assert_eq!(unpacker.unpack(&packed, MAX).unwrap(), message);
        }
    }

    #[test]
    fn a_page_that_comes_again_changed_a_little_costs_little() {
        let (mut packer, mut unpacker) = (Packer::new().unwrap(), Unpacker::new().unwrap());
        let mut pages: Vec<_> = (0..16).map(|seed| noise(seed, 4096)).collect();
        for round in 0..10 {
            for page in &mut pages {
                page[100 + round] ^= 1;
                let packed = packer.pack(page).unwrap();
                assert!(round == 0 || packed.len() < 64, "{} bytes", packed.len());
                assert_eq!(unpacker.unpack(&packed, MAX).unwrap(), *page);
            }
        }
    }

    #[test]
    fn more_than_a_message_may_have_is_refused_without_being_unpacked_whole() {
        let packed = Packer::new().unwrap().pack(&vec![0; 64 << 20]).unwrap();
        assert!(packed.len() < 16 << 10);
        let refused = Unpacker::new().unwrap().unpack(&packed, 1000);
        assert!(matches!(refused, Err(UnpackError::TooLarge { max: 1000 })));
    }

    #[test]
    fn what_is_no_packed_message_is_refused() {
        let refused = Unpacker::new().unwrap().unpack(b"not zstd at all", MAX);
        assert!(matches!(refused, Err(UnpackError::Unreadable(_))));
    }
}
