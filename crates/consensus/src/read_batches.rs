//! Lets many readers share one request to openraft's core.
//!
//! One request is in flight at a time. Readers that arrive meanwhile share the next one, because an answer is valid only for those
//! that arrived before the request was sent. A task on the readers' runtime sends it and wakes them, so the core wakes only that task.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The readers that wait for an answer of type `T`.
pub(crate) struct ReadBatches<T> {
    /// The answer for the batch whose request is not sent yet.
    next: Mutex<Option<watch::Receiver<Option<T>>>>,
    /// Held while a request is in flight.
    in_flight: tokio::sync::Mutex<()>,
}

impl<T> Default for ReadBatches<T> {
    fn default() -> Self {
        Self {
            next: Mutex::default(),
            in_flight: tokio::sync::Mutex::default(),
        }
    }
}

impl<T: Clone + Send + Sync + 'static> ReadBatches<T> {
    /// Returns the answer to a request that began after this call, or `None` if the runtime stops. Only the first reader of a batch
    /// calls `request`, whose future must do nothing until it is polled.
    pub(crate) async fn join<F>(self: &Arc<Self>, request: impl FnOnce() -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let begin = || {
            let (readers, answer) = watch::channel(None);
            tokio::spawn(Arc::clone(self).run(request(), readers));
            answer
        };
        let mut answer = self.next.lock().get_or_insert_with(begin).clone();
        let answered = answer.wait_for(Option::is_some).await.ok()?;
        (*answered).clone()
    }

    async fn run(
        self: Arc<Self>,
        request: impl Future<Output = T>,
        readers: watch::Sender<Option<T>>,
    ) {
        let _in_flight = self.in_flight.lock().await;
        *self.next.lock() = None;
        tokio::select! {
            biased;
            () = readers.closed() => {}
            answer = request => drop(readers.send_replace(Some(answer))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn readers_that_arrive_during_a_request_share_the_next_one() {
        let batches = &Arc::new(ReadBatches::<u32>::default());
        let read = |arrival: u32| async move {
            sleep(SECOND * arrival).await;
            let request = move || async move {
                sleep(SECOND * 10).await;
                arrival
            };
            batches.join(request).await
        };
        let answers = join_all([0, 1, 2, 9, 11].map(read)).await;
        assert_eq!(answers, [0, 1, 1, 1, 11].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn request_ends_when_its_readers_have_left() {
        let batches = Arc::new(ReadBatches::<u32>::default());
        assert!(timeout(SECOND, batches.join(pending::<u32>)).await.is_err());
        let next = timeout(SECOND, batches.join(|| ready(7))).await;
        assert_eq!(next, Ok(Some(7)));
    }
}
