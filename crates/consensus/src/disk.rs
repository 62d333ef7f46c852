//! The handles through which consensus works on its files. A simulation replaces them.

use std::io;
use std::sync::Arc;

use tidemark_host::{SlowDisk, Threads, on_thread};

/// The threads and the disk that consensus uses for its files.
#[derive(Clone, derive_more::Debug)]
#[debug("Disk")]
pub struct Disk {
    /// The threads for work that blocks.
    pub threads: Arc<dyn Threads>,
    /// A simulated disk that decides when the log is flushed. With `None`, the log's thread flushes at once.
    pub slow: Option<Arc<dyn SlowDisk>>,
}

impl Disk {
    /// Runs a blocking job on a thread that is not a Tokio worker.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let done = on_thread(&*self.threads, job).await;
        done.ok_or_else(|| io::Error::other("a thread that works on files panicked"))
    }
}
