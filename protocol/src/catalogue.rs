//! The catalogue: the cell's own database, which lists all others and keeps the cluster's settings.
//!
//! It is a database like any other: written through the log, shipped to every replica, read with SQL.
//! This module has its schema and, in `reader`, the sink that turns its rows into [`Catalogue`], so that every
//! role reads it the same way.

mod deletions;
mod epoch_ends;
mod hidden;
mod origin;
mod reader;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};

pub use self::deletions::{Deletion, DeletionReader, LAST_POSITIONS};
use self::epoch_ends::Ends;
pub use self::epoch_ends::{AncestryQuery, EpochEnd, Fate, lost_bookmark};
use self::hidden::HIDDEN;
pub use self::hidden::Hidden;
pub use self::origin::Origin;
pub use self::reader::{CatalogueReader, CatalogueReading};
use crate::attributes::Attributes;
use crate::bookmark::BookmarkKey;
use crate::clock::ClockStep;
use crate::embedded::Generations;
use crate::error::Failure;
use crate::id::{ClusterId, DatabaseId, Incarnation, LocalId, NodeId, Region};
use crate::node::RevokedToken;
use crate::placement::Cells;
use crate::position::Position;

/// Makes the catalogue's tables. Run once, on the empty database of a new cell.
pub const SCHEMA: &str = "\
CREATE TABLE settings(key TEXT PRIMARY KEY NOT NULL, value ANY NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE databases(
  uuid TEXT PRIMARY KEY NOT NULL,
  name TEXT NOT NULL UNIQUE,
  created_at TEXT NOT NULL,
  primary_location_hint TEXT,
  jurisdiction TEXT,
  replicated INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE members(
  node TEXT PRIMARY KEY NOT NULL,
  incarnation TEXT NOT NULL,
  url TEXT NOT NULL,
  joined_at TEXT NOT NULL,
  left_at TEXT
) STRICT, WITHOUT ROWID;";

/// Makes what numbers the changes to `databases`, so that who has read them need not read all of them again.
/// Run once, after [`SCHEMA`]. The newest 1024 changes are kept, and up to 255 more.
pub const CHANGES_SCHEMA: &str = "\
CREATE TABLE changes(number INTEGER PRIMARY KEY NOT NULL, uuid TEXT NOT NULL) STRICT;
INSERT INTO settings(key, value) VALUES ('changes', 0);
CREATE TRIGGER note_change AFTER INSERT ON changes BEGIN
  UPDATE settings SET value = new.number WHERE key = 'changes';
  DELETE FROM changes WHERE new.number % 256 = 0 AND number <= new.number - 1024;
END;
CREATE TRIGGER note_made AFTER INSERT ON databases BEGIN
  INSERT INTO changes(number, uuid) SELECT value + 1, new.uuid FROM settings WHERE key = 'changes';
END;
CREATE TRIGGER note_edited AFTER UPDATE ON databases BEGIN
  INSERT INTO changes(number, uuid) SELECT value + 1, new.uuid FROM settings WHERE key = 'changes';
END;
CREATE TRIGGER note_deleted AFTER DELETE ON databases BEGIN
  INSERT INTO changes(number, uuid) SELECT value + 1, old.uuid FROM settings WHERE key = 'changes';
END;";

/// Adds [`CatalogueEntry::uuid`] and [`CatalogueEntry::moves`]. Run once, when the cluster gets its second cell. The column
/// `uuid` has the local id, and `public_uuid` is NULL until the database moves.
pub const PLACEMENT_SCHEMA: &str = "\
ALTER TABLE databases ADD COLUMN public_uuid TEXT;
ALTER TABLE databases ADD COLUMN moves INTEGER NOT NULL DEFAULT 0;";

/// Skips a number of `changes`, so that every node reads the catalogue whole. Run in the transaction that writes an
/// [`EpochEnd`]: there is one for each database, so a read of the changes leaves them out.
pub const READ_WHOLE_AGAIN: &str = "UPDATE settings SET value = value + 1 WHERE key = 'changes'";

