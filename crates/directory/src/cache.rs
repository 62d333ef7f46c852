//! A node's cache of the cell, name and UUID of recently requested databases.

use std::collections::HashMap;

use tidemark_protocol::DatabaseId;
use tidemark_protocol::placement::CellId;

/// The most entries in one cache generation. Each takes up to about 250 bytes.
const GENERATION_MAX: usize = 16 << 10;

/// A database's UUID and name. A token can grant permissions by either.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Names {
    pub uuid: DatabaseId,
    pub name: String,
}

#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) cell: CellId,
    pub(crate) names: Option<Box<Names>>,
}

/// Database locations by name or UUID, in two generations. A hit moves an entry to the young generation. When that is full, the old
/// one is evicted.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    young: HashMap<Box<str>, Location>,
    old: HashMap<Box<str>, Location>,
}

impl Cache {
    pub(crate) fn get(&mut self, key: &str) -> Option<&mut Location> {
        if let Some((key, place)) = self.old.remove_entry(key) {
            self.insert(key, place);
        }
        self.young.get_mut(key)
    }

    /// Caches the cell of a database. If `names` is `None`, the cached names are kept.
    pub(crate) fn note(&mut self, key: &str, cell: CellId, names: Option<Names>) {
        let names = names.map(Box::new);
        match self.get(key) {
            Some(place) => (place.cell, place.names) = (cell, names.or(place.names.take())),
            None => self.insert(key.into(), Location { cell, names }),
        }
    }

    pub(crate) fn forget(&mut self, key: &str) {
        self.young.remove(key);
        self.old.remove(key);
    }

    fn insert(&mut self, key: Box<str>, place: Location) {
        if self.young.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_names_is_bounded_and_spares_those_in_use() {
        let mut cache = Cache::default();
        cache.note("busy", CellId(2), None);
        cache.note("idle", CellId(2), None);
        for number in 0..3 * GENERATION_MAX {
            cache.note(&number.to_string(), CellId(1), None);
            if number % 1000 == 0 {
                assert_eq!(cache.get("busy").map(|it| it.cell), Some(CellId(2)));
            }
        }
        assert!(cache.get("idle").is_none());
        assert!(cache.young.len() + cache.old.len() <= 2 * GENERATION_MAX);
    }
}
