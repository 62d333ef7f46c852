//! The part of the catalogue that every node keeps in memory.

mod names;
mod reader;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidemark_protocol::catalogue::{EpochEnd, Origin};
use tidemark_protocol::clock::ClockStep;
use tidemark_protocol::cluster::CommitScope;
use tidemark_protocol::embedded::Generations;
use tidemark_protocol::node::{Revocations, RevokedToken};
use tidemark_protocol::placement::Cells;
use tidemark_protocol::{
    BookmarkKey, CatalogueEntry, ClusterId, CompactMap, DatabaseId, Failure, Incarnation, LocalId,
    NodeId, Position, Region,
};

use self::names::ByName;
pub use self::reader::{CatalogueReader, CatalogueReading};
use crate::epoch_ends::{AncestryQuery, EpochEnds, RestoreOutcome, lost_bookmark};
use crate::members::MemberEntry;
use crate::settings::FormerIdentity;

/// The catalogue at one position, in memory. A clone shares the entries, so it is cheap even with a million databases.
#[derive(Clone, Debug)]
pub struct Catalogue {
    by_id: CompactMap<LocalId, Arc<CatalogueEntry>>,
    by_name: CompactMap<ByName, ()>,
    /// The local ids of the visible databases that have moved, by UUID.
    moved: CompactMap<DatabaseId, LocalId>,
    ends: Arc<EpochEnds>,
    /// The number of databases of each jurisdiction that has any.
    jurisdictions: BTreeMap<String, usize>,
    meta: CellMetadata,
}

/// The settings and members. They are small, so every reload reads them in full.
#[derive(Clone, PartialEq, Eq, Debug)]
struct CellMetadata {
    bookmark_key: BookmarkKey,
    primary_region: Region,
    members: BTreeMap<NodeId, MemberEntry>,
    regions: BTreeMap<Incarnation, Region>,
    changes: Option<u64>,
    erasures: u64,
    clock_steps: Vec<ClockStep>,
    are_members_upgraded: bool,
    cells: Option<Arc<Cells>>,
    revoked: Revocations,
    /// The generations of embedded replicas, by database name.
    embedded: BTreeMap<String, Generations>,
    /// The previous identity of each undeleted database.
    former: BTreeMap<LocalId, FormerIdentity>,
    /// The initial state of each branch that became visible before its pages were copied.
    origins: BTreeMap<LocalId, Origin>,
}

/// The changes between a catalogue and a newer state of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatalogueChanges {
    databases: Vec<(LocalId, Option<Arc<CatalogueEntry>>)>,
    meta: CellMetadata,
}

impl CatalogueChanges {
    /// The cells as the newer catalogue lists them.
    pub fn cells(&self) -> Option<&Arc<Cells>> {
        self.meta.cells.as_ref()
    }

    /// Returns the created, edited and deleted databases, each with its current entry. A database may appear twice.
    pub fn databases(&self) -> impl Iterator<Item = (LocalId, Option<&CatalogueEntry>)> {
        self.databases
            .iter()
            .map(|(database, entry)| (*database, entry.as_deref()))
    }
}

/// The catalogue has missing or malformed rows.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogueError {
    /// A setting is missing or of the wrong type.
    #[error("the catalogue has no usable setting '{key}'")]
    Setting {
        /// The key.
        key: &'static str,
    },
    /// A row of `databases` is malformed.
    #[error("the catalogue lists a database badly: {row}")]
    Row {
        /// The row.
        row: String,
    },
    /// A row of `members` is malformed.
    #[error("the catalogue lists a member badly: {row}")]
    Member {
        /// The row.
        row: String,
    },
}

impl Catalogue {
    fn new(entries: Vec<Arc<CatalogueEntry>>, ends: EpochEnds, meta: CellMetadata) -> Self {
        let by_id = entries.iter().map(|entry| (entry.id, Arc::clone(entry)));
        let by_name = entries.iter().map(|entry| (ByName(Arc::clone(entry)), ()));
        let mut catalogue = Self {
            by_id: by_id.collect(),
            by_name: by_name.collect(),
            moved: CompactMap::default(),
            ends: Arc::new(ends),
            jurisdictions: BTreeMap::new(),
            meta,
        };
        for entry in entries {
            catalogue.note_placement(&entry);
        }
        catalogue
    }

    fn insert(&mut self, entry: &Arc<CatalogueEntry>) {
        self.note_placement(entry);
        self.by_name.insert(ByName(Arc::clone(entry)), ());
        self.by_id.insert(entry.id, Arc::clone(entry));
    }

    fn note_placement(&mut self, entry: &CatalogueEntry) {
        if let Some(name) = &entry.jurisdiction {
            *self.jurisdictions.entry(name.clone()).or_default() += 1;
        }
        if entry.has_moved() && entry.is_visible() {
            self.moved.insert(entry.uuid, entry.id);
        }
    }

