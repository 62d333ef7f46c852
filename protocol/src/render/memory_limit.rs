//! Keeps the memory that a large answer has reserved.
//!
//! One answer may have 64 MiB, and many clients may ask for such answers at once and read them slowly. An answer counts once it
//! exceeds 16 KiB, and until its last byte is sent. So small answers never contend for the counter.

use std::any::Any;

use bytes::Bytes;

use super::AnswerLimit;

/// Bytes that an answer may have without being counted.
const UNCOUNTED_BYTES: usize = 16 << 10;

/// A callback that reserves the given bytes of the node's response memory, until its result is dropped.
pub type AnswerMemory<'a> = dyn Fn(usize) -> Result<Box<dyn Any + Send + Sync>, AnswerLimit> + 'a;

/// One answer's share of the budget. Dropping it frees the share.
#[derive(Debug, Default)]
pub(super) struct Reservation {
    bytes: usize,
    parts: Vec<Box<dyn Any + Send + Sync>>,
}

impl Reservation {
    /// Reserves memory for an answer of `bytes`. The share doubles, as the buffer does.
    #[inline]
    pub(super) fn hold(
        &mut self,
        bytes: usize,
        memory: &AnswerMemory<'_>,
    ) -> Result<(), AnswerLimit> {
        if bytes > self.bytes.max(UNCOUNTED_BYTES) {
            let grown = bytes.max(2 * self.bytes);
            self.parts.push(memory(grown - self.bytes)?);
            self.bytes = grown;
        }
        Ok(())
    }

    /// Ties the share to the finished answer, so that it is freed with the last reference.
    pub(super) fn keep(self, answer: Vec<u8>) -> Bytes {
        if self.bytes == 0 {
            return Bytes::from(answer);
        }
        counted(answer, self)
    }
}

/// Keeps the reservation of some bytes until the last reference to them is dropped.
pub fn counted(bytes: Vec<u8>, reservation: impl Send + 'static) -> Bytes {
    struct ReservedBytes<R> {
        bytes: Vec<u8>,
        _reservation: R,
    }
    impl<R> AsRef<[u8]> for ReservedBytes<R> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(ReservedBytes {
        bytes,
        _reservation: reservation,
    })
}
