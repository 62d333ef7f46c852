//! Charges large responses to the node's memory budget.
//!
//! Many slow clients could each hold a 64 MiB response in memory. So a response is charged from when it exceeds 16 KiB until its last
//! byte is sent. Smaller ones are exempt, to avoid contention on the shared counter.

use std::any::Any;

use bytes::Bytes;

use super::AnswerLimit;

/// Bytes that an answer may have without being counted.
const UNCOUNTED_BYTES: usize = 16 << 10;

/// A callback that reserves the given bytes of the node's response memory, until its result is dropped.
pub type AnswerMemory<'a> = dyn Fn(usize) -> Result<Box<dyn Any + Send + Sync>, AnswerLimit> + 'a;

/// The memory charged to the budget for one response. It is released on drop.
#[derive(Debug, Default)]
pub(super) struct Reservation {
    bytes: usize,
    parts: Vec<Box<dyn Any + Send + Sync>>,
}

impl Reservation {
    /// Charges the budget for a response of `bytes`. Each increase at least doubles the charge, as the buffer grows that way too.
    #[inline]
    pub(super) fn grow_to(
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

    /// Attaches this reservation to the finished response, so that it is released when the response is dropped.
    pub(super) fn attach_to(self, answer: Vec<u8>) -> Bytes {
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
