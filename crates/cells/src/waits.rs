//! Timeouts and retries for requests between cells.

use std::time::Duration;

use tidemark_host::Backoff;
use tidemark_protocol::Failure;
use tokio::time::sleep;

/// How long a request waits for the home. An election there usually takes less.
pub(crate) const HOME_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(20);

pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The timeout for asking another cell whether this cell was replaced.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest time until a running voter notices that its cell was replaced: one poll, the pause, and a slow response.
pub(crate) const PROPAGATION_DELAY: Duration =
    ROUND_TIMEOUT.saturating_add(PAUSE_MAX.saturating_mul(4));

/// Runs `step` in an endless loop, and backs off after a failure.
pub(crate) async fn repeat<F: Future<Output = Result<(), Failure>>>(
    work: &str,
    step: impl Fn() -> F,
) {
    loop {
        retry(work, &step).await;
    }
}

/// Runs `step` until it succeeds. Backs off after each failure, and logs the first one.
pub(crate) async fn retry<F: Future<Output = Result<(), Failure>>>(
    work: &str,
    step: impl Fn() -> F,
) {
    let mut failing = None;
    while let Err(error) = step().await {
        let backoff = failing.get_or_insert_with(|| {
            tracing::warn!(%error, "cannot {work}; trying again");
            Backoff::new(PAUSE_MIN, PAUSE_MAX)
        });
        sleep(backoff.pause()).await;
    }
}
