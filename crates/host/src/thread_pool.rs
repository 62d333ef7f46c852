//! The SQL thread pool, which minimises thread wake-ups.
//!
//! Most SQL jobs take tens of microseconds, less than waking a thread, though a few block for seconds. So instead of waking a thread
//! per job, the pool has only one wake-up pending at a time: a thread that takes a job wakes another if more are queued. Idle threads
//! are woken in LIFO order, which keeps caches warm and lets surplus threads time out.
//!
//! SQL threads, and any threads that they start, run at a lower priority. Otherwise dozens of them could starve the threads
//! that send Raft heartbeats, and the leader's lease would expire.
//!
//! Invariant: if a job is queued, then either a wake-up is pending or the maximum number of threads are busy.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;

use crate::budget::{Holder, Pool, Reservation};
use crate::os::{set_thread_niceness, thread_niceness};
use crate::threads::Threads;

/// A thread exits after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Added to the nice value of SQL threads, which gives each a third of a Tokio worker's CPU weight. A much higher value would let
/// other busy programs starve them.
const NICE_INCREMENT: i32 = 5;

type Job = Box<dyn FnOnce() + Send>;

/// A pool that starts threads on demand. Jobs run in the context of the Tokio runtime that created the pool.
#[derive(derive_more::Debug)]
#[debug("ThreadPool")]
pub struct ThreadPool(Arc<Shared>);

struct Shared {
    runtime: Handle,
    niceness: Option<i32>,
    state: Mutex<State>,
}

struct State {
    /// The queued jobs. Callers bound the queue: a strand queues at most one job, and a read holds a permit.
    jobs: VecDeque<Job>,
    idle: Vec<Thread>,
    /// Counts all threads, busy or idle.
    threads: Reservation,
    /// A thread was woken or started, and has not looked at the queue yet.
    is_waking: bool,
}

impl ThreadPool {
    /// Creates a pool that reserves each thread from `threads`. Nothing else may reserve from it.
    pub fn new(threads: Pool) -> Self {
        Self(Arc::new(Shared {
            runtime: Handle::current(),
            niceness: thread_niceness().map(|own| own + NICE_INCREMENT),
            state: Mutex::new(State {
                jobs: VecDeque::new(),
                idle: Vec::new(),
                threads: Reservation::empty(threads, Holder::NODE),
                is_waking: false,
            }),
        }))
    }
}

fn run(job: Job) {
    // Keep the thread alive after a panic. The job's owner handles the failure (see `Strand`).
    let _ = catch_unwind(AssertUnwindSafe(job));
}

impl Threads for ThreadPool {
    fn run(&self, job: Job) {
        let mut state = self.0.state();
        state.jobs.push_back(job);
        self.0.wake_one(state);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Wakes or starts a thread if jobs are queued and no wake-up is pending. Unlocks first, as that thread needs the lock.
    fn wake_one(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.jobs.is_empty() || state.is_waking {
            return;
        }
        if let Some(thread) = state.idle.pop() {
            state.is_waking = true;
            drop(state);
            thread.unpark();
        } else if state.threads.try_grow(1) {
            state.is_waking = true;
            drop(state);
            self.start();
        }
    }

    fn start(self: &Arc<Self>) {
        let shared = Arc::clone(self);
        let thread = thread::Builder::new().name("sql".to_owned());
        if let Err(error) = thread.spawn(move || shared.work()) {
            tracing::warn!(%error, "cannot start another SQL thread");
            let mut state = self.state();
            state.is_waking = false;
            state.threads.shrink(1);
            if !state.idle.is_empty() {
                self.wake_one(state);
            }
        }
    }

    fn work(self: &Arc<Self>) {
        if let Some(niceness) = self.niceness {
            set_thread_niceness(niceness);
        }
        let _entered = self.runtime.enter();
        let mut woken = Some(self.state());
        while let Some(mut state) = woken {
            state.is_waking = false;
            while let Some(job) = state.jobs.pop_front() {
                self.wake_one(state);
                run(job);
                state = self.state();
            }
            woken = self.park_idle(state);
        }
    }

    /// Parks this thread until it is woken. `None`: the idle timeout has passed, and the thread must exit.
    fn park_idle<'s>(&'s self, mut state: MutexGuard<'s, State>) -> Option<MutexGuard<'s, State>> {
        let (own, since) = (thread::current().id(), Instant::now());
        state.idle.push(thread::current());
        while let Some(at) = state.idle.iter().rposition(|thread| thread.id() == own) {
            let Some(left) = IDLE_TIMEOUT.checked_sub(since.elapsed()) else {
                state.idle.remove(at);
                state.threads.shrink(1);
                return None;
            };
            drop(state);
            thread::park_timeout(left);
            state = self.state();
        }
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use super::*;

    /// The second thread is started by the first, and its priority must not be lowered twice.
    #[tokio::test]
    async fn all_jobs_run_at_one_lower_priority() {
        let own = thread_niceness();
        let pool = Arc::new(ThreadPool::new(Pool::new(2)));
        let (seen, all_seen) = mpsc::channel();
        let same_pool = Arc::clone(&pool);
        pool.run(Box::new(move || {
            let (done, second) = mpsc::channel();
            same_pool.run(Box::new(move || {
                done.send(thread_niceness()).expect("the first job waits");
            }));
            let both = [thread_niceness(), second.recv().expect("it has run")];
            seen.send(both).expect("the test waits");
        }));
        let lower = own.map(|own| (own + NICE_INCREMENT).min(19));
        assert_eq!(all_seen.recv(), Ok([lower; 2]));
        assert_eq!(thread_niceness(), own);
    }

    /// Each round needs all threads at once, so a lost wake-up or a thread killed by a panic would block it.
    #[tokio::test]
    async fn no_job_waits_behind_one_that_blocks() {
        const THREADS: usize = 5;
        let pool = ThreadPool::new(Pool::new(THREADS));
        pool.run(Box::new(|| panic!("on purpose")));
        let (done, ended) = mpsc::channel();
        for _ in 0..2000 {
            let all = Arc::new(Barrier::new(THREADS));
            for _ in 0..THREADS {
                let (all, done) = (Arc::clone(&all), done.clone());
                pool.run(Box::new(move || {
                    if all.wait().is_leader() {
                        done.send(()).expect("the test waits");
                    }
                }));
            }
            ended
                .recv_timeout(Duration::from_secs(60))
                .expect("all ran at once");
        }
        assert_eq!(pool.0.state().threads.amount(), THREADS);
    }
}
