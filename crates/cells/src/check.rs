//! While a voter was down or paused, its cell may have been recovered on other machines, or its disk reset to an old copy. So a
//! leader delays its responses until it has checked for both with the other cells.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidemark_host::BootInstant;
use tidemark_protocol::{Failure, FailureKind, Term};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failures::unavailable;
use crate::waits::ROUND_TIMEOUT;

/// After a pause of the process or the machine this long, the cell may have been replaced. A rejoin waits equally long for old voters to respond.
pub(crate) const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// How often the process records a timestamp, to detect pauses.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for the check: one round of requests to the other cells, and the comparison.
const CHECK_TIMEOUT: Duration = ROUND_TIMEOUT.saturating_add(Duration::from_secs(1));

/// Whether this voter has checked that its cell was not replaced. A cluster of one cell always passes.
#[derive(Debug)]
pub struct ReplacementCheck {
    is_required: AtomicBool,
    state: watch::Sender<State>,
    /// The reason why this cell must never serve again.
    failure: OnceLock<Failure>,
}

#[derive(Clone, Copy, Debug)]
struct State {
    /// Whether the other cells were queried since the start or the last pause, and none reported this cell as replaced.
    has_queried_cells: bool,
    /// The last term in which this voter compared the other cells' responses with its newest catalogue.
    compared: Option<Term>,
    ran_at: BootInstant,
}

impl State {
    fn unchecked() -> Self {
        Self {
            has_queried_cells: false,
            compared: None,
            ran_at: BootInstant::now(),
        }
    }

    fn passes(&self, term: Option<Term>) -> bool {
        self.has_queried_cells && self.compared >= term && self.ran_at.elapsed() < PAUSE_THRESHOLD
    }
}

impl Default for ReplacementCheck {
    fn default() -> Self {
        Self {
            is_required: AtomicBool::new(false),
            state: watch::Sender::new(State::unchecked()),
            failure: OnceLock::new(),
        }
    }
}

impl ReplacementCheck {
    /// Enables the check, because the cluster has several cells.
    pub fn require(&self) {
        self.is_required.store(true, Ordering::Release);
    }

    /// Whether the leader of `term` may accept requests. With `None`: whether it may answer requests already accepted.
    pub fn has_passed(&self, term: Option<Term>) -> bool {
        self.failure.get().is_none()
            && (!self.is_required.load(Ordering::Acquire) || self.state.borrow().passes(term))
    }

    /// Like [`Self::has_passed`], but waits for a check that is running.
    pub async fn passes(&self, term: Option<Term>) -> bool {
        if self.has_passed(term) {
            return true;
        }
        // Boxed, so that this future does not enlarge the future of every request.
        Box::pin(timeout(CHECK_TIMEOUT, self.wait_for_result(term))).await == Ok(true)
    }

    /// Returns the result of a request, unless the cell may have been replaced while this process was paused in the middle of it. A
    /// success then becomes an unknown outcome. Call this last, after every other wait.
    pub async fn ok_unless_replaced<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        // A failure that invites a retry says nothing about the cell's state.
        if result.as_ref().is_err_and(|it| it.kind.retryable()) || self.passes(None).await {
            return result;
        }
        let why = self.failure();
        let why = why.unwrap_or_else(|| unavailable("this cell may have been replaced"));
        if result.is_err() {
            return Err(why);
        }
        let text = format!("the outcome is unknown, because {}", why.message);
        Err(Failure::new(FailureKind::Unknown, text))
    }

    /// Waits for the end of the check, and returns whether it has passed.
    pub(crate) async fn wait_for_result(&self, term: Option<Term>) -> bool {
        let mut changes = self.state.subscribe();
        while !self.has_passed(term) {
            if self.failure.get().is_some() || changes.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns why this cell must never serve again, if it is known.
    pub fn failure(&self) -> Option<Failure> {
        self.failure.get().cloned()
    }

    /// Resolves once the check has failed.
    pub(crate) async fn wait_for_failure(&self) {
        let mut changes = self.state.subscribe();
        while self.failure.get().is_none() && changes.changed().await.is_ok() {}
    }

    pub(crate) fn begin(&self) {
        self.state.send_replace(State::unchecked());
    }

    pub(crate) fn pass(&self, term: Option<Term>) {
        self.state.send_modify(|state| {
            (state.has_queried_cells, state.compared) = (true, term.max(state.compared));
        });
    }

    pub(crate) fn fail(&self, failure: Failure) {
        let message = failure.to_string();
        if self.failure.set(failure).is_ok() {
            tracing::error!("{message}");
            self.state.send_modify(|_| {});
        }
    }

    /// Resolves when the process resumes after a pause. A request may run before this wakes, so `has_passed` checks too.
    pub(crate) async fn wait_for_pause(&self) {
        let mut has_run = true;
        while has_run {
            sleep(TICK_INTERVAL).await;
            self.state.send_if_modified(|state| {
                let now = BootInstant::now();
                has_run = now - state.ran_at < PAUSE_THRESHOLD;
                if has_run {
                    state.ran_at = now;
                }
                false
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failures::replaced;

    #[tokio::test(start_paused = true)]
    async fn each_term_and_each_pause_need_a_new_check_once_there_are_cells() {
        let (check, first, second) = (ReplacementCheck::default(), Some(Term(1)), Some(Term(2)));
        assert!(check.has_passed(first));
        check.require();
        assert!(!check.has_passed(None));
        check.pass(first);
        assert!(check.has_passed(first));
        assert!(!check.has_passed(second));

        assert!(
            timeout(10 * PAUSE_THRESHOLD, check.wait_for_pause())
                .await
                .is_err()
        );
        assert!(check.has_passed(first));
        tokio::time::advance(PAUSE_THRESHOLD).await;
        assert!(!check.has_passed(None));
        check.wait_for_pause().await;
        assert!(!check.passes(first).await);

        check.begin();
        check.pass(second);
        check.fail(replaced(tidemark_protocol::CellId::HOME));
        assert!(!check.wait_for_result(second).await);
    }
}
