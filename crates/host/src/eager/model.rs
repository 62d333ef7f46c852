//! Checks the rules of `state.rs` with loom, which tries the interleavings of threads and the reorderings of memory.

#[allow(clippy::duplicate_mod, reason = "the same code, on loom's atomics")]
#[path = "state.rs"]
mod state;

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use loom::cell::UnsafeCell;
use loom::sync::atomic::AtomicU8;

use self::state::{Polled, State};

/// A task whose future ends when it has seen two events. Only the state orders the accesses to it.
struct Task {
    state: State,
    polls_max: usize,
    events: AtomicU8,
    /// loom fails the test if two accesses to this are not ordered.
    future: UnsafeCell<()>,
    ends: AtomicU8,
}

impl Task {
    /// Polls the task. The loop stands in for the runtime, which reschedules a task that was woken again.
    fn run(&self) {
        let poll = || {
            self.future.with_mut(|_| ());
            let ends = self.events.load(Relaxed) == 2;
            self.ends.fetch_add(u8::from(ends), Relaxed);
            ends
        };
        while self.state.poll(self.polls_max, poll) == Polled::WokenAgain {}
    }

    fn send_event(&self) {
        self.events.fetch_add(1, Relaxed);
        if self.state.wake() {
            self.run();
        }
    }
}

#[test]
fn task_is_polled_by_one_thread_at_a_time_and_misses_no_wake() {
    for polls_max in [1, super::POLLS_MAX] {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(move || {
            // loom runs all its threads on one thread of the system, so `Rc` is enough.
            let task = Rc::new(Task {
                state: State::woken(),
                polls_max,
                events: AtomicU8::new(0),
                future: UnsafeCell::new(()),
                ends: AtomicU8::new(0),
            });
            let wakers = [(); 2].map(|()| {
                let task = Rc::clone(&task);
                loom::thread::spawn(move || task.send_event())
            });
            task.run();
            for waker in wakers {
                waker.join().expect("no waker panics");
            }
            assert!(task.state.has_ended(), "a wake was lost");
            assert_eq!(task.ends.load(Relaxed), 1, "polled after its end");
        });
    }
}
