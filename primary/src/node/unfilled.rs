//! What requests to a branch wait for while its content is on its way.

use std::pin::pin;
use std::time::Duration;

use tidemark_protocol::{Catalogue, Failure, Seq};
use tokio::time::{Instant, timeout_at};

use super::exporting::leaving;
use crate::cell::Primary;
use crate::pipeline::Line;

/// How often a request that waits makes sure that there is still something to wait for.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Whether it is a branch whose files here lack their content.
pub(super) fn is_unfilled(catalogue: &Catalogue, line: &Line) -> bool {
    catalogue.origin(line.id()).is_some() && is_empty(line)
}

/// Whether its files are not known to hold any transaction.
pub(super) fn is_empty(line: &Line) -> bool {
    let position = line.database().position();
    position.is_none_or(|at| at.seq == Seq::ZERO)
}

impl Primary {
    /// Waits until readers see the content of a branch, in its files or in its origin.
    pub(super) async fn readable(&self, line: &Line, expires: Instant) -> Result<(), Failure> {
        let is_met = || line.database().shown().is_some() || !is_empty(line);
        self.wait_for_branch(line, expires, is_met).await
    }

    /// Waits until the files of a branch have its content.
    pub(super) async fn filled(&self, line: &Line, expires: Instant) -> Result<(), Failure> {
        self.wait_for_branch(line, expires, || !is_empty(line))
            .await
    }

    /// Only the leader waits. Whatever the failure, nothing happened.
    async fn wait_for_branch(
        &self,
        line: &Line,
        expires: Instant,
        is_met: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        loop {
            let mut advanced = pin!(line.advanced());
            // Before the look: what comes after it wakes.
            advanced.as_mut().enable();
            if is_met() {
                return Ok(());
            }
            if line.is_leaving() {
                return Err(leaving(line));
            }
            let now = Instant::now();
            if now >= expires || !self.serves() {
                return Err(Failure::unfilled(line.id()));
            }
            // Late or not, the next look decides.
            let _ = timeout_at(expires.min(now + LOOK_AGAIN), advanced).await;
        }
    }
}
