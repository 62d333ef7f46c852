//! Timeouts for long work on a whole database, which fails if it stalls.

use std::pin::pin;
use std::time::Duration;

use tidemark_host::Deadline;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::{Failure, FailureKind};
use tokio::time::{Instant, timeout};

use crate::failures::within;

/// The interval between progress checks.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A commit reports no progress, so a restore's commit gets one extra second per this many pages (1 MiB).
const PAGES_PER_SECOND_MIN: u64 = 256;

/// Returns the deadline for committing a transaction of this many pages.
pub(crate) fn commit_deadline(deadline: Deadline, pages: usize) -> Deadline {
    at_most(
        deadline,
        DEADLINE_MAX + Duration::from_secs(pages as u64 / PAGES_PER_SECOND_MIN),
    )
}

/// Caps the deadline for a step that cannot report progress.
pub(crate) fn step_deadline(deadline: Deadline) -> Deadline {
    at_most(deadline, DEADLINE_MAX)
}

/// A deadline that is at most `limit` away.
pub(crate) fn at_most(deadline: Deadline, limit: Duration) -> Deadline {
    std::cmp::min_by_key(deadline, Deadline::after(limit), |it| it.expires)
}

/// Waits for `work` until the deadline, or until `progress` has not changed for [`DEADLINE_MAX`]. The work must change nothing,
/// because the timeout error reports that nothing changed.
pub(crate) async fn with_stall_timeout<F: Future>(
    deadline: Deadline,
    progress: impl Fn() -> u64,
    work: F,
) -> Result<F::Output, Failure> {
    let mut work = pin!(within(deadline, work));
    let (mut seen, mut moved) = (progress(), Instant::now());
    while moved.elapsed() < DEADLINE_MAX {
        if let Ok(output) = timeout(CHECK_EVERY, &mut work).await {
            return output;
        }
        let now = progress();
        if now != seen {
            (seen, moved) = (now, Instant::now());
        }
    }
    let text = format!(
        "the work made no progress for {DEADLINE_MAX:?}, and changed nothing: check the leader's disk and log, and try again"
    );
    Err(Failure::new(FailureKind::Deadline, text))
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_hour_of_work_ends_early_only_if_it_stands_still_or_has_a_deadline() {
        let minutes = |count: u64| Duration::from_secs(60 * count);
        for (limit, moves, ends) in [(99, 99, 60), (99, 30, 32), (99, 0, 2), (1, 99, 1)] {
            let begun = Instant::now();
            let progress = || moves.min(begun.elapsed().as_secs() / 60);
            let deadline = Deadline::after(minutes(limit));
            let outcome = with_stall_timeout(deadline, progress, sleep(minutes(60))).await;
            assert_eq!(
                (outcome.is_ok(), begun.elapsed()),
                (ends == 60, minutes(ends))
            );
        }
    }
}