    /// Applies the changes made since this catalogue was read.
    pub fn apply(&mut self, changes: &CatalogueChanges) {
        for (database, entry) in &changes.databases {
            let old = self.by_id.remove(database);
            let jurisdiction = old.as_ref().and_then(|old| old.jurisdiction.as_ref());
            if let Some(count) = jurisdiction.and_then(|name| self.jurisdictions.get_mut(name)) {
                *count -= 1;
            }
            if let Some(old) = old.as_ref().filter(|old| self.local(old.uuid) == old.id) {
                self.moved.remove(&old.uuid);
            }
            // Another database may have taken the old name by now.
            let named =
                old.filter(|old| self.named(&old.name).is_some_and(|it| it.id == *database));
            if let Some(old) = named {
                self.by_name.remove(old.name.as_str());
            }
            if let Some(entry) = entry {
                self.insert(entry);
            }
        }
        self.jurisdictions.retain(|_, count| *count > 0);
        self.meta = changes.meta.clone();
    }

    /// The number of the newest change applied, for [`CatalogueReader::since`]. `None`: none are numbered yet, see
    /// [`CHANGES_SCHEMA`](crate::changes::CHANGES_SCHEMA).
    pub fn changes(&self) -> Option<u64> {
        self.meta.changes
    }

    /// Returns the databases whose attributes differ in the newer `reading`.
    pub fn changed_attributes(&self, reading: &CatalogueReading) -> Vec<LocalId> {
        let changed = |entry: &CatalogueEntry| {
            let before = &self.get(entry.id)?.attributes;
            (*before != entry.attributes).then_some(entry.id)
        };
        match reading {
            CatalogueReading::Whole(new) => new.entries().filter_map(changed).collect(),
            CatalogueReading::Changes(new) => {
                new.databases().filter_map(|it| changed(it.1?)).collect()
            }
            CatalogueReading::Lost => Vec::new(),
        }
    }

    /// The number of the newest erasure that this cell has recorded, or 0.
    pub fn erasures(&self) -> u64 {
        self.meta.erasures
    }

    /// The entry of a database, by its local id.
    pub fn get(&self, database: LocalId) -> Option<&CatalogueEntry> {
        self.by_id.get(&database).map(|entry| &**entry)
    }

    /// Like [`Self::get`], but returns `None` for a hidden entry, such as a database that is moving in or has moved away.
    pub fn owned(&self, database: LocalId) -> Option<&CatalogueEntry> {
        let entry = self.get(database);
        entry.filter(|entry| !entry.is_hidden())
    }

    /// The entry of a visible database, by UUID or name.
    pub fn find(&self, name_or_id: &str) -> Option<&CatalogueEntry> {
        let entry = self.identified(name_or_id);
        let entry = entry.or_else(|| self.named(name_or_id));
        entry.filter(|entry| entry.is_visible())
    }

    /// The local id of a visible database, by UUID or name.
    pub fn resolve(&self, name_or_id: &str) -> Option<LocalId> {
        Some(self.find(name_or_id)?.id)
    }

    /// The local id of a visible database. Any other UUID is returned as it is.
    pub fn local(&self, uuid: DatabaseId) -> LocalId {
        self.moved
            .get(&uuid)
            .copied()
            .unwrap_or(LocalId::first(uuid))
    }

    /// The UUID of a listed database. Any other local id is returned as it is.
    pub fn uuid_of(&self, database: LocalId) -> DatabaseId {
        self.get(database)
            .map_or(database.uuid_if_first(), |entry| entry.uuid)
    }

    /// The cells of the cluster, unless it never had more than one.
    pub fn cells(&self) -> Option<&Arc<Cells>> {
        self.meta.cells.as_ref()
    }

    /// Where the old epochs of a database ended.
    pub fn epoch_ends(&self, database: LocalId) -> Vec<EpochEnd> {
        self.ends.of_database(database)
    }

    /// Returns the local ids of all entries, in their order.
    pub fn ids(&self) -> impl Iterator<Item = LocalId> {
        self.by_id.keys().copied()
    }

    /// Returns all entries in name order, including hidden and unfinished ones.
    pub fn entries(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.by_name.keys().map(|entry| &*entry.0)
    }

    /// Returns the entries that requests can find, in name order.
    pub fn finished(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.entries().skip_while(|entry| !entry.is_visible())
    }

    /// Returns the entries without content yet, whose creation is in progress or was abandoned.
    pub fn unfinished(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.invisible().filter(|entry| entry.is_unfinished())
    }

    /// Returns the entries hidden from clients, such as the copies of a move. Excludes unfinished databases.
    pub fn hidden(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.invisible().filter(|entry| !entry.is_unfinished())
    }

    /// The hidden and the unfinished rows.
    pub fn invisible(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.entries().take_while(|entry| !entry.is_visible())
    }

    /// Number of databases.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether the catalogue lists no databases.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The key that signs bookmarks.
    pub fn bookmark_key(&self) -> &BookmarkKey {
        &self.meta.bookmark_key
    }

