//! Waits for a condition, with a deadline.

use std::time::{Duration, Instant};

/// The deadline for anything that does not depend on much work.
pub const SOON: Duration = Duration::from_secs(30);
/// Time between two polls.
const INTERVAL: Duration = Duration::from_millis(10);
/// Time between two polls that ask every node for its status. At the usual interval they would keep a core busy.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until `poll` returns a value. Panics after `deadline`, and names `what`.
pub async fn until<T>(what: &str, deadline: Duration, poll: impl AsyncFnMut() -> Option<T>) -> T {
    every(INTERVAL, what, deadline, poll).await
}

/// Calls [`until`] with the deadline [`SOON`].
pub async fn soon<T>(what: &str, poll: impl AsyncFnMut() -> Option<T>) -> T {
    until(what, SOON, poll).await
}

/// Like [`until`], with this time between two polls.
pub(crate) async fn every<T>(
    interval: Duration,
    what: &str,
    deadline: Duration,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> T {
    let started = Instant::now();
    let mut polls = tokio::time::interval(interval);
    loop {
        polls.tick().await;
        if let Some(found) = poll().await {
            return found;
        }
        let waited = started.elapsed();
        assert!(waited < deadline, "waited {waited:?} in vain for: {what}");
    }
}
