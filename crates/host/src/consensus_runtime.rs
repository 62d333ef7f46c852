//! The threads that a voter keeps for Raft.
//!
//! Tokio runs its tasks in turn, so on the clients' runtime a heartbeat would wait behind every request. Raft's tasks, its timers and
//! the connections between voters therefore have a runtime of their own, which runs no client's request. The kernel gives each of its
//! threads as much processor time as a worker of the clients, and three times as much as a SQL thread.

use std::cell::Cell;
use std::io;
use std::panic::resume_unwind;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, JoinSet};

/// The second thread sends heartbeats while the first encodes or applies large entries.
const THREADS: usize = 2;

thread_local! {
    static IS_CONSENSUS_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Owns the threads. Dropping it cancels their tasks.
#[derive(Debug)]
pub struct ConsensusThreads(Option<Runtime>);

impl ConsensusThreads {
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("consensus")
            .on_thread_start(|| IS_CONSENSUS_THREAD.set(true))
            .enable_all()
            .build()?;
        Ok(Self(Some(runtime)))
    }

    pub fn runtime(&self) -> ConsensusRuntime {
        ConsensusRuntime(self.0.as_ref().map(Runtime::handle).cloned())
    }
}

impl Drop for ConsensusThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs tasks on the [`ConsensusThreads`]. The default uses the caller's runtime instead, as a simulation must.
#[derive(Clone, Debug, Default)]
pub struct ConsensusRuntime(Option<Handle>);

impl ConsensusRuntime {
    /// Whether the calling thread works for consensus alone.
    #[inline]
    pub fn is_current() -> bool {
        IS_CONSENSUS_THREAD.get()
    }

    /// Wraps the body of a new thread, so that it works for consensus if the calling thread does.
    pub fn inherit(body: impl FnOnce() + Send) -> impl FnOnce() + Send {
        let is_consensus = Self::is_current();
        move || {
            IS_CONSENSUS_THREAD.set(is_consensus);
            body();
        }
    }

    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.0.clone().unwrap_or_else(Handle::current).spawn(future)
    }

    /// Runs `future` for as long as the caller waits. Returns `None` if the threads have stopped.
    pub async fn run<F>(&self, future: F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let Some(runtime) = &self.0 else {
            return Some(future.await);
        };
        let mut task = JoinSet::new();
        task.spawn_on(future, runtime);
        match task.join_next().await? {
            Ok(output) => Some(output),
            Err(error) => resume_unwind(error.try_into_panic().ok()?),
        }
    }
}
