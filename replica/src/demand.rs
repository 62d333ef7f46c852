//! On-demand copies: databases that a replica fetches individually. Each has a *listing*, its metadata from its cell's catalogue.
//!
//! With `--copies asked` these are all of its copies. With `--copies all` they are those of other cells.
//!
//! 1. A read without a copy is forwarded, and counted ([`misses`]).
//! 2. The replica asks the database's cell for its [`Listing`](tidemark_directory::Listing) ([`lookup`]).
//! 3. If there were enough reads for its size, and there is disk space, the replica stores the listing ([`files`]) and follows the
//!    database ([`placing`]). A [pin](pins) or a child replica's request skips both conditions.
//! 4. The copy *serves* once it has reached the position in its listing. Until then its reads are forwarded.
//! 5. A copy that is not read for a long time is *paused*: it keeps its files, is not followed and does not serve. Its next read
//!    begins at step 1, so a name that has gone to another database is noticed. Above the disk budget, copies are evicted
//!    ([`upkeep`]).
//!
//! # What can go wrong
//!
//! - **A listing is stale.** The source sends `Dropped` for a local id that is deleted, moved or not allowed, before its next reply
//!   to a freshness probe. The copy stops serving, and is looked up by its UUID. The applier resubscribes every second, so an
//!   outdated reply is soon corrected.
//! - **The wrong cell answers, or it has lost data.** A lookup that finds nothing deletes nothing. The stream must report `Dropped`
//!   too, and it accepts only a source of this cluster that has the catalogue of the listings. After a recovery it first backs up the
//!   affected copies.
//! - **The replica is killed, or `--copies` changes.** Files without a usable listing are *leftovers*. They are looked up once the
//!   replica's own cell is accepted, and become paused copies or are removed.
//!
//! Lock order: `table`, then `misses` or the locks of the [`CopySet`](crate::copy_set::CopySet).

pub(crate) mod files;
mod lookup;
pub(crate) mod metrics;
mod misses;
mod pins;
mod placing;
mod settings;
mod table;
mod upkeep;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use tidemark_catalogue::Catalogue;
use tidemark_protocol::attributes::{Attributes, DatabaseAccess, Restrictions};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, DatabaseId, Epoch, LocalId, Position};
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::lookup::{CopyGuard, directory, keep, renew_listings};
use self::misses::Misses;
pub(crate) use self::placing::{on_listed, on_unlisted};
use self::settings::Settings;
use self::table::{OnDemandCopy, Table};
pub(crate) use self::upkeep::{prepare, run, wait_for_positions};
use crate::copy::DatabaseCopy;

#[derive(Debug, Default)]
pub(crate) struct Demand {
    pub(crate) settings: Settings,
    table: RwLock<Table>,
    misses: Mutex<Misses>,
    /// Each lookup shares this until it has applied its listing.
    lookups: tokio::sync::RwLock<()>,
    /// Whether the table has been loaded from disk. That never happens with `--copies all` and one cell.
    is_loaded: AtomicBool,
    /// Notified when cells or settings become known, and when there is something to look up.
    pub(crate) work: Notify,
}

/// The age after which a database's attributes are fetched again, when a request depends on them.
const ATTRIBUTES_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(30);
/// That age for a suspended database. A source does not name the end of a suspension to a replica that has missed it.
const SUSPENSION_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// A copy that may be read.
pub(crate) struct ReadableCopy {
    pub(crate) copy: Arc<DatabaseCopy>,
    /// The catalogue, or as much of it as reads need.
    pub(crate) catalogue: Arc<Catalogue>,
    /// For an on-demand copy, the epoch of its listing. `catalogue` records the recoveries only up to this epoch.
    pub(crate) listed_in: Option<Epoch>,
}

impl Demand {
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    /// Calls `inspect` with the catalogue entry of this name or UUID, if its copy serves reads.
    pub(crate) fn find<R>(
        &self,
        name_or_id: &str,
        inspect: impl FnOnce(&CatalogueEntry) -> R,
    ) -> Option<R> {
        let table = self.table.read();
        let held = table.find(name_or_id).filter(|held| held.serves())?;
        Some(inspect(&held.listing.entry))
    }

    /// Returns the copy with this UUID if it serves reads, and updates its last-read time.
    pub(crate) fn read(&self, uuid: DatabaseId) -> Option<ReadableCopy> {
        let table = self.table.read();
        let held = table.of_uuid(uuid).filter(|held| held.serves())?;
        let followed = held.followed.as_ref()?;
        held.read.set(Instant::now());
        Some(ReadableCopy {
            copy: Arc::clone(&followed.copy),
            catalogue: Arc::clone(&followed.catalogue),
            listed_in: Some(held.listing.position.epoch),
        })
    }

