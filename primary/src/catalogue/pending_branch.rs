//! Makes requests wait for a *pending* branch: a new database that the catalogue lists, but whose pages are not copied yet.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::Catalogue;
use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure};
use tokio::time::{Instant, timeout_at};

use super::CatalogueView;
use crate::pipeline::DatabaseHandle;

/// How often a waiting request checks that the branch is still open and this node still leads.
const CHECK_EVERY: Duration = Duration::from_millis(100);

pub(crate) fn is_pending(catalogue: &Catalogue, handle: &DatabaseHandle) -> bool {
    catalogue.origin(handle.id()).is_some() && handle.is_empty()
}

impl CatalogueView {
    /// Opens a database that `catalogue` lists. If it is a pending branch, waits for its content.
    pub(crate) async fn open_listed(
        &self,
        catalogue: &Catalogue,
        uuid: DatabaseId,
        deadline: Deadline,
    ) -> Result<Arc<DatabaseHandle>, Failure> {
        let entry = catalogue.owned(catalogue.local(uuid));
        let database = entry.ok_or_else(|| Failure::no_database(uuid))?.id;
        let handle = self.databases.handle_as(database, Some(uuid)).await?;
        if is_pending(catalogue, &handle) {
            Box::pin(self.wait_filled(&handle, deadline)).await?;
        }
        Ok(handle)
    }

    /// Waits until the files of a branch have its content. Only the leader waits. After any failure, the request has had no
    /// effect.
    pub(crate) async fn wait_filled(
        &self,
        handle: &DatabaseHandle,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        loop {
            let mut advanced = pin!(handle.advanced());
            // Register for the notification before the check, so that every later change wakes this task.
            advanced.as_mut().enable();
            if !handle.is_empty() {
                return Ok(());
            }
            if handle.is_closing() {
                return Err(handle.closing_failure());
            }
            let now = Instant::now();
            if now >= deadline.expires || !self.tracker.serves() {
                return Err(Failure::unfilled(handle.uuid()));
            }
            // Ignore a timeout: the next iteration checks the deadline.
            let _ = timeout_at(deadline.expires.min(now + CHECK_EVERY), advanced).await;
        }
    }
}
