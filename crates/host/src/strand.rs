//! An actor that runs its jobs in order on a shared thread pool.
//!
//! A node has thousands of open databases, mostly idle, so a thread or task for each would waste memory. A [`Strand`] is only a value
//! and a job queue. When jobs arrive, it runs a limited batch on one of the [`Threads`], and then yields that thread.
//!
//! Invariant: `scheduled` is true exactly while a batch is queued or running. So only one thread uses the value at a time, and every
//! queued job will run.

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::{Threads, panic_text};

/// The most jobs that a strand runs before it yields its thread to other strands.
const JOBS_PER_TURN: usize = 32;

/// The reason why a job was not queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PostError {
    /// The queue is full.
    #[error("{max} jobs are queued")]
    Full {
        /// The queue's capacity.
        max: usize,
    },
    /// An earlier job panicked.
    #[error("an earlier job panicked")]
    Poisoned,
}

type Job<T> = Box<dyn FnOnce(&mut T) + Send>;

/// A `T` with a queue of jobs that run one after the other, on [`Threads`] only while jobs wait.
///
/// Clones are handles to the same value, which is dropped with the last of them (and the last job).
pub struct Strand<T> {
    inner: Arc<Inner<T>>,
}

struct Inner<T> {
    threads: Arc<dyn Threads>,
    jobs_max: usize,
    /// Called with the value after each batch of jobs, before the strand yields its thread.
    on_idle: fn(&mut T),
    state: Mutex<State<T>>,
}

struct State<T> {
    /// `None` while a thread runs jobs on the value, and permanently after a panic.
    value: Option<T>,
    jobs: VecDeque<Job<T>>,
    scheduled: bool,
    poisoned: bool,
}

impl<T> Clone for Strand<T> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
        }
    }
}

impl<T> fmt::Debug for Strand<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.inner.state();
        f.debug_struct("Strand")
            .field("jobs", &state.jobs.len())
            .field("scheduled", &state.scheduled)
            .field("poisoned", &state.poisoned)
            .finish()
    }
}

impl<T: Send + 'static> Strand<T> {
    /// Creates a strand that owns `value`. [`Strand::try_post`] fails once `jobs_max` jobs are queued.
    pub fn new(value: T, threads: Arc<dyn Threads>, jobs_max: usize) -> Self {
        Self::with_on_idle(value, threads, jobs_max, |_| {})
    }

    /// Like [`Strand::new`], for a value that defers work across jobs. `on_idle` is called before the strand gives up its thread,
    /// because the queue is empty or its turn is over. The next turn may be much later.
    pub fn with_on_idle(
        value: T,
        threads: Arc<dyn Threads>,
        jobs_max: usize,
        on_idle: fn(&mut T),
    ) -> Self {
        let state = State {
            value: Some(value),
            jobs: VecDeque::new(),
            scheduled: false,
            poisoned: false,
        };
        Self {
            inner: Arc::new(Inner {
                threads,
                jobs_max,
                on_idle,
                state: Mutex::new(state),
            }),
        }
    }

    /// Queues a job whatever the length of the queue: for jobs that are bounded elsewhere and must not
    /// be refused, such as acknowledgements.
    pub fn post(&self, job: impl FnOnce(&mut T) + Send + 'static) -> Result<(), PostError> {
        Inner::push(&self.inner, Box::new(job), usize::MAX)
    }

    /// Queues a job unless the queue is full.
    pub fn try_post(&self, job: impl FnOnce(&mut T) + Send + 'static) -> Result<(), PostError> {
        Inner::push(&self.inner, Box::new(job), self.inner.jobs_max)
    }

    /// Returns the number of queued jobs.
    pub fn len(&self) -> usize {
        self.inner.state().jobs.len()
    }

    /// Whether no job is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the strand is idle: no job is queued or running, and no thread is scheduled for it.
    pub fn is_at_rest(&self) -> bool {
        !self.inner.state().scheduled
    }

    /// Whether a job panicked: the value is gone for good.
    pub fn is_poisoned(&self) -> bool {
        self.inner.state().poisoned
    }
}

impl<T> Inner<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }
}

impl<T: Send + 'static> Inner<T> {
    fn push(this: &Arc<Self>, job: Job<T>, max: usize) -> Result<(), PostError> {
        let mut state = this.state();
        if state.poisoned {
            return Err(PostError::Poisoned);
        }
        if state.jobs.len() >= max {
            return Err(PostError::Full { max });
        }
        state.jobs.push_back(job);
        if !std::mem::replace(&mut state.scheduled, true) {
            drop(state);
            Self::schedule(this);
        }
        Ok(())
    }

    fn schedule(this: &Arc<Self>) {
        let turn = this.clone();
        this.threads.run(Box::new(move || Self::run_batch(&turn)));
    }

    /// Runs a batch of jobs, then reschedules the strand if more are queued.
    fn run_batch(this: &Arc<Self>) {
        let Some(mut value) = this.state().value.take() else {
            return;
        };
        for _ in 0..JOBS_PER_TURN {
            let Some(job) = this.state().jobs.pop_front() else {
                break;
            };
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| job(&mut value))) {
                return this.poison(&*panic);
            }
        }
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (this.on_idle)(&mut value))) {
            return this.poison(&*panic);
        }
        let mut state = this.state();
        state.value = Some(value);
        state.scheduled = !state.jobs.is_empty();
        if state.scheduled {
            drop(state);
            Self::schedule(this);
        }
    }

    /// Poisons the strand after a panic, since the value may be inconsistent. Queued jobs are dropped, which closes their reply channels.
    fn poison(&self, panic: &(dyn Any + Send)) {
        let message = panic_text(panic);
        tracing::error!(message, "a job panicked: its strand takes no more");
        let jobs = {
            let mut state = self.state();
            state.poisoned = true;
            std::mem::take(&mut state.jobs)
        };
        drop(jobs);
    }
}

#[cfg(test)]
mod tests;
