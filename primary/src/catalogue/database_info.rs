//! Describes databases for the API.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_catalogue::Catalogue;
use tidemark_directory::Listing;
use tidemark_engine::{Control, Database, ReadError};
use tidemark_host::Deadline;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, Failure, LocalId, Region};

use super::CatalogueView;
use super::pending_branch::is_pending;
use crate::failures::{not_leading, read_failure};

/// How long a request for the size of a new branch waits for the branch's pages to be copied.
const BRANCH_FILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a listing waits for this node's view of the catalogue to reach the position sent to replicas.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the tables of a database may be counted.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes a database from the catalogue alone, as if it were empty.
pub(crate) fn describe(
    catalogue: &Catalogue,
    entry: &CatalogueEntry,
    leader_region: Option<Region>,
) -> DatabaseInfo {
    let cell = catalogue.cells().map(|cells| cells.own);
    DatabaseInfo {
        primary_region: leader_region.unwrap_or_else(|| catalogue.primary_region().clone()),
        ..DatabaseInfo::of_entry(entry, cell, catalogue.primary_region())
    }
}

impl CatalogueView {
    /// Describes a visible database for nodes that lack this catalogue.
    pub(crate) async fn listing(&self, database: LocalId) -> Result<Listing, Failure> {
        let visible = |catalogue: &Catalogue| {
            let entry = catalogue.get(database).filter(|entry| entry.is_visible());
            entry
                .cloned()
                .ok_or_else(|| Failure::no_database(database.uuid_if_first()))
        };
        visible(&*self.require()?)?;
        let handle = self.databases.handle(database).await?;
        let feed = &self.databases.context.feed;
        let shipped = feed.newest(LocalId::CATALOGUE).ok_or_else(not_leading)?;
        // Wait for the catalogue view to catch up: replicas may see a new entry first, and request its listing at once.
        let mut position = self.position.subscribe();
        let is_read = position.wait_for(|at| at.is_some_and(|at| at.reached(&shipped)));
        drop(Deadline::after(CATCH_UP_TIMEOUT).timeout(is_read).await);
        let catalogue = self.require()?;
        Ok(Listing {
            cluster: catalogue.cluster(),
            cell: catalogue.cells().map_or(CellId::HOME, |cells| cells.own),
            entry: visible(&catalogue)?,
            origin: catalogue.origin(database),
            epoch_ends: catalogue.epoch_ends(database),
            file_size: handle.database().file_size(),
            position: feed.newest(database).unwrap_or_else(|| handle.durable()),
            catalogue: feed.newest(LocalId::CATALOGUE).ok_or_else(not_leading)?,
        })
    }

    /// Adds the size of this node's copy to a description.
    pub(crate) async fn measure(
        &self,
        catalogue: &Catalogue,
        mut info: DatabaseInfo,
    ) -> Result<DatabaseInfo, Failure> {
        let local = catalogue.local(info.uuid);
        let handle = self.databases.handle_as(local, Some(info.uuid)).await?;
        if is_pending(catalogue, &handle) {
            self.wait_filled(&handle, Deadline::after(BRANCH_FILL_TIMEOUT))
                .await?;
        }
        info.file_size = handle.database().file_size();
        let unread = |error| read_failure(error, info.uuid, COUNT_TIMEOUT);
        info.num_tables = self
            .count_tables(handle.database())
            .await?
            .map_err(unread)?;
        let default = self.databases.context.database_bytes_max;
        info.default_size_limit = default.filter(|_| info.size_limit.is_none());
        if info.size_limit.or(default).is_some() {
            let used = handle.database().used_size();
            info.used_size = Some(used.map_err(|error| unread(error.into()))?);
        }
        Ok(info)
    }

    /// Counts a small schema on this thread, so that a description does not wait behind long queries, and a large one on a SQL thread.
    async fn count_tables(
        &self,
        database: &Arc<Database>,
    ) -> Result<Result<u64, ReadError>, Failure> {
        let control = || Control::until(Instant::now() + COUNT_TIMEOUT);
        // Counting runs no step of SQLite, so any step limit only makes it refuse a large schema.
        let counted = database.table_count(&Control {
            steps_max: Some(0),
            ..control()
        });
        if !matches!(counted, Err(ReadError::Budget { .. })) {
            return Ok(counted);
        }
        let database = Arc::clone(database);
        let count = move || database.table_count(&control());
        self.databases.context.on_sql_thread(count).await
    }
}
