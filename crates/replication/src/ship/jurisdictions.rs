//! Which databases may go where, as the catalogue says.

use std::collections::HashMap;

use parking_lot::RwLock;
use tidemark_protocol::catalogue::CatalogueChanges;
use tidemark_protocol::{Catalogue, DatabaseId, Region, Regions};

/// The databases of the newest catalogue, with their jurisdictions. What is not listed goes nowhere: it may have a
/// jurisdiction that is not known here yet.
#[derive(Debug, Default)]
pub struct Jurisdictions(RwLock<HashMap<DatabaseId, Option<String>>>);

impl Jurisdictions {
    /// Takes a newer catalogue.
    pub fn adopt(&self, catalogue: &Catalogue) {
        let entries = catalogue.entries();
        let entries = entries.map(|entry| (entry.uuid, entry.jurisdiction.clone()));
        let entries = entries.collect();
        *self.0.write() = entries;
    }

    /// Takes what is new in a newer catalogue.
    pub fn change(&self, changes: &CatalogueChanges) {
        let mut listed = self.0.write();
        for (database, entry) in changes.databases() {
            match entry {
                Some(entry) => listed.insert(database, entry.jurisdiction.clone()),
                None => listed.remove(&database),
            };
        }
    }

    /// Whether a node in `region` may hold this database. All hold the catalogue.
    pub(crate) fn may_lie_in(
        &self,
        database: DatabaseId,
        region: &Region,
        regions: &Regions,
    ) -> bool {
        let listed = self.0.read();
        let jurisdiction = listed.get(&database);
        database == DatabaseId::CATALOGUE
            || jurisdiction
                .is_some_and(|jurisdiction| regions.allow(jurisdiction.as_deref(), region))
    }
}
