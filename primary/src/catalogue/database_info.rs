//! Describes databases for the API.

use std::time::Duration;

use tidemark_host::Deadline;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::{Catalogue, CatalogueEntry, Failure, PAGE_SIZE, Region};

use super::CatalogueView;
use super::pending_branch::is_pending;
use crate::failures::read_failure;

/// How long a request waits until a pending branch can be read, and so measured.
const SIZE_WAIT: Duration = Duration::from_secs(10);

/// Describes a database from the catalogue alone, as if it were empty.
pub(crate) fn describe(
    catalogue: &Catalogue,
    entry: &CatalogueEntry,
    leader_region: Option<Region>,
) -> DatabaseInfo {
    DatabaseInfo {
        uuid: entry.uuid,
        name: entry.name.clone(),
        created_at: entry.created_at.clone(),
        primary_location_hint: entry.primary_location_hint.clone(),
        jurisdiction: entry.jurisdiction.clone(),
        replicated: entry.replicated,
        file_size: PAGE_SIZE as u64,
        num_tables: 0,
        primary_region: leader_region.unwrap_or_else(|| catalogue.primary_region().clone()),
        cell: catalogue.cells().map(|cells| cells.own),
        first_region: catalogue.primary_region().clone(),
    }
}

impl CatalogueView {
    /// Adds the size of this node's copy to a description.
    pub(crate) async fn measure(
        &self,
        catalogue: &Catalogue,
        mut info: DatabaseInfo,
    ) -> Result<DatabaseInfo, Failure> {
        let handle = self.databases.handle(catalogue.local(info.uuid)).await?;
        if is_pending(catalogue, &handle) {
            self.wait_filled(&handle, Deadline::after(SIZE_WAIT))
                .await?;
        }
        info.file_size = handle.database().file_size();
        let tables = handle.database().table_count();
        info.num_tables = tables.map_err(|error| read_failure(error, Duration::ZERO))?;
        Ok(info)
    }
}
