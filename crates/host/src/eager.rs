//! Runs a woken task on the thread that woke it, to avoid the latency of waking another Tokio worker.
//!
//! A write passes through its connection's task and five Raft tasks. Each runs for microseconds, which is less than a thread wake-up
//! costs. So if a task wrapped in [`eager`] is woken inside a [`scope`], the same thread polls it when the scope ends. Each poll of
//! an eager task is itself a scope. Code in a scope must be quick and never block, because the woken tasks wait for it.
//!
//! - Polls are never nested, so a task sees only its own task-local values.
//! - A thread runs only a few tasks this way. Tokio schedules the rest, and all tasks woken outside a scope.
//! - The [`ConsensusRuntime`] and the other threads never poll each other's tasks. A client's request would delay heartbeats, and so
//!   would a SQL thread that is preempted while it polls Raft's core. Such a task is only woken when the scope ends.
//! - A panic is reported by the task that panicked, whichever thread polled it.
//!
//! The mechanism is off on a single-threaded runtime, such as the simulation's, so it is tested with loom instead.

mod state;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};

use self::state::{Polled, State};
use crate::ConsensusRuntime;

/// The most tasks queued on one thread. Further ones go to the runtime, to run in parallel.
const WAITING_MAX: usize = 3;
/// The most tasks that one scope runs in total, since its thread has its own work too.
const SCOPE_TASKS_MAX: usize = 16;
/// The most consecutive polls of a task that is woken while it runs. An HTTP connection wakes itself for each request body, and
/// polling it again at once avoids waking another Tokio worker.
const POLLS_MAX: usize = 2;

thread_local! {
    static SCOPE: RefCell<Scope> = const {
        RefCell::new(Scope {
            slots: None,
            waiting: VecDeque::new(),
        })
    };
}

struct Scope {
    /// How many more tasks the scope accepts. `None`: this thread is in no scope.
    slots: Option<usize>,
    waiting: VecDeque<Arc<dyn Runnable>>,
}

/// Runs `work`, then the eager tasks that it woke, transitively. In a nested scope they run when the outermost one ends.
pub fn scope<T>(work: impl FnOnce() -> T) -> T {
    let Some(_open) = ScopeGuard::begin() else {
        return work();
    };
    let done = work();
    while let Some(task) = SCOPE.with_borrow_mut(|scope| scope.waiting.pop_front()) {
        task.run_here();
    }
    done
}

/// The guard of this thread's outermost scope. After a panic, it hands the queued tasks to the runtime.
struct ScopeGuard;

impl ScopeGuard {
    fn begin() -> Option<Self> {
        SCOPE.with_borrow_mut(|scope| {
            scope.slots.is_none().then(|| {
                scope.slots = Some(SCOPE_TASKS_MAX);
                Self
            })
        })
    }
}

impl Drop for ScopeGuard {
    fn drop(&mut self) {
        let next = |scope: &mut Scope| {
            scope.slots = None;
            scope.waiting.pop_front()
        };
        while let Some(task) = SCOPE.with_borrow_mut(next) {
            task.leave_to_runtime();
        }
    }
}

/// Wraps a future so that the thread that wakes it may poll it. Call this within a runtime, and run the result there.
pub fn eager<F>(future: F) -> impl Future<Output = F::Output> + Send + 'static
where
    F: Future<Output: Send> + Send + 'static,
{
    let runtime = Handle::current();
    let task = Arc::new(Task {
        state: State::woken(),
        stage: Mutex::new(Stage::Pending(Box::pin(future))),
        runtime_waker: AtomicWaker::new(),
        is_eager: runtime.runtime_flavor() == RuntimeFlavor::MultiThread,
        is_consensus: ConsensusRuntime::is_current(),
        runtime,
    });
    let waker = Waker::from(Arc::clone(&task));
    EagerFuture { task, waker }
}

/// The wrapper future that the runtime polls. Dropping it drops the inner future.
struct EagerFuture<F: Future> {
    task: Arc<Task<F>>,
    waker: Waker,
}

