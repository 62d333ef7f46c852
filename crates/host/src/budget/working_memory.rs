//! Reserves the memory of a request whose needs only show as it runs.

use std::time::Duration;

use tidemark_protocol::Failure;

use super::{Holder, Pool, Reservation};

/// So much is not reserved, so that a small request succeeds on a full node. Admission has counted it with the request.
const UNCOUNTED_BYTES: usize = 64 << 10;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The memory of one request in one pool. It is released on drop.
#[derive(Debug)]
pub struct WorkingMemory {
    reservation: Reservation,
    bytes: usize,
    work: Work,
}

/// The words with which a refusal describes a kind of work.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// What needs the memory, such as "listing these transactions".
    pub what: &'static str,
    /// How the client can ask for less.
    pub advice: &'static str,
}

impl Work {
    /// A listing or a search of a database's history.
    pub const HISTORY: Self = Self {
        what: "going through these transactions",
        advice: "ask for fewer with limit or search",
    };

    /// A comparison of two states, which may be the preview of a restore.
    pub const COMPARISON: Self = Self {
        what: "comparing these states",
        advice: "compare one table at a time",
    };

    /// Returns the failure for work that did not get `bytes` in all from `pool`: 413 if they can never fit, and otherwise 429.
    pub fn refusal(self, pool: &Pool, bytes: usize) -> Failure {
        if bytes > pool.size() {
            return self.too_large(pool.size());
        }
        let Self { what, advice } = self;
        let text = format!(
            "this node has no memory now for {what}: try again, {advice}, or give the node more memory"
        );
        Failure::overloaded(text).retry_after(RETRY_AFTER)
    }

    /// Returns the failure for work that needs more than the `max` bytes that it may ever have.
    pub fn too_large(self, max: usize) -> Failure {
        let Self { what, advice } = self;
        Failure::too_large(format!(
            "{what} takes more than the {max} bytes of memory that this node has for it: {advice}, or give the node more memory"
        ))
    }
}

impl WorkingMemory {
    /// Begins with no memory.
    pub fn new(pool: &Pool, holder: Holder, work: Work) -> Self {
        Self {
            reservation: Reservation::empty(pool.clone(), holder),
            bytes: 0,
            work,
        }
    }

    /// Returns the bytes that the request has asked for and got.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reserves `more` bytes. A failure changes nothing.
    pub fn grow(&mut self, more: usize) -> Result<(), Failure> {
        self.resize(self.bytes.saturating_add(more))
    }

    /// Reserves or releases memory, so that there are `bytes` in all. A failure changes nothing.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Failure> {
        let (wanted, held) = (
            bytes.saturating_sub(UNCOUNTED_BYTES),
            self.reservation.amount(),
        );
        if wanted <= held {
            self.reservation.shrink(held - wanted);
        } else if !self.reservation.try_grow(wanted - held) {
            return Err(self.work.refusal(self.reservation.pool(), wanted));
        }
        self.bytes = bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::FailureKind;

    use super::*;

    #[test]
    fn small_work_passes_a_full_pool_and_only_work_that_could_fit_is_told_to_try_again() {
        let pool = Pool::new(100);
        let others = pool.try_reserve(Holder::NODE, 100);
        let mut memory = WorkingMemory::new(&pool, Holder::NODE, Work::HISTORY);
        let mut grow = |more| memory.grow(more).map_err(|it| it.kind);
        assert_eq!(grow(UNCOUNTED_BYTES), Ok(()));
        assert_eq!(grow(100), Err(FailureKind::Overloaded));
        assert_eq!(grow(101), Err(FailureKind::TooLarge));
        drop(others);
        assert_eq!((grow(100), pool.used()), (Ok(()), 100));
        assert_eq!((memory.resize(0), pool.used()), (Ok(()), 0));
    }
}
