//! Lets a crowd wait outside Tokio's run queue, so that other work does not wait behind it.
//!
//! With thousands of busy clients, each pass through the run queue would take up to a second. A voter's handshake, a replica's
//! stream and a health check each need several passes. So only a few dozen requests may start per worker and pass, and the others
//! wait here in their order of arrival.
//!
//! A request uses up a permit as it starts. A task that has itself passed through the run queue replaces the permits. So the queue
//! advances as fast as the workers do, however long the started requests wait, and it refuses none. The limits on connections bound it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Semaphore;

const PERMITS_PER_WORKER: usize = 64;
/// How many permits one task replaces.
const BATCH: usize = 32;

#[derive(Debug)]
pub struct StartQueue {
    permits: Arc<Semaphore>,
    started: AtomicUsize,
}

impl StartQueue {
    pub(crate) fn new(workers: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(workers.max(1) * PERMITS_PER_WORKER)),
            started: AtomicUsize::new(0),
        }
    }

    /// Waits until the caller may start. It must poll this future whenever it is woken, or drop it.
    pub async fn wait(&self) {
        let permit = self.permits.acquire().await;
        permit.expect("the semaphore is never closed").forget();
        if self.started.fetch_add(1, Relaxed) % BATCH == BATCH - 1 {
            let permits = Arc::clone(&self.permits);
            tokio::spawn(async move {
                // A new task runs next on its worker. Yielding sends it to the back of the queue.
                tokio::task::yield_now().await;
                permits.add_permits(BATCH);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_work_overtakes_a_crowd_and_the_whole_crowd_starts() {
        const CROWD: usize = 4000;
        let queue = Arc::new(StartQueue::new(1));
        let mut crowd = tokio::task::JoinSet::new();
        for _ in 0..CROWD {
            let queue = Arc::clone(&queue);
            crowd.spawn(async move { queue.wait().await });
        }
        let other = tokio::spawn(async move { queue.started.load(Relaxed) });
        assert_eq!(other.await.expect("no panic"), PERMITS_PER_WORKER);
        assert_eq!(crowd.join_all().await.len(), CROWD);
    }
}
