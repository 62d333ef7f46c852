//! Checks a new database's name against earlier databases: whether one of that name was deleted or erased, and whether one has the
//! name as its UUID.
//!
//! The home cell records the deletions of all cells, so the answer does not depend on the cell that had the database.

use futures_util::future::BoxFuture;
use tidemark_catalogue::{deletions, erasures};
use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure, LocalId, Term};

use crate::cluster::Cluster;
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
                return self.was_deleted_anywhere(name).await;
            }
            let question = HomeRequest::WasDeleted(name.to_owned());
            self.call_home(term, question, Deadline::after(HOME_TIMEOUT))
                .await
        })
    }

    /// The home cell's side of `was_deleted`. Its own catalogue has the deletions from when it was the only cell.
    pub(crate) async fn was_deleted_anywhere(&self, name: &str) -> Result<bool, Failure> {
        let erased = erasures::named(&*self.voter, name).await?;
        let (ids, uuids): (Vec<_>, Vec<_>) = erased.iter().map(|it| (it.id, it.uuid)).unzip();
        let now_ms = self.clock.expiry_ms();
        if self.uses_registry() && self.registry().was_deleted(name, now_ms, &uuids).await? {
            return Ok(true);
        }
        deletions::has_name(&*self.voter, name, self.history_horizon_ms(), &ids).await
    }

    /// Returns the time of the last erasure of a database of this name, unless the history would have expired since. Every cell
    /// records all erasures.
    pub async fn erased_ms(&self, name: &str) -> Result<Option<u64>, Failure> {
        let erased = erasures::named(&*self.voter, name).await?;
        let times = erased
            .iter()
            .filter_map(|it| it.erased_ms.or(it.deleted_ms));
        Ok(times.max().filter(|ms| *ms > self.history_horizon_ms()))
    }

    fn history_horizon_ms(&self) -> u64 {
        let history_ms = u64::try_from(self.config.history.as_millis()).unwrap_or(u64::MAX);
        self.clock.expiry_ms().saturating_sub(history_ms)
    }

    /// Whether a database of any cell has this UUID, or had it and is still on record.
    pub fn has_uuid(&self, term: Term, uuid: DatabaseId) -> BoxFuture<'_, Result<bool, Failure>> {
        Box::pin(async move {
            if !self.uses_registry() {
                return self.has_uuid_anywhere(uuid).await;
            }
            let question = HomeRequest::HasUuid(uuid);
            self.call_home(term, question, Deadline::after(HOME_TIMEOUT))
                .await
        })
    }

    /// The home cell's side of `has_uuid`.
    pub(crate) async fn has_uuid_anywhere(&self, uuid: DatabaseId) -> Result<bool, Failure> {
        let is_listed = self.catalogue()?.get(LocalId::first(uuid)).is_some();
        Ok(is_listed
            || (self.uses_registry() && self.registry().last_cell_of(uuid).await?.is_some())
            || deletions::has_id(&*self.voter, LocalId::first(uuid)).await?
            || erasures::is_erased(&*self.voter, uuid).await?)
    }
}
