//! How long the work between cells waits, and how it tries again.

use std::time::Duration;

use tidemark_host::Backoff;
use tidemark_protocol::Failure;
use tokio::time::sleep;

/// How long a request waits for the home. An election there usually takes less.
pub(crate) const HOME_WAIT: Duration = Duration::from_secs(4);

pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(20);

pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How long a round waits for a cell that is silent or elects a leader. It does not wait for one that refuses connections.
pub(crate) const ROUND_WAIT: Duration = Duration::from_secs(3);

/// A running voter hears within this time what another cell knows: the rest of a round, the pause, and a slow answer.
pub(crate) const NEWS_WAIT: Duration = ROUND_WAIT.saturating_add(PAUSE_MAX.saturating_mul(4));

/// Runs `step` for ever. It pauses after a failure, and logs the first of each series.
pub(crate) async fn repeat<F: Future<Output = Result<(), Failure>>>(
    work: &str,
    step: impl Fn() -> F,
) {
    let mut failing = None;
    loop {
        let Err(error) = step().await else {
            failing = None;
            continue;
        };
        let backoff = failing.get_or_insert_with(|| {
            tracing::warn!(%error, "cannot {work}; trying again");
            Backoff::new(PAUSE_MIN, PAUSE_MAX)
        });
        sleep(backoff.pause()).await;
    }
}