struct Task<F: Future> {
    state: State,
    /// Locked by the thread that polls the future, and by `EagerFuture` when it takes the result or is dropped.
    stage: Mutex<Stage<F>>,
    runtime_waker: AtomicWaker,
    runtime: Handle,
    is_eager: bool,
    is_consensus: bool,
}

enum Stage<F: Future> {
    Pending(Pin<Box<F>>),
    Ended(std::thread::Result<F::Output>),
    Gone,
}

/// A task that waits in a scope.
trait Runnable {
    fn run_here(self: Arc<Self>);
    fn leave_to_runtime(&self);
}

impl<F: Future<Output: Send> + Send + 'static> Future for EagerFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { task, waker } = &*self;
        task.runtime_waker.register(context.waker());
        scope(|| task.poll(waker));
        if !task.state.has_ended() {
            return Poll::Pending;
        }
        match task.take() {
            Stage::Ended(Ok(output)) => Poll::Ready(output),
            Stage::Ended(Err(panic)) => resume_unwind(panic),
            Stage::Pending(_) | Stage::Gone => panic!("a task was polled after its end"),
        }
    }
}

impl<F: Future> Drop for EagerFuture<F> {
    fn drop(&mut self) {
        drop(self.task.take());
    }
}

impl<F: Future> Task<F> {
    fn may_run_here(&self) -> bool {
        self.is_consensus == ConsensusRuntime::is_current()
    }

    fn take(&self) -> Stage<F> {
        std::mem::replace(&mut self.stage.lock(), Stage::Gone)
    }

    /// Polls the future if it was woken and no other thread polls it. Returns whether it has ended now.
    fn poll(&self, waker: &Waker) -> bool {
        let polls_max = if self.is_eager { POLLS_MAX } else { 1 };
        let polled = self.state.poll(polls_max, || self.poll_future(waker));
        if polled == Polled::WokenAgain {
            // The task may be yielding, so send it to the back of the runtime's queue.
            self.runtime_waker.wake();
        }
        polled == Polled::Ended
    }

    /// Polls the future once, catching a panic. Returns whether it has finished.
    fn poll_future(&self, waker: &Waker) -> bool {
        let mut stage = self.stage.lock();
        let mut context = Context::from_waker(waker);
        let polled = catch_unwind(AssertUnwindSafe(|| {
            if let Stage::Pending(future) = &mut *stage
                && let Poll::Ready(output) = future.as_mut().poll(&mut context)
            {
                *stage = Stage::Ended(Ok(output));
            }
        }));
        if let Err(panic) = polled {
            *stage = Stage::Ended(Err(panic));
        }
        !matches!(*stage, Stage::Pending(_))
    }
}

impl<F: Future<Output: Send> + Send + 'static> Runnable for Task<F> {
    fn run_here(self: Arc<Self>) {
        if !self.may_run_here() {
            return self.leave_to_runtime();
        }
        let _entered = self.runtime.enter();
        if self.poll(&Waker::from(Arc::clone(&self))) {
            self.runtime_waker.wake();
        }
    }

    fn leave_to_runtime(&self) {
        if self.may_run_here() || self.state.wake() {
            self.runtime_waker.wake();
        }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Wake for Task<F> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A thread that records the wake keeps all others from scheduling the task. One that cannot run it records it later.
        if self.may_run_here() && !self.state.wake() {
            return;
        }
        let take_on = |scope: &RefCell<Scope>| {
            let Scope { slots, waiting } = &mut *scope.borrow_mut();
            let slots = slots.as_mut().filter(|_| waiting.len() < WAITING_MAX)?;
            *slots = slots.checked_sub(1)?;
            waiting.push_back(Arc::clone(self) as Arc<dyn Runnable>);
            Some(())
        };
        // `try_with` fails on a thread that is exiting. The runtime then gets the task.
        if !self.is_eager || SCOPE.try_with(take_on) != Ok(Some(())) {
            self.leave_to_runtime();
        }
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
