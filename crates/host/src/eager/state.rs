//! The atomic state that decides which thread polls an eager task. It guarantees:
//!
//! 1. At most one thread polls the future at a time, and it sees all that earlier polls wrote.
//! 2. Each wake is followed by a poll that sees what the waker wrote, unless the future has ended.
//! 3. A future that has ended is not polled again.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};

// This is loom's atomic when `model` compiles this file.
use super::AtomicU8;

/// The task was woken since its last poll began.
const WOKEN: u8 = 1;
/// A thread polls the task.
const RUNNING: u8 = 2;
/// The task's future has ended.
const ENDED: u8 = 4;

pub(super) struct State(AtomicU8);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Polled {
    /// The caller has nothing more to do.
    Idle,
    /// The task was woken during its last poll. The caller must schedule another.
    WokenAgain,
    /// The future has ended in this call.
    Ended,
}

impl State {
    /// The state of a new task, which needs its first poll.
    pub(super) fn woken() -> Self {
        Self(AtomicU8::new(WOKEN))
    }

    /// Records a wake. Returns whether the caller must schedule a poll. If not, another thread is responsible for it.
    pub(super) fn wake(&self) -> bool {
        self.0.fetch_or(WOKEN, AcqRel) == 0
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.load(Acquire) & ENDED != 0
    }

    /// Calls `poll` while the task is woken, at most `polls_max` times. `poll` returns whether the future has ended.
    pub(super) fn poll(&self, polls_max: usize, mut poll: impl FnMut() -> bool) -> Polled {
        for _ in 0..polls_max {
            if self
                .0
                .compare_exchange(WOKEN, RUNNING, AcqRel, Acquire)
                .is_err()
            {
                return Polled::Idle;
            }
            if poll() {
                // A store would do, but loom does not order one after a concurrent `fetch_or`.
                self.0.swap(ENDED, Release);
                return Polled::Ended;
            }
            if self.0.fetch_and(!RUNNING, AcqRel) & WOKEN == 0 {
                return Polled::Idle;
            }
        }
        Polled::WokenAgain
    }
}