/// Setting: sixteen bytes, the key of the check in bookmarks.
pub const BOOKMARK_KEY: &str = "bookmark_key";
/// Setting: the region of the cell's first leader.
pub const PRIMARY_REGION: &str = "primary_region";
/// What the key of a setting begins with that calls back a signed token; the rest is the token's identifier. Its value is when
/// the token expires, in seconds since 1970, or 0 for never. Versions that know nothing of it leave it alone.
pub const REVOKED: &str = "revoked/";
/// What the key of a setting begins with that has the [`Generations`] of a database's embedded replicas; the rest is the name of
/// the database. It stays when the database is deleted.
pub const EMBEDDED: &str = "embedded/";
/// What the key of a setting begins with that has the [`Former`] of an undeleted database; the rest is its UUID. It stays
/// when the database is deleted, which may come back once more, and goes when the former history is too old to be kept.
pub const FORMER: &str = "former/";
/// What the key of a setting begins with that has the [`Origin`] of a branch; the rest is its UUID. Only a branch has one that
/// got its name before its content.
pub const ORIGIN: &str = "origin/";
/// What the key of a setting begins with that has a database's [`CatalogueEntry::size_limit`]; the rest is its local id. It
/// stays as long as the record of the database's deletion.
pub const SIZE_LIMIT: &str = "size_limit/";
/// What the key of a setting begins with that has a database's [`Attributes`] as JSON; the rest is its local id. It stays as
/// long as the record of the database's deletion.
pub const ATTRIBUTES: &str = "attributes/";
/// Setting: the number of the newest row of the table `erasures`. A cell that has erased nothing has neither.
pub const ERASURES: &str = "erasures";
/// What the key of a setting begins with that has the region of a member; the rest is the member's incarnation.
pub const REGION: &str = "region/";
/// The prefix of the keys of the settings that each have a [`ClockStep`] as JSON.
pub const CLOCK_STEP: &str = "clock_step/";
/// Setting: the number of this cell, as an integer. A cluster of one cell has none.
pub const OWN_CELL: &str = "cell";
/// What the key of a setting begins with that has a [`CellEntry`](crate::placement::CellEntry) as JSON; the rest is its number.
pub const CELL: &str = "cell/";
/// Setting: number of the newest row of `changes`. Catalogues that are older than that table have none.
pub const CHANGES: &str = "changes";

/// What the name of a database begins with that has no content yet. No request can say it, and it sorts before all that can.
const UNFINISHED: char = '/';

/// One database as the catalogue lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CatalogueEntry {
    /// The local id, under which this cell keeps its files, log entries and history. It is the UUID until the first move.
    pub id: LocalId,
    /// The identifier that clients know. It never changes.
    pub uuid: DatabaseId,
    /// How often it has moved.
    pub moves: u32,
    /// Its name, unique.
    pub name: String,
    /// ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// As given at creation, lowercase.
    pub primary_location_hint: Option<String>,
    /// As given at creation.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub replicated: bool,
    /// The bytes that its file may grow to. Without this, the default of its cell holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// Who may use it, and where its content came from.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
}

impl CatalogueEntry {
    /// What a database is called until it has the content that it begins with: `/UUID/NAME`. Nodes hold it by then, and
    /// no request finds it.
    pub fn unfinished_name(database: LocalId, name: &str) -> String {
        format!("{UNFINISHED}{database}{UNFINISHED}{name}")
    }

    /// Whether it has moved, so that its local id is not its UUID.
    pub fn has_moved(&self) -> bool {
        self.id != LocalId::first(self.uuid)
    }

    /// Whether it lacks its content.
    pub fn is_unfinished(&self) -> bool {
        self.name.starts_with(UNFINISHED)
    }

    /// Why it is hidden, if it is.
    pub fn hidden(&self) -> Option<Hidden> {
        Hidden::of_name(&self.name)
    }

    /// Whether requests find it: it is neither unfinished nor hidden.
    pub fn is_visible(&self) -> bool {
        !self.name.starts_with([UNFINISHED, HIDDEN])
    }

    /// The name that it has, or is to have.
    pub fn final_name(&self) -> &str {
        let parts = self.name.rsplit_once(UNFINISHED);
        parts.map_or(&self.name, |(_, name)| name)
    }
}

/// A node that is, or was, a member of the cell. Rows stay for ever: an id is never used again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberEntry {
    /// The node.
    pub node: NodeId,
    /// The life of its data directory.
    pub incarnation: Incarnation,
    /// Base URL under which it was reached when it joined.
    pub url: String,
    /// When it asked to join: ISO 8601 with milliseconds and `Z`.
    pub joined_at: String,
    /// When it was told to leave, in the same form.
    pub left_at: Option<String>,
}

/// The catalogue at one position, in memory.
#[derive(Clone, Debug)]
pub struct Catalogue {
    by_id: HashMap<LocalId, Arc<CatalogueEntry>, FixedState>,
    by_name: BTreeMap<Arc<str>, Arc<CatalogueEntry>>,
    /// The local ids of the visible databases that have moved, by UUID.
    moved: BTreeMap<DatabaseId, LocalId>,
    ends: Arc<Ends>,
    /// The number of databases of each jurisdiction that has any.
    jurisdictions: BTreeMap<String, usize>,
    rest: Rest,
}

