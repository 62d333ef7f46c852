//! Runs short work that blocks, such as reading a file, beside Tokio's workers.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinHandle;

static RUNS_IN_PLACE: AtomicBool = AtomicBool::new(false);

/// Like Tokio's function of this name. `work` must not wait for a task, because a simulation runs it on the runtime's only thread.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match RUNS_IN_PLACE.load(Ordering::Relaxed) {
        true => tokio::spawn(async move { work() }),
        false => tokio::task::spawn_blocking(work),
    }
}

/// Makes [`spawn_blocking`] use no other thread in the whole process, so that a simulation replays.
pub fn run_blocking_work_in_place() {
    RUNS_IN_PLACE.store(true, Ordering::Relaxed);
}