    /// The id of the cluster that this catalogue belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.meta.bookmark_key.cluster()
    }

    /// The jurisdictions that listed databases have.
    pub fn jurisdictions(&self) -> impl Iterator<Item = &String> {
        self.jurisdictions.keys()
    }

    /// The regions that are on record for present and former members.
    pub fn regions(&self) -> &BTreeMap<Incarnation, Region> {
        &self.meta.regions
    }

    /// The region of the cell's first leader.
    pub fn primary_region(&self) -> &Region {
        &self.meta.primary_region
    }

    /// Whether a leader has recorded that all members run 0.4.0 or later.
    pub fn are_members_upgraded(&self) -> bool {
        self.meta.are_members_upgraded
    }

    /// Returns the recorded clock jumps of the cell's leaders.
    pub fn clock_steps(&self) -> &[ClockStep] {
        &self.meta.clock_steps
    }

    /// Whether the signed token with this id was revoked.
    pub fn is_revoked(&self, token: &str) -> bool {
        self.meta.revoked.contains_key(token)
    }

    pub fn revocations(&self) -> Revocations {
        Arc::clone(&self.meta.revoked)
    }

    /// Returns all revoked tokens, including some that have expired since.
    pub fn revoked(&self) -> impl Iterator<Item = RevokedToken> {
        let revoked = self.meta.revoked.iter();
        revoked.map(|(id, expires)| RevokedToken {
            id: id.clone(),
            expires: *expires,
        })
    }

    /// Returns the embedded replica generations of the database `name`, or of an earlier database with that name.
    pub fn generations(&self, name: &str) -> Option<Generations> {
        self.meta.embedded.get(name).copied()
    }

    /// Returns a database's previous identities, one for each undeletion, newest first.
    pub fn former(&self, database: LocalId) -> impl Iterator<Item = &FormerIdentity> {
        let all = &self.meta.former;
        std::iter::successors(all.get(&database), |former| all.get(&former.id)).take(all.len())
    }

    /// Returns all undeleted databases, including those deleted again, each with its previous identity.
    pub fn undeleted(&self) -> impl Iterator<Item = (LocalId, &FormerIdentity)> {
        let all = self.meta.former.iter();
        all.map(|(database, former)| (*database, former))
    }

    /// Returns the initial state of a branch that became visible before its pages were copied. Do not read it while it is empty.
    pub fn origin(&self, database: LocalId) -> Option<Origin> {
        self.meta.origins.get(&database).copied()
    }

    /// The listed databases that have an [`Origin`], whether or not they have their content by now.
    pub fn origins(&self) -> impl Iterator<Item = (LocalId, Origin)> {
        let origins = self.meta.origins.iter();
        let listed = origins.filter(|(branch, _)| self.by_id.contains_key(branch));
        listed.map(|(branch, origin)| (*branch, *origin))
    }

    /// Returns whether a database's `state` survived the restores of the cluster.
    pub fn fate(&self, database: LocalId, state: Position) -> RestoreOutcome {
        self.ends.fate(database, state)
    }

    /// Returns the history lookup needed to confirm that `state` survived a restore. `None`: [`Self::fate`] is final.
    pub fn ancestry_query(&self, database: LocalId, state: Position) -> Option<AncestryQuery> {
        AncestryQuery::between(database, state, self.ends.end_for(database, state)?)
    }

    /// Fails if the recovery of the cell lost this position. For an older position, returns the ancestry query that decides.
    pub fn check_kept(
        &self,
        database: LocalId,
        wanted: Position,
    ) -> Result<Option<AncestryQuery>, Failure> {
        let Some(end) = self.ends.end_for(database, wanted) else {
            return Ok(None);
        };
        if wanted != end && wanted.reached(&end) {
            return Err(lost_bookmark(wanted, end));
        }
        Ok(AncestryQuery::between(database, wanted, end))
    }

    /// Returns the entry of a current or former member of the cell.
    pub fn member(&self, node: NodeId) -> Option<&MemberEntry> {
        self.meta.members.get(&node)
    }
}

/// Adds up the sequence numbers of the counted databases. `total` is the sum over all copies of a node, and `seq` looks up one copy's.
pub fn count_commits(
    counted: CommitScope<'_>,
    catalogue: Option<&Catalogue>,
    total: u64,
    seq: impl Fn(LocalId) -> Option<u64>,
) -> u64 {
    match counted {
        CommitScope::All => {
            let hidden = catalogue.into_iter().flat_map(Catalogue::invisible);
            total.saturating_sub(hidden.filter_map(|entry| seq(entry.id)).sum())
        }
        CommitScope::Listed(listed) => {
            let local = |&uuid| catalogue.map_or(LocalId::first(uuid), |it| it.local(uuid));
            listed.iter().map(local).filter_map(seq).sum()
        }
        CommitScope::Matching(matches) => {
            let entries = catalogue.into_iter().flat_map(Catalogue::finished);
            let entries = entries.filter(|entry| matches(entry.uuid, &entry.name));
            entries.filter_map(|entry| seq(entry.id)).sum()
        }
    }
}

#[cfg(test)]
mod tests;
