//! The trait for the threads that run SQL, which a simulation replaces.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Instant;

use tokio::sync::oneshot;

pub trait Threads: Send + Sync + 'static {
    /// Runs `job` on some thread, soon. Jobs may block.
    fn run(&self, job: Box<dyn FnOnce() + Send>);

    /// Blocks the calling job until the future completes. A simulation runs one thread at a time, and overrides this to switch to
    /// another thread meanwhile.
    fn wait(&self, mut until: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut context = Context::from_waker(&waker);
        while until.as_mut().poll(&mut context).is_pending() {
            std::thread::park();
        }
    }
}

/// Blocks a job that runs on `threads` until `future` completes, and returns its output.
pub fn wait_on<T: Send>(threads: &dyn Threads, future: impl Future<Output = T> + Send) -> T {
    let mut output = None;
    threads.wait(pin!(async {
        output = Some(future.await);
    }));
    output.expect("the wait is over when the future is")
}

/// Blocks this thread until `future` is done, or returns `None` at the deadline. Unlike in [`wait_on`], no other thread of a
/// simulation runs meanwhile.
pub fn block_until<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let (mut context, mut future) = (Context::from_waker(&waker), pin!(future));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return Some(output);
        }
        std::thread::park_timeout(deadline.checked_duration_since(Instant::now())?);
    }
}

/// Runs a blocking job on `threads`. `None` if it panicked, or if the threads have shut down.
pub async fn on_thread<T: Send + 'static>(
    threads: &dyn Threads,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = oneshot::channel();
    threads.run(Box::new(move || {
        // The caller may have dropped the receiver.
        let _ = done.send(job());
    }));
    result.await.ok()
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