/// What is read whole each time: little.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rest {
    bookmark_key: BookmarkKey,
    primary_region: Region,
    members: BTreeMap<NodeId, MemberEntry>,
    regions: BTreeMap<Incarnation, Region>,
    changes: Option<u64>,
    erasures: u64,
    clock_steps: Vec<ClockStep>,
    cells: Option<Arc<Cells>>,
    /// By identifier: when they expire.
    revoked: BTreeMap<String, Option<u64>>,
    /// By the name of the database.
    embedded: BTreeMap<String, Generations>,
    /// By the undeleted database.
    former: BTreeMap<LocalId, Former>,
    /// By the branch.
    origins: BTreeMap<LocalId, Origin>,
}

/// What an undeleted database was before it was deleted.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{id} {created_at} {undeleted_ms}")]
pub struct Former {
    /// The local id that it had, under which that part of its history is kept.
    pub id: LocalId,
    /// When it was created, in ISO 8601.
    pub created_at: String,
    /// When it was undeleted, in milliseconds since 1970. Every state under that id is older.
    pub undeleted_ms: u64,
}

/// What is different in a newer catalogue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatalogueChanges {
    databases: Vec<(LocalId, Option<Arc<CatalogueEntry>>)>,
    rest: Rest,
}

impl CatalogueChanges {
    /// The cells as the newer catalogue lists them.
    pub fn cells(&self) -> Option<&Arc<Cells>> {
        self.rest.cells.as_ref()
    }

    /// Databases that were made, edited or deleted, with what is listed of them now. One may be named twice.
    pub fn databases(&self) -> impl Iterator<Item = (LocalId, Option<&CatalogueEntry>)> {
        self.databases
            .iter()
            .map(|(database, entry)| (*database, entry.as_deref()))
    }
}

