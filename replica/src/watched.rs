//! A replica's copies, as change streams and watched queries see them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_engine::Listeners;
use tidemark_host::budget::Holder;
use tidemark_protocol::{CatalogueEntry, DatabaseId, Execute, Executed, Failure, Names, Sql};
use tidemark_watch::{Copies, CopyInfo, OpenCopy};
use tokio::time::Instant;

use crate::Replica;
use crate::config::REOPEN_TIMEOUT;
use crate::copy_status::{Condition, Status};

/// A copy counts as stale when its last proof of freshness is this old. An election takes less.
const STALE_AFTER: Duration = Duration::from_secs(4);

#[async_trait]
impl Copies for Replica {
    fn listeners(&self) -> &Arc<Listeners> {
        &self.state.resources.listeners
    }

    fn find(&self, database: DatabaseId) -> Option<CopyInfo> {
        let serving = self.state.serving(database)?;
        let (copy, catalogue) = (&serving.copy, &serving.catalogue);
        let freshness = copy.freshness();
        if freshness.is_refused_by_parent {
            return None;
        }
        let is_bound = |entry: &CatalogueEntry| entry.jurisdiction.is_some();
        let listed = catalogue.owned(copy.id()).map(is_bound);
        let has_jurisdiction = listed.or_else(|| self.state.demand.entry(database, is_bound))?;
        let position =
            copy.with_status(|status| status.position.filter(|_| status.damage().is_none()));
        // A new copy has no proof until its first probe is answered.
        let is_stale = match freshness.complete {
            Some(complete) => complete.elapsed() > STALE_AFTER,
            None => {
                !copy.stream().is_connected()
                    || !copy.stream().stalled_for().is_zero()
                    || copy.stalled_for() > STALE_AFTER
                    || copy.stream().probes.forecast().delay > STALE_AFTER
                    || copy.with_status(|it| {
                        matches!(it.condition, Condition::Resyncing | Condition::Damaged(_))
                    })
            }
        };
        let stale = is_stale.then(|| match copy.stream().is_connected() {
            true => "this replica has fallen behind its source, or does not hear from it",
            false => "this replica has lost its source",
        });
        Some(CopyInfo {
            id: copy.id(),
            key: *catalogue.bookmark_key(),
            position: position.filter(|_| copy.lacks_first_state(catalogue).is_none()),
            has_jurisdiction,
            leads: false,
            stale,
        })
    }

    fn name_of(&self, database: DatabaseId) -> Option<String> {
        self.name(database)
    }

    async fn open(&self, database: DatabaseId) -> Option<OpenCopy> {
        let serving = self.state.serving(database)?;
        let copy = &serving.copy;
        let is_open = || !copy.with_status(Status::asleep);
        let budget = &self.state.environment.budget;
        let files = budget.reserve_to_open(Holder::of(copy.id()), is_open).await;
        if files.is_none() && !is_open() {
            return None;
        }
        let open = copy.ensure_open(Instant::now() + REOPEN_TIMEOUT).await?;
        // An earlier read may have found a damaged page. If so, start the repair.
        copy.report_damage(&open.database);
        let is_whole = open.database.damage().is_none()
            && copy.lacks_first_state(&serving.catalogue).is_none();
        is_whole.then(|| OpenCopy::new(Arc::clone(&open.database), open))
    }

    async fn read(&self, request: Execute) -> Result<Executed, Failure> {
        self.execute(request).await
    }
}
