//! Finds and lists the catalogue's databases by their names.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

use tidemark_protocol::CatalogueEntry;
use tidemark_protocol::node::ListDatabases;

use super::Catalogue;

/// An entry that compares as its name, so that the index needs no copy of that.
#[derive(Clone, Debug)]
pub(super) struct ByName(pub(super) Arc<CatalogueEntry>);

impl Borrow<str> for ByName {
    fn borrow(&self) -> &str {
        &self.0.name
    }
}

impl Ord for ByName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.name.cmp(&other.0.name)
    }
}

impl PartialOrd for ByName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name
    }
}

impl Eq for ByName {}

impl Catalogue {
    pub(super) fn named(&self, name: &str) -> Option<&CatalogueEntry> {
        Some(&self.by_name.get_key_value(name)?.0.0)
    }

    /// Returns the entry whose UUID is this text.
    pub(super) fn identified(&self, text: &str) -> Option<&CatalogueEntry> {
        let uuid = text.parse().ok()?;
        self.get(self.local(uuid)).filter(|it| it.uuid == uuid)
    }

    /// Returns a page of the visible databases, and how many match on all pages. Only a search by a part of a name visits them all.
    pub fn page(&self, list: &ListDatabases) -> (Vec<&CatalogueEntry>, u64) {
        let [offset, limit] =
            [list.offset, list.limit].map(|it| it.try_into().unwrap_or(usize::MAX));
        let invisible = self.invisible().count();
        let after = list.after.as_deref();
        let first = invisible.max(after.map_or(0, |name| self.by_name.count_through(name)));
        let from = |index| self.by_name.iter_from(index).map(|(entry, ())| &*entry.0);
        let part = list.name.as_deref().unwrap_or_default();
        let matches = |entry: &&CatalogueEntry| entry.name.contains(part);
        let (page, total) = if let Some(only) = &list.only {
            let found = only
                .iter()
                .flat_map(|it| [self.identified(it), self.named(it)]);
            let found = found.flatten().filter(matches);
            let mut found =
                Vec::from_iter(found.filter(|it| it.is_visible() && Some(&*it.name) > after));
            found.sort_unstable_by_key(|entry| &entry.name);
            found.dedup_by_key(|entry| entry.id);
            let total = found.len();
            (found.into_iter().skip(offset).take(limit).collect(), total)
        } else if part.is_empty() {
            let page = from(first.saturating_add(offset)).take(limit);
            (page.collect(), self.by_name.len() - first)
        } else {
            let page = from(first).filter(matches).skip(offset).take(limit);
            (page.collect(), from(first).filter(matches).count())
        };
        (page, total as u64)
    }
}