    /// Calls `inspect` with the entry that has this UUID.
    pub(crate) fn entry<R>(
        &self,
        uuid: DatabaseId,
        inspect: impl FnOnce(&CatalogueEntry) -> R,
    ) -> Option<R> {
        Some(inspect(&self.table.read().of_uuid(uuid)?.listing.entry))
    }

    /// Returns one of a database's attributes. Queues a refresh if they are old, because change notifications are missed while the
    /// replica is disconnected.
    pub(crate) fn attribute<R>(
        &self,
        uuid: DatabaseId,
        select: impl FnOnce(&Attributes) -> R,
    ) -> Option<R> {
        let table = self.table.read();
        let held = table.of_uuid(uuid)?;
        let (id, value) = (held.id(), select(&held.listing.entry.attributes));
        let age_max = match held.listing.entry.attributes.restrictions.access {
            DatabaseAccess::Full => ATTRIBUTES_AGE_MAX,
            DatabaseAccess::Read | DatabaseAccess::None => SUSPENSION_AGE_MAX,
        };
        if held.checked.elapsed() >= age_max {
            drop(table);
            self.queue_refresh(id, |held| held.checked = Instant::now());
        }
        Some(value)
    }

    pub(crate) fn uuid_of(&self, database: LocalId) -> Option<DatabaseId> {
        Some(self.table.read().get(database)?.listing.entry.uuid)
    }

    /// Returns the catalogue entries of the on-demand copies that are being replicated.
    pub(crate) fn followed(&self) -> Vec<CatalogueEntry> {
        let table = self.table.read();
        let followed = table.all().filter(|held| held.followed.is_some());
        followed.map(|held| held.listing.entry.clone()).collect()
    }

    /// Returns the cell that owns the database with this UUID, if its copy serves reads.
    pub(crate) fn owner(&self, uuid: DatabaseId) -> Option<CellId> {
        let table = self.table.read();
        Some(
            table
                .of_uuid(uuid)
                .filter(|held| held.serves())?
                .listing
                .cell,
        )
    }

    /// Returns the cell that the files with this local id came from.
    pub(crate) fn cell_of(&self, id: LocalId) -> Option<CellId> {
        Some(self.table.read().get(id)?.listing.cell)
    }

    /// Returns the position of the catalogue from which a database's listing was taken.
    pub(crate) fn listed_at(&self, id: LocalId) -> Option<Position> {
        Some(self.table.read().get(id)?.listed_at)
    }

    /// Returns the newest position of a cell's catalogue, among `known` and those in that cell's listings.
    pub(crate) fn catalogue_position(
        &self,
        cell: CellId,
        known: Option<Position>,
    ) -> Option<Position> {
        let table = self.table.read();
        let listings = table
            .all()
            .map(|held| &held.listing)
            .filter(|it| it.cell == cell);
        listings
            .map(|it| it.catalogue)
            .chain(known)
            .max_by(Position::age)
    }

    /// Counts a read that was forwarded for lack of a copy.
    pub(crate) fn missed(&self, name_or_id: &str) {
        if !self.is_loaded() {
            return;
        }
        if let Some(held) = self
            .table
            .read()
            .find(name_or_id)
            .filter(|held| held.is_active())
        {
            return held.read.set(Instant::now());
        }
        if self.misses.lock().count(name_or_id, Instant::now()) {
            self.work.notify_one();
        }
    }

    /// Handles `Dropped` from an accepted source: the copy stops serving reads, and its listing is fetched again.
    pub(crate) fn dropped(&self, id: LocalId) {
        self.queue_refresh(id, |held| (held.is_stale, held.was_dropped) = (true, true));
    }

    /// Queues a refresh of the listing with this local id.
    pub(crate) fn refresh(&self, id: LocalId) {
        self.queue_refresh(id, |_| ());
    }

    /// Queues a refresh if a source has named other restrictions than the listing has. Only the listing outlasts a restart.
    pub(crate) fn compare_restrictions(&self, id: LocalId, named: Restrictions) {
        let differs = |held: &OnDemandCopy| held.listing.entry.attributes.restrictions != named;
        if self.table.read().get(id).is_some_and(differs) {
            self.refresh(id);
        }
    }

    fn queue_refresh(&self, id: LocalId, note: impl FnOnce(&mut OnDemandCopy)) {
        let mut table = self.table.write();
        if let Some(held) = table.get_mut(id) {
            note(held);
            let uuid = held.listing.entry.uuid;
            table.checks.push_urgent(uuid);
            self.work.notify_one();
        }
    }
}
