//! Which databases may be shipped to which regions.

use std::collections::HashMap;

use parking_lot::RwLock;
use tidemark_protocol::catalogue::CatalogueChanges;
use tidemark_protocol::{Catalogue, DatabaseId, Region, Regions};

/// The jurisdiction of each database in the newest catalogue.
///
/// A database that is not listed is shipped nowhere, because it may have a jurisdiction that this node does not know yet.
#[derive(Debug, Default)]
pub struct Jurisdictions(RwLock<HashMap<DatabaseId, Option<String>>>);

impl Jurisdictions {
    /// Replaces the list with that of a newer catalogue.
    pub fn adopt(&self, catalogue: &Catalogue) {
        let entries = catalogue.entries();
        let entries = entries.map(|entry| (entry.id, entry.jurisdiction.clone()));
        let entries = entries.collect();
        *self.0.write() = entries;
    }

    /// Applies the changes of a newer catalogue.
    pub fn change(&self, changes: &CatalogueChanges) {
        let mut known = self.0.write();
        for (database, entry) in changes.databases() {
            match entry {
                Some(entry) => known.insert(database, entry.jurisdiction.clone()),
                None => known.remove(&database),
            };
        }
    }

    /// Whether a node in `region` may hold this database. Every node may hold the catalogue.
    pub(crate) fn may_lie_in(
        &self,
        database: DatabaseId,
        region: &Region,
        regions: &Regions,
    ) -> bool {
        let known = self.0.read();
        let jurisdiction = known.get(&database);
        database == DatabaseId::CATALOGUE
            || jurisdiction
                .is_some_and(|jurisdiction| regions.allow(jurisdiction.as_deref(), region))
    }
}
