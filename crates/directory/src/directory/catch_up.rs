//! Waits until a node's own copy of a catalogue has what its leader has now.

use std::time::Duration;

use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure, Position};
use tokio::sync::watch;

use super::Directory;

/// This is shorter than the deadline of the caller, so that time is left for the wait.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

impl Directory {
    /// Asks for the position of the catalogue that lists a database. If that is the catalogue of this node's cell, waits until
    /// `read_at` has reached it. Otherwise fails while this node's copy still `is_listed`. The caller sets a deadline.
    pub async fn catch_up(
        &self,
        database: DatabaseId,
        mut read_at: watch::Receiver<Option<Position>>,
        is_listed: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let (id, deadline) = (database.to_string(), Deadline::after(LOOKUP_TIMEOUT));
        let found = self.find(&id, deadline).await?;
        let is_current = match found.filter(|it| it.cell == self.own()) {
            Some(it) => {
                let reached = read_at.wait_for(|at| at.is_some_and(|at| at.reached(&it.catalogue)));
                reached.await.is_ok()
            }
            None => !is_listed(),
        };
        (is_current.then_some(())).ok_or_else(|| Failure::unavailable("this node lags behind"))
    }
}
