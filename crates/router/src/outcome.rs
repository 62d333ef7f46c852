//! Waits for work that may write. Once it has started, a timeout or panic must be reported as an unknown outcome.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use tidemark_host::panic_text;
use tidemark_protocol::{Failure, FailureKind};
use tokio::time::timeout;
use tracing::error;

/// A node answers by the deadline that it was given. The gateway waits this much longer before it gives up.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);

/// Waits for `work`, which may change something. If it panics or overruns `deadline`, the outcome is unknown.
///
/// Boxes `work` before anything is awaited: a node's future is large, and each frame around it would hold it once more.
pub fn await_outcome<T>(
    deadline: Duration,
    work: impl Future<Output = Result<T, Failure>>,
) -> impl Future<Output = Result<T, Failure>> {
    let guarded = AssertUnwindSafe(Box::pin(work)).catch_unwind();
    async move {
        match timeout(deadline.saturating_add(DEADLINE_GRACE), guarded).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(panic)) => {
                error!(panic = panic_text(&*panic), "node panicked at work");
                Err(unknown("the node failed during the request"))
            }
            Err(_) => Err(unknown("the node did not answer by the deadline")),
        }
    }
}

/// Returns a failure that says why the outcome is unknown.
pub fn unknown(reason: impl std::fmt::Display) -> Failure {
    Failure::new(
        FailureKind::Unknown,
        format!("{reason}; whether it took effect is unknown"),
    )
}
