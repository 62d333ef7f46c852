//! A socket's background job, which may keep a database open. It is a separate task, so a slow client cannot stall it.

use std::sync::Arc;

use tidemark_protocol::Failure;
use tokio::sync::Notify;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// A handle to a background job. Dropping it cancels the job.
pub(super) struct Job<T>(oneshot::Receiver<T>);

impl<T: Send + 'static> Job<T> {
    /// Wakes `socket` when the work is done.
    pub(super) fn spawn(
        socket: &Arc<Notify>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        let (mut done, output) = oneshot::channel();
        let socket = Arc::clone(socket);
        tokio::spawn(async move {
            let output = tokio::select! {
                biased;
                () = done.closed() => return,
                output = work => output,
            };
            // Sending fails only if the job was cancelled.
            let _ = done.send(output);
            socket.notify_one();
        });
        Self(output)
    }

    /// Removes the job if it is done, and returns its output.
    pub(super) fn finish(job: &mut Option<Self>) -> Result<Option<T>, Failure> {
        match job.as_mut().map(|job| job.0.try_recv()) {
            Some(Ok(output)) => {
                *job = None;
                Ok(Some(output))
            }
            Some(Err(TryRecvError::Empty)) | None => Ok(None),
            Some(Err(TryRecvError::Closed)) => {
                Err(Failure::internal("a task of this socket has ended early"))
            }
        }
    }
}
