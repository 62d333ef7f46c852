//! What large answers take of the memory, all together, and a bound on it.
//!
//! One answer may have 64 MiB, and many clients may ask for such at once, and read them slowly. An answer counts from its
//! first mebibyte on, until the last of its bytes has left the process. So short ones never meet here.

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

/// The part of one answer. It ends when dropped.
#[derive(Debug, Default)]
pub(super) struct Room(usize);

impl Room {
    /// Has an answer of `bytes` fit in. Doubles, as the buffer does.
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

    /// The finished answer. What it takes is free once nobody has a part of it any more.
    pub(super) fn keep(self, answer: Vec<u8>) -> Bytes {
        if self.0 == 0 {
            return Bytes::from(answer);
        }
        Bytes::from_owner(Counted {
            answer,
            _room: self,
        })
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        TAKEN.fetch_sub(self.0, Ordering::Relaxed);
    }
}

struct Counted {
    answer: Vec<u8>,
    _room: Room,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}
