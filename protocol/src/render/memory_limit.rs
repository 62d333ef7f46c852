//! Bounds the memory that all large answers take together.
//!
//! One answer may have 64 MiB, and many clients may ask for such answers at once and read them slowly. An answer counts once it
//! exceeds a mebibyte, and until its last byte is sent. So small answers never contend for the counter.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::AnswerLimit;

/// Bytes that an answer may have without being counted.
const FREE: usize = 1 << 20;

/// Bytes that all large answers may have.
static BOUND: AtomicUsize = AtomicUsize::new(usize::MAX);
/// Bytes that they have.
static TAKEN: AtomicUsize = AtomicUsize::new(0);

/// Bounds the memory that large answers take together, in this process. Without a call there is no bound.
pub fn bound_answer_memory(bytes: usize) {
    BOUND.store(bytes, Ordering::Relaxed);
}

/// One answer's share of the budget. Dropping it frees the share.
#[derive(Debug, Default)]
pub(super) struct Reservation(usize);

impl Reservation {
    /// Reserves memory for an answer of `bytes`. The share doubles, as the buffer does.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), AnswerLimit> {
        if bytes <= self.0.max(FREE) {
            return Ok(());
        }
        let more = bytes.max(2 * self.0) - self.0;
        let max = BOUND.load(Ordering::Relaxed);
        let before = TAKEN.fetch_add(more, Ordering::Relaxed);
        if before.saturating_add(more) > max {
            TAKEN.fetch_sub(more, Ordering::Relaxed);
            return Err(AnswerLimit::Together { max });
        }
        self.0 += more;
        Ok(())
    }

    /// Ties the share to the finished answer, so that it is freed with the last reference.
    pub(super) fn keep(self, answer: Vec<u8>) -> Bytes {
        if self.0 == 0 {
            return Bytes::from(answer);
        }
        Bytes::from_owner(Counted {
            answer,
            _reservation: self,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        TAKEN.fetch_sub(self.0, Ordering::Relaxed);
    }
}

struct Counted {
    answer: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}
