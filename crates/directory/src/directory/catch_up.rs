//! Waits until a node's own copy of a catalogue has what its leader has now.

use std::time::Duration;

use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure, Position};
use tokio::sync::watch;

use super::Directory;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

impl Directory {
    /// Asks for the position of the catalogue that lists a database. If that is the catalogue of this node's cell, waits until
    /// `read_at` has reached it, and returns true. The caller sets a deadline.
    pub async fn wait_until_listed(
        &self,
        database: DatabaseId,
        mut read_at: watch::Receiver<Option<Position>>,
    ) -> Result<bool, Failure> {
        let found = self
            .find(&database.to_string(), Deadline::after(LOOKUP_TIMEOUT))
            .await?;
        let Some(listing) = found.filter(|it| it.cell == self.own()) else {
            return Ok(false);
        };
        let reached = read_at.wait_for(|at| at.is_some_and(|at| at.reached(&listing.catalogue)));
        Ok(reached.await.is_ok())
    }
}
