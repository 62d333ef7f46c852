//! How consensus works on its files: handles, so that a simulation can own threads and the speed of the disk.

use std::sync::Arc;
use std::{fmt, io};

use tidemark_host::{SlowDisk, Threads, on_thread};

/// What of the world the files of consensus are worked on with.
#[derive(Clone)]
pub struct Disk {
    /// Run what blocks.
    pub threads: Arc<dyn Threads>,
    /// Decides when the log is flushed. `None`: the log's thread does, at once.
    pub slow: Option<Arc<dyn SlowDisk>>,
}

impl Disk {
    /// Runs what blocks, beside the runtime.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let done = on_thread(&*self.threads, job).await;
        done.ok_or_else(|| io::Error::other("a thread that works on files panicked"))
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}
