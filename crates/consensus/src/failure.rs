//! The first fatal error of consensus on this node.

use std::sync::Arc;

use tidemark_host::{TaskFailure, Tasks};
use tidemark_protocol::with_causes;
use tokio::sync::watch;

/// The first fatal error of the log, the state machine or openraft's core task. It is never cleared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failure {
    first: Arc<watch::Sender<Option<Arc<str>>>>,
}

impl Failure {
    /// Records `error` with its causes, unless there is one already.
    pub(crate) fn set(&self, what: &str, error: &(dyn std::error::Error + 'static)) {
        let text = describe(what, error);
        self.first.send_if_modified(|first| {
            let unset = first.is_none();
            if unset {
                tracing::error!(error = text, "consensus failed");
                *first = Some(text.into());
            }
            unset
        });
    }

    /// Spawns a task whose panic is recorded here.
    pub(crate) fn spawn(
        &self,
        tasks: &Tasks,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let failure = self.clone();
        tasks.spawn(name, async move {
            if let Err(error) = TaskFailure::catch(name, task).await {
                failure.set("consensus stopped", &error);
            }
        });
    }

    pub(crate) fn get(&self) -> Option<Arc<str>> {
        self.first.borrow().clone()
    }

    pub(crate) fn is_set(&self) -> bool {
        self.first.borrow().is_some()
    }

    /// Resolves when an error is recorded.
    pub(crate) async fn wait(&self) -> Arc<str> {
        let mut changes = self.first.subscribe();
        let first = changes
            .wait_for(Option::is_some)
            .await
            .expect("self holds the sender");
        first.clone().expect("waited for it")
    }
}

/// Joins `what`, the error and its causes into one sentence.
pub(crate) fn describe(what: &str, error: &(dyn std::error::Error + 'static)) -> String {
    format!("{what}: {}", with_causes(error))
}
