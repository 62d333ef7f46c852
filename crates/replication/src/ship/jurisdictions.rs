//! Which databases a leader may ship to which regions, according to its catalogue.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use tidemark_catalogue::{Catalogue, CatalogueChanges};
use tidemark_protocol::placement::{CellId, Cells};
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
    shipped: RwLock<HashMap<LocalId, Option<String>>>,
    cell: OnceLock<CellId>,
    feed: Arc<Feed>,
}

impl Jurisdictions {
    pub(super) fn new(feed: Arc<Feed>) -> Self {
        Self {
            shipped: RwLock::default(),
            cell: OnceLock::new(),
            feed,
        }
    }

    /// Replaces the list with that of a newer catalogue.
    pub fn adopt(&self, catalogue: &Catalogue) {
        self.record_own_cell(catalogue.cells());
        let entries = catalogue.entries().filter(is_shipped);
        let entries = entries.map(|entry| (entry.id, entry.jurisdiction.clone()));
        let entries = entries.collect();
        let mut shipped = self.shipped.write();
        let before = std::mem::replace(&mut *shipped, entries);
        for database in before.into_keys().filter(|id| !shipped.contains_key(id)) {
            self.feed.withhold(database, Withheld::Dropped);
        }
    }

    /// Applies the changes of a newer catalogue.
    pub fn change(&self, changes: &CatalogueChanges) {
        self.record_own_cell(changes.cells());
        let mut shipped = self.shipped.write();
        for (database, entry) in changes.databases() {
            if let Some(entry) = entry.filter(is_shipped) {
                shipped.insert(database, entry.jurisdiction.clone());
            } else if shipped.remove(&database).is_some() {
                self.feed.withhold(database, Withheld::Dropped);
            }
        }
    }

    fn record_own_cell(&self, cells: Option<&Arc<Cells>>) {
        if let Some(cells) = cells {
            self.cell.get_or_init(|| cells.own);
        }
    }

    /// Returns this cell's number, once the cluster has several.
    pub(super) fn cell(&self) -> Option<CellId> {
        self.cell.get().copied()
    }

    /// Whether a node in `region` may hold this database. Every node may hold the catalogue.
    pub(crate) fn allow_region(
        &self,
        database: LocalId,
        region: &Region,
        regions: &Regions,
    ) -> bool {
        let known = self.shipped.read();
        let jurisdiction = known.get(&database);
        database == LocalId::CATALOGUE
            || jurisdiction
                .is_some_and(|jurisdiction| regions.allow(jurisdiction.as_deref(), region))
    }

    /// Whether the database is listed with a jurisdiction that `region` lies outside of. That never changes.
    pub(crate) fn forbids_region(
        &self,
        database: LocalId,
        region: &Region,
        regions: &Regions,
    ) -> bool {
        let known = self.shipped.read();
        known
            .get(&database)
            .is_some_and(|it| !regions.allow(it.as_deref(), region))
    }
}

fn is_shipped(entry: &&CatalogueEntry) -> bool {
    entry.replicated && entry.hidden().is_none()
}
