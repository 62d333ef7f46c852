//! The background tasks of a node. The node shuts down when one of them fails.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::ConsensusRuntime;

/// A background task has failed, and its node cannot go on without it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the task '{task}' {cause}")]
pub struct TaskFailure {
    task: &'static str,
    cause: String,
}

impl TaskFailure {
    /// Runs `work`, and turns its panic into a failure of the task with this name.
    pub async fn catch(task: &'static str, work: impl Future<Output = ()>) -> Result<(), Self> {
        // The node shuts down after a panic, so no code relies on what the task left half done.
        let ended = AssertUnwindSafe(work).catch_unwind().await;
        ended.map_err(|panic| Self {
            task,
            cause: format!("panicked: {}", panic_text(&*panic)),
        })
    }
}

pub fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no text")
}

/// The background tasks of a node, and the first failure among them. Clones share both.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    failure: Arc<watch::Sender<Option<TaskFailure>>>,
    running: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl Tasks {
    /// Spawns a task that runs as long as the node. Its panic is recorded as the node's failure.
    pub fn spawn(&self, task: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&ConsensusRuntime::default(), task, work);
    }

    /// Like [`Self::spawn`], for a task that must not wait behind clients.
    pub fn spawn_on(
        &self,
        runtime: &ConsensusRuntime,
        task: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.running
            .lock()
            .push(runtime.spawn(self.watch(task, work)));
    }

    /// Ends all spawned tasks at their next `await`.
    pub fn abort(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        running.iter().for_each(JoinHandle::abort);
    }

    /// Waits until all spawned tasks have returned. The caller must have signalled them to stop.
    pub async fn join(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        for task in running {
            // A panic is reported by `failed`.
            let _ = task.await;
        }
    }

    /// Runs `work` and records its panic. It is for short tasks, which the caller spawns itself.
    pub fn watch<F: Future<Output = ()>>(
        &self,
        task: &'static str,
        work: F,
    ) -> impl Future<Output = ()> + use<F> {
        let tasks = self.clone();
        // Boxed, because each enclosing `async` frame would otherwise store another copy of the future.
        let work = Box::pin(work);
        async move {
            if let Err(TaskFailure { task, cause }) = TaskFailure::catch(task, work).await {
                tasks.fail(task, cause);
            }
        }
    }

    /// Records that a task has failed. `cause` completes the sentence "the task …".
    pub fn fail(&self, task: &'static str, cause: String) {
        let failure = TaskFailure { task, cause };
        tracing::error!(%failure, "this node cannot go on");
        self.failure.send_modify(|first| {
            first.get_or_insert(failure);
        });
    }

    /// Resolves with the first failure.
    pub async fn failed(&self) -> TaskFailure {
        let mut changes = self.failure.subscribe();
        let first = changes.wait_for(Option::is_some).await;
        let first = first.expect("self holds the sender").clone();
        first.expect("it was waited for")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_panic_is_reported_with_its_task_and_a_return_is_not() {
        let tasks = Tasks::default();
        tasks.watch("done", async {}).await;
        assert_eq!(tasks.failed().now_or_never(), None);
        for task in ["first", "second"] {
            tasks.watch(task, async { panic!("in {task}") }).await;
        }
        let failure = tasks.failed().await.to_string();
        assert_eq!(failure, "the task 'first' panicked: in first");
    }
}
