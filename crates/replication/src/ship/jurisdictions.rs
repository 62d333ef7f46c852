//! Which databases a leader may ship to which regions, according to its catalogue.

use std::sync::Arc;

use parking_lot::RwLock;
use tidemark_catalogue::Catalogue;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, LocalId, Region, Regions};

use crate::feed::Feed;
use crate::source::Withheld;

/// The databases that may be sent to replicas, each with its jurisdiction, which restricts the regions that may store it.
///
/// An unlisted database is never sent, because it may have a jurisdiction that this node has not seen yet.
///
/// Removing a database from the list ends its subscriptions synchronously. The database may be moving to another cell, so later
/// replies to freshness probes must not report it as up to date.
#[derive(Debug)]
pub struct Jurisdictions {
    catalogue: RwLock<Option<Arc<Catalogue>>>,
    feed: Arc<Feed>,
}

impl Jurisdictions {
    pub(super) fn new(feed: Arc<Feed>) -> Self {
        Self {
            catalogue: RwLock::default(),
            feed,
        }
    }

    /// Adopts a newer catalogue. `changed` must name every database of the earlier one whose entry differs.
    pub fn adopt(&self, new: &Arc<Catalogue>, changed: impl Iterator<Item = LocalId>) {
        let mut catalogue = self.catalogue.write();
        let old = catalogue.replace(Arc::clone(new));
        let was_shipped = |id| old.as_ref().is_some_and(|old| shipped(old, id).is_some());
        for database in changed.filter(|id| was_shipped(*id) && shipped(new, *id).is_none()) {
            self.feed.withhold(database, Withheld::Dropped);
        }
    }

    /// Returns this cell's number, once the cluster has several.
    pub(super) fn cell(&self) -> Option<CellId> {
        Some(self.catalogue.read().as_ref()?.cells()?.own)
    }

    /// Returns whether the jurisdiction of a database allows a region, or `None` if the database is not sent at all.
    fn judge(&self, database: LocalId, region: &Region, regions: &Regions) -> Option<bool> {
        let catalogue = self.catalogue.read();
        let entry = shipped(catalogue.as_ref()?, database)?;
        Some(regions.allow(entry.jurisdiction.as_deref(), region))
    }

    /// Whether a node in `region` may hold this database. Every node may hold the catalogue.
    pub(crate) fn allow_region(
        &self,
        database: LocalId,
        region: &Region,
        regions: &Regions,
    ) -> bool {
        database == LocalId::CATALOGUE || self.judge(database, region, regions) == Some(true)
    }

    /// Whether the database is listed with a jurisdiction that `region` lies outside of. That never changes.
    pub(crate) fn forbids_region(
        &self,
        database: LocalId,
        region: &Region,
        regions: &Regions,
    ) -> bool {
        self.judge(database, region, regions) == Some(false)
    }
}

fn shipped(catalogue: &Catalogue, database: LocalId) -> Option<&CatalogueEntry> {
    let entry = catalogue.get(database);
    entry.filter(|entry| entry.replicated && entry.hidden().is_none())
}
