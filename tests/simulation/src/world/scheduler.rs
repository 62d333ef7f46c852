//! Runs blocking jobs one at a time, while the rest of the simulation stands still.
//!
//! A job has its own thread, but runs only while its node's runtime waits for it: the two hand control back and forth. A job
//! that waits for something ([`Threads::wait`]) gives control back, and gets it again when it is woken. So no two things ever
//! run at the same time, and a seed replays.
//!
//! A node may crash while its job waits. The job is then [`Abandoned`]: [`Scheduler::settle`] gives it control once more, so
//! that it unwinds.

use std::cell::RefCell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tidemark_host::Threads;
use tokio::runtime::Handle;
use tokio::time::sleep;

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The current thread's worker.
    static WORKER: RefCell<Option<Arc<Worker>>> = const { RefCell::new(None) };
}

/// The panic payload that unwinds a job of a crashed node. It is not a test failure.
struct Abandoned;

/// The idle workers of a simulation, and those whose node has crashed.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    idle: Mutex<Vec<Arc<Worker>>>,
    abandoned: Mutex<Vec<Arc<Worker>>>,
}

/// One thread.
#[derive(Debug)]
struct Worker {
    control: Mutex<Control>,
    changed: Condvar,
    /// Wakes the task that submitted the current job.
    waker: Mutex<Waker>,
}

/// Whether the simulation or the worker has control, and why.
#[derive(Default)]
enum Control {
    /// The worker is idle. The simulation has control.
    #[default]
    Idle,
    /// The worker must start this job.
    Begin(Job, Handle),
    /// The worker must poll its pending future again.
    Resume,
    /// The worker is running a job.
    Working,
    /// The job waits for a future. The simulation has control.
    Waiting,
    /// The worker must end its job, because the node has crashed.
    Abort,
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Control")
    }
}

impl Scheduler {
    /// Finishes or unwinds the jobs that were waiting when their node crashed.
    pub(crate) fn settle(&self) {
        loop {
            let abandoned = std::mem::take(&mut *lock(&self.abandoned));
            if abandoned.is_empty() {
                return;
            }
            for worker in abandoned {
                let waits = worker.give(Control::Abort);
                assert!(!waits, "a job of a node that is gone went on to wait");
                lock(&self.idle).push(worker);
            }
        }
    }

    fn worker(&self) -> Arc<Worker> {
        if let Some(worker) = lock(&self.idle).pop() {
            return worker;
        }
        let worker = Arc::new(Worker {
            control: Mutex::default(),
            changed: Condvar::new(),
            waker: Mutex::new(Waker::noop().clone()),
        });
        let thread = std::thread::Builder::new().name("job".to_owned());
        let spawned = thread.spawn({
            let worker = Arc::clone(&worker);
            move || worker.work()
        });
        // Detach the thread. It idles between jobs, and ends with the process.
        drop(spawned.expect("a thread"));
        worker
    }
}

impl Worker {
    /// Hands control to the worker, and blocks until it yields. Returns whether the job is still waiting for a future.
    fn give(&self, what: Control) -> bool {
        let mut control = lock(&self.control);
        *control = what;
        self.changed.notify_all();
        let control = self.changed.wait_while(control, |control| {
            !matches!(control, Control::Idle | Control::Waiting)
        });
        let control = control.unwrap_or_else(PoisonError::into_inner);
        matches!(*control, Control::Waiting)
    }

    /// Yields control to the simulation, and blocks until the next command, which it returns.
    fn give_back(&self, what: Control) -> Control {
        let mut control = lock(&self.control);
        *control = what;
        self.changed.notify_all();
        let control = self.changed.wait_while(control, |control| {
            matches!(control, Control::Idle | Control::Waiting)
        });
        let mut control = control.unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut control, Control::Working)
    }

    fn work(self: Arc<Self>) {
        WORKER.with(|own| own.replace(Some(Arc::clone(&self))));
        let mut control = lock(&self.control);
        control = self
            .changed
            .wait_while(control, |control| matches!(control, Control::Idle))
            .unwrap_or_else(PoisonError::into_inner);
        let mut next = std::mem::replace(&mut *control, Control::Working);
        drop(control);
        loop {
            if let Control::Begin(job, runtime) = next {
                let _entered = runtime.enter();
                // The hook has recorded a panic. As in production, the caller that waits for the job handles it.
                let _ = catch_unwind(AssertUnwindSafe(job));
            }
            next = self.give_back(Control::Idle);
        }
    }

    fn wait(&self, mut until: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        loop {
            let waker = lock(&self.waker).clone();
            let mut context = Context::from_waker(&waker);
            if until.as_mut().poll(&mut context).is_ready() {
                return;
            }
            if !matches!(self.give_back(Control::Waiting), Control::Resume) {
                // The node that would have completed the future is gone.
                if until.as_mut().poll(&mut context).is_pending() {
                    resume_unwind(Box::new(Abandoned));
                }
                return;
            }
        }
    }
}

/// A task on a node's runtime that drives one job.
struct JobTask {
    scheduler: Arc<Scheduler>,
    job: Option<(Job, Handle)>,
    /// The job's worker, while the job waits for a future.
    worker: Option<Arc<Worker>>,
}

impl Future for JobTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let (worker, control) = match (self.worker.take(), self.job.take()) {
            (Some(worker), _) => (worker, Control::Resume),
            (None, Some((job, runtime))) => (self.scheduler.worker(), Control::Begin(job, runtime)),
            (None, None) => return Poll::Ready(()),
        };
        context.waker().clone_into(&mut lock(&worker.waker));
        if worker.give(control) {
            self.worker = Some(worker);
            return Poll::Pending;
        }
        lock(&self.scheduler.idle).push(worker);
        Poll::Ready(())
    }
}

impl Drop for JobTask {
    fn drop(&mut self) {
        if let Some(worker) = self.worker.take() {
            lock(&self.scheduler.abandoned).push(worker);
        }
    }
}

/// The simulated thread pool of one node process.
pub(crate) struct SimThreads {
    scheduler: Arc<Scheduler>,
    runtime: Handle,
    pauses: Mutex<fastrand::Rng>,
    /// Longest that a job waits for a thread.
    pause_max: Duration,
}

impl SimThreads {
    /// Creates the pool on the current runtime.
    pub(crate) fn new(
        scheduler: Arc<Scheduler>,
        pauses: fastrand::Rng,
        pause_max: Duration,
    ) -> Self {
        Self {
            scheduler,
            runtime: Handle::current(),
            pauses: Mutex::new(pauses),
            pause_max,
        }
    }
}

impl Threads for SimThreads {
    fn run(&self, job: Job) {
        let pause = self.pause_max.mul_f64(lock(&self.pauses).f64());
        let task = JobTask {
            scheduler: Arc::clone(&self.scheduler),
            job: Some((job, self.runtime.clone())),
            worker: None,
        };
        self.runtime.spawn(async move {
            // Skip pauses of up to half a millisecond, so that some jobs start at once.
            if pause * 2 > Duration::from_millis(1) {
                sleep(pause).await;
            }
            task.await;
        });
    }

    fn wait(&self, until: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        let worker = WORKER.with(|own| own.borrow().clone());
        let worker = worker.expect("only jobs wait, and they run on workers");
        worker.wait(until);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
