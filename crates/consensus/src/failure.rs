//! The first error that this node's consensus cannot survive. It stays.

use std::fmt;
use std::sync::Arc;

use tidemark_host::TaskFailure;
use tidemark_protocol::with_causes;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Set once, by whoever fails first: the log, the machine, the core task.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    first: Arc<watch::Sender<Option<Fatal>>>,
}

/// What made consensus stop.
#[derive(Clone, Debug)]
pub(crate) struct Fatal(Arc<str>);

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Failure {
    pub(crate) fn new() -> Self {
        Self {
            first: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Records `error` with its causes, unless there is one already.
    pub(crate) fn set(&self, what: &str, error: &(dyn std::error::Error + 'static)) {
        let text = describe(what, error);
        self.first.send_if_modified(|first| {
            let unset = first.is_none();
            if unset {
                tracing::error!(error = text, "consensus failed");
                *first = Some(Fatal(text.into()));
            }
            unset
        });
    }

    /// Spawns a task whose panic is recorded here.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let failure = self.clone();
        tokio::spawn(async move {
            if let Err(error) = TaskFailure::catch(name, task).await {
                failure.set("consensus stopped", &error);
            }
        })
    }

    pub(crate) fn get(&self) -> Option<Fatal> {
        self.first.borrow().clone()
    }

    pub(crate) fn is_set(&self) -> bool {
        self.first.borrow().is_some()
    }

    /// Resolves when there is one.
    pub(crate) async fn wait(&self) -> Fatal {
        let mut changes = self.first.subscribe();
        let first = changes
            .wait_for(Option::is_some)
            .await
            .expect("self holds the sender");
        first.clone().expect("waited for it")
    }
}

/// `what`, the error and its causes, as one sentence.
pub(crate) fn describe(what: &str, error: &(dyn std::error::Error + 'static)) -> String {
    format!("{what}: {}", with_causes(error))
}
