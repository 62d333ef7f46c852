//! Checks whether a name's database was deleted so recently that it can still be undeleted.
//!
//! The home cell records the deletions of all cells, so the answer does not depend on the cell that had the database.

use futures_util::future::BoxFuture;
use tidemark_catalogue::deletions;
use tidemark_host::Deadline;
use tidemark_protocol::{Failure, FailureKind, Term};

use crate::cluster::Cluster;
use crate::failures::unavailable;
use crate::home_requests::HomeRequest;
use crate::waits::HOME_TIMEOUT;

impl Cluster {
    /// Whether a deleted database of this name can still be undeleted. The result may miss a very recent deletion in another cell. It
    /// is exact once the home cell has granted the name again.
    pub fn was_deleted<'a>(
        &'a self,
        term: Term,
        name: &'a str,
    ) -> BoxFuture<'a, Result<bool, Failure>> {
        Box::pin(async move {
            if !self.uses_registry() {
                return self.was_deleted_here(name).await;
            }
            let question = HomeRequest::WasDeleted(name.to_owned());
            let asked = self.call_home(term, question, Deadline::after(HOME_TIMEOUT));
            asked.await.map_err(|failure| match failure.kind == FailureKind::BadRequest {
                true => unavailable(format!(
                    "database '{name}' was not created, because the home cell runs a version before 0.3.0: upgrade it"
                )),
                false => failure,
            })
        })
    }

    /// The home cell's side of `was_deleted`. Its own catalogue has the deletions from when it was the only cell.
    pub(crate) async fn was_deleted_anywhere(&self, name: &str) -> Result<bool, Failure> {
        let registry = self.registry();
        Ok(registry.was_deleted(name, self.clock.expiry_ms()).await?
            || self.was_deleted_here(name).await?)
    }

    async fn was_deleted_here(&self, name: &str) -> Result<bool, Failure> {
        let history_ms = u64::try_from(self.config.history.as_millis()).unwrap_or(u64::MAX);
        let horizon_ms = self.clock.expiry_ms().saturating_sub(history_ms);
        deletions::has_name(&*self.voter, name, horizon_ms).await
    }
}