/// The catalogue's rows are not what they should be.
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
    fn new(entries: Vec<CatalogueEntry>, ends: Ends, rest: Rest) -> Self {
        let mut catalogue = Self {
            by_id: HashMap::default(),
            by_name: BTreeMap::new(),
            moved: BTreeMap::new(),
            ends: Arc::new(ends),
            jurisdictions: BTreeMap::new(),
            rest,
        };
        for entry in entries {
            catalogue.insert(Arc::new(entry));
        }
        catalogue
    }

    fn insert(&mut self, entry: Arc<CatalogueEntry>) {
        if let Some(name) = &entry.jurisdiction {
            *self.jurisdictions.entry(name.clone()).or_default() += 1;
        }
        self.by_name
            .insert(entry.name.as_str().into(), Arc::clone(&entry));
        if entry.has_moved() && entry.is_visible() {
            self.moved.insert(entry.uuid, entry.id);
        }
        self.by_id.insert(entry.id, entry);
    }

    /// Takes the changes since this one was read.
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
            // Its name may be another's by now.
            let named = old.filter(|old| self.get_named(&old.name) == Some(*database));
            if let Some(old) = named {
                self.by_name.remove(old.name.as_str());
            }
            if let Some(entry) = entry {
                self.insert(Arc::clone(entry));
            }
        }
        self.jurisdictions.retain(|_, count| *count > 0);
        self.rest = changes.rest.clone();
    }

    /// Number of the newest change that this has, for [`CatalogueReader::since`]. `None`: none are numbered yet, see
    /// [`CHANGES_SCHEMA`].
    pub fn changes(&self) -> Option<u64> {
        self.rest.changes
    }

    /// Returns the databases whose restrictions a newer reading changes.
    pub fn with_other_restrictions(&self, reading: &CatalogueReading) -> Vec<LocalId> {
        let changed = |entry: &CatalogueEntry| {
            let before = self.get(entry.id)?.attributes.restrictions;
            (before != entry.attributes.restrictions).then_some(entry.id)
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
        self.rest.erasures
    }

    /// The entry of a database, by its local id.
    pub fn get(&self, database: LocalId) -> Option<&CatalogueEntry> {
        self.by_id.get(&database).map(|entry| &**entry)
    }

    /// Like [`Self::get`], but not for a hidden row.
    pub fn owned(&self, database: LocalId) -> Option<&CatalogueEntry> {
        let entry = self.get(database);
        entry.filter(|entry| !entry.name.starts_with(HIDDEN))
    }

    /// The entry of a visible database, by UUID or name.
    pub fn find(&self, name_or_id: &str) -> Option<&CatalogueEntry> {
        let by_uuid = |uuid| self.get(self.local(uuid)).filter(|it| it.uuid == uuid);
        let entry = name_or_id.parse().ok().and_then(by_uuid);
        let entry = entry.or_else(|| self.by_name.get(name_or_id).map(|entry| &**entry));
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
        self.rest.cells.as_ref()
    }

    /// Where the old epochs of a database ended.
    pub fn epoch_ends(&self, database: LocalId) -> Vec<EpochEnd> {
        self.ends.of_database(database)
    }

    fn get_named(&self, name: &str) -> Option<LocalId> {
        self.by_name.get(name).map(|entry| entry.id)
    }

    /// All entries, by name: what nodes hold.
    pub fn entries(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.by_name.values().map(|entry| &**entry)
    }

    /// Those that requests can find, by name.
    pub fn finished(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.entries().skip_while(|entry| !entry.is_visible())
    }

    /// Those that have no content yet: somebody is at it, or it will never come.
    pub fn unfinished(&self) -> impl Iterator<Item = &CatalogueEntry> {
        self.invisible().filter(|entry| entry.is_unfinished())
    }

    /// The hidden rows.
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

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The key of the check in bookmarks.
    pub fn bookmark_key(&self) -> &BookmarkKey {
        &self.rest.bookmark_key
    }

    /// The cluster that it is the catalogue of.
    pub fn cluster(&self) -> ClusterId {
        self.rest.bookmark_key.cluster()
    }

    /// The jurisdictions that listed databases have.
    pub fn jurisdictions(&self) -> impl Iterator<Item = &String> {
        self.jurisdictions.keys()
    }

    /// The regions that are on record for present and former members.
    pub fn regions(&self) -> &BTreeMap<Incarnation, Region> {
        &self.rest.regions
    }

    /// The region of the cell's first leader.
    pub fn primary_region(&self) -> &Region {
        &self.rest.primary_region
    }

    /// Returns the steps that the time of the cell's leaders has made.
    pub fn clock_steps(&self) -> &[ClockStep] {
        &self.rest.clock_steps
    }

    /// Whether the signed token of this identifier was called back.
    pub fn is_revoked(&self, token: &str) -> bool {
        self.rest.revoked.contains_key(token)
    }

    /// All that were called back, also some that have expired since.
    pub fn revoked(&self) -> impl Iterator<Item = RevokedToken> {
        let revoked = self.rest.revoked.iter();
        revoked.map(|(id, expires)| RevokedToken {
            id: id.clone(),
            expires: *expires,
        })
    }

    /// What is on record of the embedded replicas of a database, or of one that had this name before.
    pub fn generations(&self, name: &str) -> Option<Generations> {
        self.rest.embedded.get(name).copied()
    }

    /// What a database was before each time that it was undeleted, newest first.
    pub fn former(&self, database: LocalId) -> impl Iterator<Item = &Former> {
        let all = &self.rest.former;
        std::iter::successors(all.get(&database), |former| all.get(&former.id)).take(all.len())
    }

    /// All databases that were undeleted, also those that are deleted again, with what each was before.
    pub fn undeleted(&self) -> impl Iterator<Item = (LocalId, &Former)> {
        let all = self.rest.former.iter();
        all.map(|(database, former)| (*database, former))
    }

    /// What a branch begins with, if it got its name before its content. A copy of it that is empty must not be read.
    pub fn origin(&self, database: LocalId) -> Option<Origin> {
        self.rest.origins.get(&database).copied()
    }

    /// The listed databases that have an [`Origin`], whether or not they have their content by now.
    pub fn origins(&self) -> impl Iterator<Item = (LocalId, Origin)> {
        let origins = self.rest.origins.iter();
        let listed = origins.filter(|(branch, _)| self.by_id.contains_key(branch));
        listed.map(|(branch, origin)| (*branch, *origin))
    }

    /// Returns what the restores of the cluster did to a state of a database.
    pub fn fate(&self, database: LocalId, state: Position) -> Fate {
        self.ends.fate(database, state)
    }

    /// Returns what the history must confirm before a state counts as kept. `None`: [`Self::fate`] says all that can be known.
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

    /// What is on record of a node of the cell.
    pub fn member(&self, node: NodeId) -> Option<&MemberEntry> {
        self.rest.members.get(&node)
    }
}

#[cfg(test)]
mod tests;
